-- Continues the WITH list of cluster/ddl/recreate/objects.sql, and returns each Object of a database. It runs on both sides.
-- $1 has the mirrored `tables`, the `omitted` ones, whose parts are not read, and on the local side the declared increment and start of `sequences` that span nodes.
-- It also has the local name of the `database`, and what both versions know: `has_maintain` and `has_database_owner`.
, members AS MATERIALIZED (SELECT classid, objid, refobjid AS extension FROM pg_depend WHERE deptype = 'e'),
database AS (SELECT *, tableoid AS class, format('DATABASE %I', $1::jsonb ->> 'database') AS target FROM pg_database WHERE datname = current_database()),
relations AS MATERIALIZED (
    SELECT c.*, c.oid::regclass::text AS name, root, root NOT IN (SELECT jsonb_array_elements_text($1::jsonb -> 'omitted')::oid) AS is_read,
        CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' WHEN 'f' THEN 'FOREIGN TABLE' WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END AS kind,
        -- The statements must also suit a hypertable, which ONLY does not.
        CASE WHEN c.relkind = 'r' AND c.oid IN (SELECT inhparent FROM pg_inherits) THEN 'ONLY ' ELSE '' END || c.oid::regclass AS alone
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, coalesce(pg_partition_root(c.oid)::oid, c.oid) root
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.oid >= 16384 AND n.nspname !~ '^(pg_|(orochi_internal|information_schema)$)'
        AND ((c.tableoid, c.oid) NOT IN (SELECT classid, objid FROM members) OR root IN (SELECT jsonb_array_elements_text($1 -> 'tables')::oid))
        -- Chunks and shards are storage.
        AND (root = c.oid OR root NOT IN (SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable'
            OR provider = 'orochi_cluster' AND objoid IN (SELECT partrelid FROM pg_partitioned_table WHERE partstrat = 'h')))),
tables AS (SELECT * FROM relations WHERE is_read AND relkind <> 'S'),
columns AS MATERIALIZED (
    SELECT a.attrelid, a.attnum, a.attname, a.attnotnull, a.attgenerated, a.attidentity, a.attacl, a.attstattarget, a.attoptions, a.attfdwoptions, t.relkind, t.relispartition, t.relowner, t.name AS relation, d.oid AS attrdef, expression,
        format('%s.%I', t.name, a.attname) AS name, format('ALTER TABLE %s ALTER %I ', t.alone, a.attname) AS prefix,
        format_type(a.atttypid, a.atttypmod) AS type, concat(' COLLATE ' || nullif(a.attcollation, y.typcollation)::regcollation) AS collate_clause,
        CASE WHEN a.attgenerated <> '' THEN format(' GENERATED ALWAYS AS (%s) %s', expression, CASE a.attgenerated WHEN 's' THEN 'STORED' ELSE 'VIRTUAL' END) ELSE '' END AS generation
    FROM tables t JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum > 0 JOIN pg_type y ON y.oid = a.atttypid
    LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum), pg_get_expr(d.adbin, t.oid) expression),
-- The columns of partitions, with what they would inherit.
inherited AS (SELECT c.*, p.attnotnull AS parent_not_null, p.expression AS parent_expression
    FROM columns c JOIN pg_inherits ON inhrelid = c.attrelid JOIN columns p ON (p.attrelid, p.attname) = (inhparent, c.attname) WHERE c.relispartition),
sequences AS MATERIALIZED (
    SELECT r.oid, r.name, r.relname, r.relowner, seqtypid::regtype AS type, d.deptype, d.refobjid AS attrelid, d.refobjsubid AS attnum,
        format('INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %sCYCLE', coalesce($1 -> 'sequences' -> r.oid::text ->> 0, seqincrement::text), seqmin, seqmax,
            coalesce($1 -> 'sequences' -> r.oid::text ->> 1, seqstart::text), seqcache, CASE WHEN NOT seqcycle THEN 'NO ' END) AS options
    FROM relations r JOIN pg_sequence ON seqrelid = r.oid
    LEFT JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = ('pg_class'::regclass, r.oid, 'pg_class'::regclass) AND d.deptype IN ('a', 'i')),
modes (code, action) AS (VALUES ('D'::"char", 'DISABLE'), ('A', 'ENABLE ALWAYS'), ('R', 'ENABLE REPLICA')),
-- Objects that stand alone. `target` is the name after COMMENT ON.
wholes (kind, class, oid, key, target, owner, definition, more) AS MATERIALIZED (
    SELECT CASE class WHEN 'pg_namespace'::regclass THEN 'schema' WHEN 'pg_type'::regclass THEN 'type' WHEN 'pg_proc'::regclass THEN 'function' ELSE 'other' END,
            class::oid, number::oid, name, target, owner,
            coalesce((SELECT concat('CREATE DOMAIN ', t.oid::regtype, ' AS ', format_type(t.typbasetype, t.typtypmod), ' COLLATE ' || nullif(t.typcollation, b.typcollation)::regcollation)
                FROM pg_type t JOIN pg_type b ON b.oid = t.typbasetype WHERE (t.tableoid, t.oid) = (class, number::oid)), definition, 'CREATE ' || target),
            jsonb_build_object('is_manual', definition IS NULL OR EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = prolang
                WHERE (p.tableoid, p.oid) = (class, number::oid) AND NOT lanpltrusted AND prokind <> 'a'))
        FROM objects WHERE step < 4 AND (class, number::oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i'))
    UNION ALL SELECT 'other', tableoid, oid, 'type ' || oid::regtype, 'TYPE ' || oid::regtype, typowner, format('CREATE TYPE %s (INPUT = %s, OUTPUT = %s)', oid::regtype, typinput, typoutput), '{"is_manual": true}'
        FROM pg_type WHERE oid >= 16384 AND typtype = 'b' AND typinput <> 'array_in'::regproc AND (tableoid, oid) NOT IN (SELECT classid, objid FROM members)
    UNION ALL SELECT 'database', class, oid, 'the database', target, datdba, '', '{"is_manual": true}' FROM database
    UNION ALL SELECT 'extension', tableoid, oid, format('extension %I', extname), NULL, NULL, format('CREATE EXTENSION %I SCHEMA %s', extname, extnamespace::regnamespace),
            jsonb_build_object('name', extname, 'alter', format('ALTER EXTENSION %I SET SCHEMA %s', extname, extnamespace::regnamespace))
        FROM pg_extension WHERE extname NOT IN ('plpgsql', 'orochi')
    UNION ALL SELECT 'other', tableoid, oid, format('event trigger %I', evtname), format('EVENT TRIGGER %I', evtname), evtowner,
            concat(format('CREATE EVENT TRIGGER %I ON %I', evtname, evtevent), (SELECT ' WHEN TAG IN (' || string_agg(quote_literal(tag), ', ') || ')' FROM unnest(evttags) tag),
                ' EXECUTE FUNCTION ', evtfoid::regprocedure, (SELECT format('; ALTER EVENT TRIGGER %I %s', evtname, action) FROM modes WHERE code = evtenabled)), '{"is_manual": true}'
        FROM pg_event_trigger WHERE (tableoid, oid) NOT IN (SELECT classid, objid FROM members)
    UNION ALL SELECT 'other', s.tableoid, s.oid, format('server %I', srvname), format('SERVER %I', srvname), srvowner, format('CREATE SERVER %I%s FOREIGN DATA WRAPPER %I%s', srvname,
            concat(' TYPE ' || quote_literal(srvtype), ' VERSION ' || quote_literal(srvversion)), fdwname,
            (SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ' ORDER BY option_name) || ')' FROM pg_options_to_table(srvoptions))), '{"is_manual": true}'
        FROM pg_foreign_server s JOIN pg_foreign_data_wrapper w ON w.oid = srvfdw WHERE (s.tableoid, s.oid) NOT IN (SELECT classid, objid FROM members)
    UNION ALL SELECT 'sequence', 'pg_class'::regclass, oid, 'sequence ' || name, 'SEQUENCE ' || name, relowner, format('CREATE SEQUENCE %s AS %s %s', name, type, options),
            jsonb_build_object('relation', name, 'table', attrelid::bigint, 'alter', format('ALTER SEQUENCE %s AS %s %s RESTART', name, type, options))
        FROM sequences WHERE deptype IS DISTINCT FROM 'i'
    UNION ALL SELECT CASE relkind WHEN 'v' THEN 'view' ELSE 'materialized_view' END, 'pg_class'::regclass, oid, lower(kind) || ' ' || name, kind || ' ' || name, relowner,
            format(CASE relkind WHEN 'v' THEN 'CREATE OR REPLACE VIEW %s%s AS%s' ELSE 'CREATE MATERIALIZED VIEW %s AS%3$s WITH NO DATA' END, name,
                (SELECT ' WITH (' || string_agg(o, ', ' ORDER BY o COLLATE "C") || ')' FROM unnest(reloptions) o), rtrim(pg_get_viewdef(oid), ';')), jsonb_build_object('relation', name)
        FROM relations WHERE relkind IN ('v', 'm')
    UNION ALL SELECT 'table', 'pg_class'::regclass, oid, lower(kind) || ' ' || name, kind || ' ' || name, relowner,
            format('CREATE %s %s (%s)%s', kind, name, c.list, (SELECT format(' SERVER %I%s', srvname,
                    (SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ' ORDER BY option_name) || ')' FROM pg_options_to_table(ftoptions)))
                FROM pg_foreign_table JOIN pg_foreign_server s ON s.oid = ftserver WHERE ftrelid = r.oid)),
            jsonb_build_object('relation', name, 'table', root::bigint, 'columns', c.fields, 'is_partition', relispartition, 'is_partitioned', relkind = 'p', 'is_manual', relkind = 'f')
        FROM relations r LEFT JOIN (SELECT attrelid, string_agg(concat(quote_ident(attname), ' ', type,
                    (SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ' ORDER BY option_name) || ')' FROM pg_options_to_table(attfdwoptions)),
                    collate_clause, generation), ', ' ORDER BY attnum) AS list,
                jsonb_agg(jsonb_build_array(attname, type, collate_clause, generation) ORDER BY attnum) AS fields
            FROM columns WHERE NOT relispartition GROUP BY 1) c ON attrelid = r.oid
        WHERE relkind IN ('r', 'p', 'f')),
-- The parts of relations.
parts (kind, class, oid, relation, key, target, definition, removal, more) AS MATERIALIZED (
    SELECT CASE contype WHEN 'p' THEN 'primary_key' WHEN 'f' THEN 'foreign_key' ELSE 'constraint' END, k.tableoid, k.oid, t.oid,
            CASE contype WHEN 'p' THEN 'primary key of ' ELSE format('constraint %I on ', conname) END || t.name, format('CONSTRAINT %I ON %s', conname, t.name), definition,
            format('ALTER TABLE IF EXISTS %s DROP CONSTRAINT IF EXISTS %I', t.name, conname), jsonb_build_object('create', format('ALTER TABLE %s ADD CONSTRAINT %I %s', t.name, conname, definition), 'name', conname,
                'relname', CASE WHEN contype IN ('p', 'u', 'x') THEN conname END)
        FROM tables t JOIN pg_constraint k ON conrelid = t.oid, pg_get_constraintdef(k.oid) definition WHERE contype IN ('p', 'f', 'u', 'c', 'x') AND conparentid = 0 AND coninhcount = 0
    UNION ALL SELECT 'not_null', k.tableoid, k.oid, attrelid, 'NOT NULL of ' || name, 'CONSTRAINT ' || quote_ident(conname) || ' ON ' || relation,
            CASE WHEN NOT k.convalidated OR k.connoinherit THEN format('ALTER TABLE %s ADD %s', relation, pg_get_constraintdef(k.oid)) ELSE prefix || 'SET NOT NULL' END, prefix || 'DROP NOT NULL',
            jsonb_build_object('column', attname, 'name', CASE coninhcount WHEN 0 THEN conname END)
        FROM columns LEFT JOIN pg_constraint k ON (conrelid, conkey[1], contype) = (attrelid, attnum, 'n')
        WHERE attnotnull AND (NOT relispartition OR (attrelid, attnum) IN (SELECT attrelid, attnum FROM inherited WHERE NOT parent_not_null))
    UNION ALL SELECT 'default', 'pg_attrdef'::regclass, attrdef, attrelid, 'default of ' || name, NULL, prefix || 'SET DEFAULT ' || expression, prefix || 'DROP DEFAULT', NULL
        FROM columns WHERE expression IS NOT NULL AND attgenerated = '' AND NOT relispartition
    UNION ALL SELECT 'default', 'pg_attrdef'::regclass, attrdef, attrelid, 'default of ' || name, NULL, prefix || coalesce('SET DEFAULT ' || expression, 'DROP DEFAULT'),
            prefix || coalesce('SET DEFAULT ' || parent_expression, 'DROP DEFAULT'), jsonb_build_object('column', attname)
        FROM inherited WHERE expression IS DISTINCT FROM parent_expression AND attgenerated = ''
    UNION ALL SELECT 'identity', 'pg_class'::regclass, s.oid, attrelid, 'identity of ' || c.name, 'SEQUENCE ' || s.name,
            format('%sADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)', prefix, CASE attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, s.name, options),
            prefix || 'DROP IDENTITY IF EXISTS', jsonb_build_object('relation', s.name, 'relname', s.relname)
        FROM sequences s JOIN columns c USING (attrelid, attnum) WHERE deptype = 'i'
    UNION ALL SELECT 'setting', NULL, NULL, attrelid, 'column that owns sequence ' || s.name, NULL, format('ALTER SEQUENCE %s OWNED BY %s', s.name, c.name),
            format('ALTER SEQUENCE IF EXISTS %s OWNED BY NONE', s.name), jsonb_build_object('column', attname, 'needs', ARRAY[ARRAY[concat('pg_class'::regclass::oid, ' ', s.oid), '']])
        FROM sequences s JOIN columns c USING (attrelid, attnum) WHERE deptype = 'a'
    UNION ALL SELECT 'setting', NULL, NULL, attrelid, 'statistics target of ' || name, NULL, prefix || 'SET STATISTICS ' || attstattarget, prefix || 'SET STATISTICS -1', jsonb_build_object('column', attname)
        FROM columns WHERE attstattarget >= 0
    UNION ALL SELECT 'setting', NULL, NULL, attrelid, option_name || ' of ' || name, NULL, format('%sSET (%I = %L)', prefix, option_name, option_value), format('%sRESET (%I)', prefix, option_name),
            jsonb_build_object('column', attname)
        FROM columns, pg_options_to_table(attoptions)
    UNION ALL SELECT 'setting', NULL, NULL, t.oid, 'clustering index of ' || t.name, NULL, format('ALTER TABLE %s CLUSTER ON %I', t.name, x.relname), format('ALTER TABLE %s SET WITHOUT CLUSTER', t.name), NULL
        FROM tables t JOIN pg_index ON indrelid = t.oid AND indisclustered JOIN pg_class x ON x.oid = indexrelid
    UNION ALL SELECT 'setting', NULL, NULL, t.oid, format('statistics target of column %s of index %I on %s', a.attnum, x.relname, t.name), NULL, prefix || a.attstattarget, prefix || '-1', NULL
        FROM tables t JOIN pg_index ON indrelid = t.oid AND indisvalid JOIN pg_class x ON x.oid = indexrelid AND NOT x.relispartition
        JOIN pg_attribute a ON a.attrelid = x.oid AND indkey[a.attnum - 1] = 0 AND a.attstattarget >= 0, format('ALTER INDEX IF EXISTS %s ALTER %s SET STATISTICS ', x.oid::regclass, a.attnum) prefix
    UNION ALL SELECT 'setting', NULL, NULL, t.oid, format('parent %s of %s', inhparent::regclass, t.name), NULL, format('ALTER TABLE %s INHERIT %s', t.name, inhparent::regclass),
            format('ALTER TABLE %s NO INHERIT %s', t.name, inhparent::regclass), jsonb_build_object('position', inhseqno, 'needs', ARRAY[ARRAY[concat('pg_class'::regclass::oid, ' ', inhparent), '']])
        FROM tables t JOIN pg_inherits ON inhrelid = t.oid WHERE relkind = 'f' AND NOT relispartition
    -- The columns of a typed table cannot be altered, so it waits for the cutover.
    UNION ALL SELECT 'write_setting', NULL, NULL, oid, 'type of ' || name, NULL, format('ALTER TABLE %s OF %s', name, reloftype::regtype), format('ALTER TABLE %s NOT OF', name),
            jsonb_build_object('needs', ARRAY[ARRAY[concat('pg_type'::regclass::oid, ' ', reloftype), '']])
        FROM tables WHERE reloftype <> 0
    UNION ALL SELECT 'index_name', NULL, NULL, t.oid, format('name of index %s on %s', pg_partition_root(x.oid), t.name), NULL, x.relname, NULL, jsonb_build_object('relname', x.relname)
        FROM tables t JOIN pg_index ON indrelid = t.oid JOIN pg_class x ON x.oid = indexrelid WHERE x.relispartition
    UNION ALL SELECT CASE WHEN indisunique THEN 'unique_index' ELSE 'index' END, x.tableoid, x.oid, t.oid, format('index %I on %s', x.relname, t.name), 'INDEX ' || x.oid::regclass,
            concat(replace(pg_get_indexdef(x.oid), format('%I ON ONLY ', x.relname), format('%I ON ', x.relname)), CASE WHEN NOT indisvalid THEN ' /* invalid */' END),
            'DROP INDEX IF EXISTS ' || x.oid::regclass, jsonb_build_object('relation', x.oid::regclass, 'relname', x.relname)
        FROM tables t JOIN pg_index ON indrelid = t.oid JOIN pg_class x ON x.oid = indexrelid
        WHERE NOT x.relispartition AND (indisvalid OR $1 ? 'sequences') AND x.oid NOT IN (SELECT conindid FROM pg_constraint WHERE contype IN ('p', 'u', 'x'))
    UNION ALL SELECT 'index', s.tableoid, s.oid, t.oid, 'statistics ' || n, 'STATISTICS ' || n,
            format('%s; ALTER STATISTICS %s OWNER TO %s%s', pg_get_statisticsobjdef(s.oid), n, stxowner::regrole, '; ALTER STATISTICS ' || n || ' SET STATISTICS ' || nullif(stxstattarget, -1)),
            'DROP STATISTICS IF EXISTS ' || n, jsonb_build_object('relation', n, 'roles', ARRAY[stxowner::regrole])
        FROM tables t JOIN pg_statistic_ext s ON stxrelid = t.oid, format('%s.%I', stxnamespace::regnamespace, stxname) n
    UNION ALL SELECT 'trigger', g.tableoid, g.oid, t.oid, format('trigger %I on %s', tgname, t.name), format('TRIGGER %I ON %s', tgname, t.name),
            concat(pg_get_triggerdef(g.oid), (SELECT format('; ALTER TABLE %s %s TRIGGER %I', t.name, action, tgname) FROM modes WHERE code = tgenabled)), NULL, NULL
        FROM tables t JOIN pg_trigger g ON tgrelid = t.oid WHERE NOT tgisinternal AND tgparentid = 0 AND tgfoid::regproc::text !~ '^(orochi_internal|repack)\.'
    UNION ALL SELECT 'trigger', NULL, NULL, t.oid, format('mode of trigger %I on %s', g.tgname, t.name), NULL,
            format('ALTER TABLE %s %s TRIGGER %I', t.name, coalesce((SELECT action FROM modes WHERE code = g.tgenabled), 'ENABLE'), g.tgname),
            format('ALTER TABLE %s %s TRIGGER %I', t.name, coalesce((SELECT action FROM modes WHERE code = p.tgenabled), 'ENABLE'), g.tgname), NULL
        FROM tables t JOIN pg_trigger g ON g.tgrelid = t.oid JOIN pg_trigger p ON p.oid = g.tgparentid AND p.tgenabled <> g.tgenabled
        WHERE g.tgconstrrelid = 0 AND g.tgfoid::regproc::text !~ '^(orochi_internal|repack)\.'
    UNION ALL SELECT 'trigger', w.tableoid, w.oid, t.oid, format('rule %I on %s', rulename, t.name), format('RULE %I ON %s', rulename, t.name),
            concat(rtrim(pg_get_ruledef(w.oid), ';'), (SELECT format('; ALTER TABLE %s %s RULE %I', t.name, action, rulename) FROM modes WHERE code = ev_enabled)), NULL, NULL
        FROM tables t JOIN pg_rewrite w ON ev_class = t.oid AND ev_type <> '1'
    UNION ALL SELECT 'policy', p.tableoid, p.oid, t.oid, format('policy %I on %s', polname, t.name), format('POLICY %I ON %s', polname, t.name),
            format('CREATE POLICY %I ON %s AS %s FOR %s TO %s%s%s', polname, t.name, CASE WHEN polpermissive THEN 'PERMISSIVE' ELSE 'RESTRICTIVE' END,
                CASE polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE' ELSE 'ALL' END,
                (SELECT string_agg(coalesce(nullif(r, 0)::regrole::text, 'PUBLIC'), ', ') FROM unnest(polroles) r),
                ' USING (' || pg_get_expr(polqual, t.oid) || ')', ' WITH CHECK (' || pg_get_expr(polwithcheck, t.oid) || ')'), NULL, jsonb_build_object('roles', array_remove(polroles, 0::oid)::regrole[])
        FROM tables t JOIN pg_policy p ON polrelid = t.oid
    UNION ALL SELECT s.kind, NULL, NULL, t.oid, s.name || ' of ' || t.name, NULL, format('ALTER TABLE %s %s', t.name, action), format('ALTER TABLE %s %s', t.name, reverse), NULL
        FROM tables t, LATERAL (VALUES
            ('policy', 'row security', CASE WHEN relrowsecurity THEN 'ENABLE ROW LEVEL SECURITY' END, 'DISABLE ROW LEVEL SECURITY'),
            ('write_setting', 'forced row security', CASE WHEN relforcerowsecurity THEN 'FORCE ROW LEVEL SECURITY' END, 'NO FORCE ROW LEVEL SECURITY'),
            ('write_setting', 'replica identity', 'REPLICA IDENTITY ' || CASE relreplident WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING'
                WHEN 'i' THEN (SELECT format('USING INDEX %I', x.relname) FROM pg_index JOIN pg_class x ON x.oid = indexrelid WHERE indrelid = t.oid AND indisreplident) END, 'REPLICA IDENTITY DEFAULT')
        ) s (kind, name, action, reverse) WHERE action IS NOT NULL AND relkind IN ('r', 'p')
    UNION ALL SELECT 'contents', NULL, NULL, oid, 'rows of ' || name, NULL, 'REFRESH MATERIALIZED VIEW ' || name, format('REFRESH MATERIALIZED VIEW %s WITH NO DATA', name), NULL
        FROM tables WHERE relkind = 'm' AND relispopulated),
named AS MATERIALIZED (SELECT class, oid, key, target FROM wholes WHERE target IS NOT NULL UNION ALL SELECT class, oid, key, target FROM parts WHERE target IS NOT NULL),
granted (class, oid, attnum, owner, acl, code, keyword) AS MATERIALIZED (SELECT * FROM (
    SELECT tableoid, oid, 0, relowner, relacl, CASE relkind WHEN 'S' THEN 's' ELSE 'r' END, CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END FROM pg_class
    UNION ALL SELECT c.tableoid, c.oid, attnum, relowner, attacl, 'c', 'TABLE' FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE NOT attisdropped
    UNION ALL SELECT tableoid, oid, 0, proowner, proacl, 'f', 'ROUTINE' FROM pg_proc
    UNION ALL SELECT tableoid, oid, 0, typowner, typacl, 'T', 'TYPE' FROM pg_type
    UNION ALL SELECT tableoid, oid, 0, nspowner, coalesce(nspacl, acldefault('n', nspowner)), 'n', 'SCHEMA' FROM pg_namespace
    UNION ALL SELECT tableoid, oid, 0, lanowner, lanacl, 'l', 'LANGUAGE' FROM pg_language
    UNION ALL SELECT tableoid, oid, 0, fdwowner, fdwacl, 'F', 'FOREIGN DATA WRAPPER' FROM pg_foreign_data_wrapper
    UNION ALL SELECT tableoid, oid, 0, srvowner, srvacl, 'S', 'FOREIGN SERVER' FROM pg_foreign_server
    UNION ALL SELECT class, oid, 0, datdba, datacl, 'd', 'DATABASE' FROM database) a (class, oid, attnum, owner, acl) WHERE acl IS NOT NULL),
acls (class, oid, attname, subject, prefix, target, owner, creator, acl, standard) AS (
    SELECT class, oid, NULL::name, key, '', regexp_replace(target, '^(VIEW|MATERIALIZED VIEW|FOREIGN TABLE|SERVER)', keyword), owner, 0::oid, acl,
            acldefault(code::"char", owner) || CASE key WHEN 'schema public' THEN ARRAY[makeaclitem(0, owner, 'USAGE', false)] END
        FROM named JOIN granted USING (class, oid) WHERE attnum = 0
    UNION ALL SELECT 'pg_class'::regclass, attrelid, attname, 'column ' || name, '', 'TABLE ' || relation, relowner, 0, attacl, NULL FROM columns WHERE attacl IS NOT NULL
    -- Those of built-in objects belong to the database, and those of an extension's members to the extension.
    UNION ALL SELECT coalesce(e.tableoid, d.class), coalesce(e.oid, d.oid), attname, concat_ws(' ', 'column ' || quote_ident(attname) || ' of', i.type, i.identity), '', keyword || ' ' || i.identity,
            g.owner, 0, acl, coalesce(initprivs, nullif(acldefault(code::"char", g.owner), '{}'))
        FROM granted g CROSS JOIN database d LEFT JOIN pg_init_privs p ON (p.classoid, p.objoid, p.objsubid) = (g.class, g.oid, g.attnum)
        LEFT JOIN members m ON (m.classid, m.objid) = (g.class, g.oid) LEFT JOIN pg_extension e ON e.oid = m.extension AND extname <> 'plpgsql'
        LEFT JOIN pg_attribute a ON (a.attrelid, a.attnum) = (g.oid, nullif(g.attnum, 0)), pg_identify_object(g.class, g.oid, 0) i
        WHERE (g.oid < 16384 OR m.extension IS NOT NULL) AND acl IS DISTINCT FROM initprivs AND extname IS DISTINCT FROM 'orochi'
            AND coalesce(i.schema, i.identity) <> 'information_schema' AND NOT EXISTS (SELECT FROM named n WHERE (n.class, n.oid) = (g.class, g.oid))
    UNION ALL SELECT 'pg_namespace'::regclass, nullif(defaclnamespace, 0), NULL, concat('new ', lower(target), ' of ', defaclrole::regrole, ' in schema ' || nullif(defaclnamespace, 0)::regnamespace),
            concat('ALTER DEFAULT PRIVILEGES FOR ROLE ', defaclrole::regrole, ' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace, ' '), target, defaclrole, defaclrole, defaclacl,
            CASE defaclnamespace WHEN 0 THEN acldefault(replace(defaclobjtype::text, 'S', 's')::"char", defaclrole) END
        FROM pg_default_acl JOIN (VALUES ('r'::"char", 'TABLES'), ('S', 'SEQUENCES'), ('f', 'FUNCTIONS'), ('T', 'TYPES'), ('n', 'SCHEMAS'), ('L', 'LARGE OBJECTS')) k (code, target) ON code = defaclobjtype),
comments (class, oid, attname, key, subject, description) AS (
    SELECT class, oid, attname, coalesce('column ' || c.name, key), coalesce('COLUMN ' || c.name, target), description
        FROM named JOIN pg_description ON (classoid, objoid) = (class, oid) LEFT JOIN columns c ON (attrelid, attnum) = (oid, objsubid) WHERE objsubid = 0 OR attname IS NOT NULL
    UNION ALL SELECT class, oid, NULL, 'the database', target, shobj_description(oid, 'pg_database') FROM database
    UNION ALL SELECT class, oid, NULL, key, format('EXTENSION %I', more ->> 'name'), description FROM wholes JOIN pg_description ON (classoid, objoid) = (class, oid) WHERE kind = 'extension'
    UNION ALL SELECT t.tableoid, t.oid, NULL, 'column ' || name, 'COLUMN ' || name, description
        FROM pg_description JOIN pg_class c ON (c.tableoid, c.oid) = (classoid, objoid) AND relkind = 'c' JOIN pg_type t ON t.oid = reltype
        JOIN pg_attribute ON (attrelid, attnum) = (objoid, objsubid), format('%s.%I', t.oid::regtype, attname) name
    UNION ALL SELECT k.tableoid, k.oid, NULL, format('constraint %I on type %s', conname, contypid::regtype), format('CONSTRAINT %I ON DOMAIN %s', conname, contypid::regtype), description
        FROM pg_description JOIN pg_constraint k ON (k.tableoid, k.oid) = (classoid, objoid) WHERE contypid <> 0
    UNION ALL SELECT k.tableoid, k.oid, NULL, format('index %I on %s', conname, conrelid::regclass), 'INDEX ' || conindid::regclass, description
        FROM pg_description JOIN pg_constraint k ON ('pg_class'::regclass, conindid) = (classoid, objoid) WHERE contype IN ('p', 'u', 'x')),
-- What belongs to any object. Privileges are the differences from the initial ones.
attributes (kind, class, oid, attname, key, definition, removal, more) AS (
    SELECT 'owner', class, oid, NULL::name, 'owner of ' || key, format('ALTER %s OWNER TO %s', target, owner::regrole), NULL, jsonb_build_object('roles', ARRAY[owner::regrole])
        FROM wholes WHERE owner IS NOT NULL AND (key <> 'schema public' OR owner >= 16384 OR ($1 -> 'has_database_owner')::bool)
    UNION ALL SELECT 'comment', class, oid, attname, 'comment on ' || key, format('COMMENT ON %s IS %L', subject, description), format('COMMENT ON %s IS NULL', subject), NULL
        FROM comments WHERE description IS NOT NULL
    UNION ALL SELECT 'privilege', class, oid, attname, concat(CASE WHEN NOT is_held THEN 'revoked ' END, 'privilege ', privilege_type, ' of ', role, ' on ', subject, ' granted by ' || grantor::regrole),
            format(as_grantor, CASE WHEN is_held THEN granting ELSE revoking END), format(as_grantor, CASE WHEN is_held THEN revoking ELSE granting END),
            jsonb_build_object('roles', array_remove(ARRAY[grantee, creator, coalesce(grantor, 0)], 0::oid)::regrole[], 'position', position)
        FROM acls, LATERAL (SELECT nullif(grantor, owner) AS grantor, grantee, privilege_type, bool_or(is_grantable) AS is_grantable, bool_or(is_held) AS is_held, min(ordinality) AS position
                FROM (SELECT *, true AS is_held FROM aclexplode(nullif(acl, '{}')) WITH ORDINALITY
                    UNION ALL SELECT owner, grantee, privilege_type, is_grantable, 0, false FROM aclexplode(nullif(standard, '{}'))) e
                WHERE privilege_type <> 'MAINTAIN' OR ($1 -> 'has_maintain')::bool GROUP BY 1, 2, 3 HAVING bool_or(is_held) = bool_and(is_held)) e,
            coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') role, concat(privilege_type, ' (' || quote_ident(attname) || ')', ' ON ', target) privilege,
            coalesce('SET ROLE ' || replace(grantor::regrole::text, '%', '%%') || '; %s; RESET ROLE', '%s') as_grantor,
            concat(prefix, 'GRANT ', privilege, ' TO ', role, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) granting, concat(prefix, 'REVOKE ', privilege, ' FROM ', role, ' CASCADE') revoking
    UNION ALL SELECT 'setting', class, n.oid, NULL, format('dependency of %s on extension %I', key, extname), format('ALTER %s DEPENDS ON EXTENSION %I', target, extname),
            format('ALTER %s NO DEPENDS ON EXTENSION %I', target, extname), NULL
        FROM named n JOIN pg_depend ON (classid, objid, deptype) = (class, n.oid, 'x') JOIN pg_extension e ON e.oid = refobjid
    -- A read-only database and a connection limit of 0 keep writers away from the source, and must not do so here.
    UNION ALL SELECT 'setting', class, oid, NULL, concat('setting ', name, ' of ', 'role ' || role || ' in ', 'the database'), format('%s SET %I TO %s', command, name, literal), format('%s RESET %I', command, name),
            jsonb_build_object('roles', array_remove(ARRAY[role], NULL), 'is_manual', name ~ '_libraries$', 'position', array_position(setconfig, item))
        FROM database JOIN pg_db_role_setting ON setdatabase = oid, unnest(setconfig) item, lower(split_part(item, '=', 1)) name, substr(item, strpos(item, '=') + 1) value,
            CAST(nullif(setrole, 0) AS regrole) role, concat('ALTER ', 'ROLE ' || role || ' IN ', target) command,
            coalesce((SELECT string_agg(quote_literal(coalesce(replace(element[1], '""', '"'), element[2])), ', ') FROM regexp_matches(value, '"((?:[^"]|"")*)"|([^",\s]+)', 'g') element
                WHERE name ~ '^(search_path|temp_tablespaces|\w+_libraries)$'), quote_literal(value)) literal
        WHERE name <> 'default_transaction_read_only' OR role IS NOT NULL
    UNION ALL SELECT 'setting', class, oid, NULL, lower(name) || ' of the database', format('ALTER %s %s %s', target, name, value), format('ALTER %s %s %s', target, name, reverse), NULL
        FROM database, LATERAL (VALUES ('CONNECTION LIMIT', CASE WHEN datconnlimit > 0 THEN datconnlimit::text END, '-1'), ('IS_TEMPLATE', nullif(datistemplate, false)::text, 'false')) o (name, value, reverse)
        WHERE value IS NOT NULL
    UNION ALL SELECT d.kind, class, t.oid, NULL, d.name || key, format('ALTER DOMAIN %s %s', t.oid::regtype, action), format('ALTER DOMAIN %s %s', t.oid::regtype, reverse), jsonb_build_object('id', id)
        FROM wholes w JOIN pg_type t ON (t.tableoid, t.oid) = (class, w.oid) AND typtype = 'd', LATERAL (
            SELECT 'constraint', 'NOT NULL of ', 'SET NOT NULL', 'DROP NOT NULL', NULL WHERE typnotnull
            UNION ALL SELECT 'default', 'default of ', 'SET DEFAULT ' || pg_get_expr(typdefaultbin, 0), 'DROP DEFAULT', NULL WHERE typdefaultbin IS NOT NULL
            UNION ALL SELECT 'constraint', format('constraint %I on ', conname), format('ADD CONSTRAINT %I %s', conname, pg_get_constraintdef(k.oid)), format('DROP CONSTRAINT IF EXISTS %I', conname),
                concat(k.tableoid, ' ', k.oid) FROM pg_constraint k WHERE contypid = t.oid AND contype = 'c') d (kind, name, action, reverse, id)),
-- Dependencies of internal objects count as those of the objects that they implement.
aliases (class, oid, id) AS MATERIALIZED (
    SELECT classid, objid, concat('pg_extension'::regclass::oid, ' ', extension) FROM members WHERE objid NOT IN (SELECT oid FROM relations)
    UNION ALL SELECT tableoid, oid, concat('pg_class'::regclass::oid, ' ', ev_class) FROM pg_rewrite WHERE ev_type = '1'
    UNION ALL SELECT 'pg_class'::regclass, conindid, concat(tableoid, ' ', oid) FROM pg_constraint WHERE contype IN ('p', 'u', 'x')
    UNION ALL SELECT tableoid, oid, concat('pg_type'::regclass::oid, ' ', reltype) FROM pg_class WHERE relkind = 'c'
    UNION ALL SELECT t.tableoid, unnest(ARRAY[t.oid, typarray]), coalesce('pg_class'::regclass::oid || ' ' || r.oid, concat(t.tableoid, ' ', t.oid))
        FROM pg_type t LEFT JOIN relations r ON r.oid = typrelid WHERE t.oid >= 16384 AND typarray <> 0),
edges AS MATERIALIZED (
    SELECT coalesce(a.id, concat(classid, ' ', objid)) AS id, jsonb_agg(DISTINCT ARRAY[coalesce(b.id, concat(refclassid, ' ', refobjid)), coalesce(attname::text, '')]) AS needs,
        string_agg(DISTINCT o.oprnamespace::regnamespace::text, ', ') AS operator_schemas
    FROM pg_depend LEFT JOIN aliases a ON (a.class, a.oid) = (classid, objid) LEFT JOIN aliases b ON (b.class, b.oid) = (refclassid, refobjid)
    LEFT JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid) LEFT JOIN pg_operator o ON (o.tableoid, o.oid) = (refclassid, refobjid)
    WHERE objid >= 16384 AND refobjid >= 16384 AND deptype <> 'e' AND (deptype <> 'a' OR objid NOT IN (SELECT oid FROM sequences)) GROUP BY 1)
SELECT jsonb_strip_nulls(jsonb_build_object('needs', needs, 'operator_schemas', operator_schemas) || object)::json FROM (
    SELECT jsonb_build_object('kind', kind, 'id', concat(class, ' ', oid), 'key', key, 'target', target, 'owner', pg_get_userbyid(owner), 'definition', definition,
        'schema', (SELECT (parse_ident(CASE kind WHEN 'schema' THEN i.name ELSE i.schema END))[1] FROM pg_identify_object(class, oid, 0) i)) || more FROM wholes
    UNION ALL SELECT jsonb_build_object('kind', kind, 'id', class || ' ' || oid, 'parent', concat('pg_class'::regclass::oid, ' ', relation), 'key', key, 'target', target,
        'definition', definition, 'drop', removal) || coalesce(more, '{}') FROM parts
    UNION ALL SELECT jsonb_build_object('kind', kind, 'parent', class || ' ' || oid, 'column', attname, 'key', key, 'definition', definition, 'drop', removal) || coalesce(more, '{}') FROM attributes
) o (object) LEFT JOIN edges ON id = object ->> 'id'
