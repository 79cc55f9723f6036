-- Follows versions.sql, and returns a Definition for each table.
SELECT json_strip_nulls(json_build_object('version', c.version, 'membership', c.membership, 'is_partitioned', c.relkind = 'p', 'last_column', c.relnatts, 'owner', pg_get_userbyid(c.relowner),
    'needs_partitions', EXISTS (SELECT FROM members m WHERE m.root = c.oid AND m.oid <> c.oid AND (
        m.relowner <> c.relowner OR m.relrowsecurity OR NOT coalesce(c.relacl, '{}') @> m.relacl
        OR EXISTS (SELECT FROM pg_description WHERE (classoid, objoid) = ('pg_class'::regclass, m.oid))
        OR EXISTS (SELECT FROM pg_constraint WHERE (conrelid = m.oid OR confrelid = m.oid) AND conparentid = 0 AND coninhcount = 0)
        OR EXISTS (SELECT FROM pg_index JOIN pg_class x ON x.oid = indexrelid WHERE indrelid = m.oid AND NOT x.relispartition)
        OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = m.oid AND NOT tgisinternal AND tgparentid = 0)
        OR EXISTS (SELECT FROM pg_trigger g JOIN pg_trigger p ON p.oid = g.tgparentid WHERE g.tgrelid = m.oid AND g.tgconstrrelid = 0 AND g.tgenabled <> p.tgenabled)
        OR EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = ('pg_class'::regclass, m.oid)
            AND (classid IN ('pg_rewrite'::regclass, 'pg_policy'::regclass, 'pg_proc'::regclass, 'pg_statistic_ext'::regclass)
                OR classid = 'pg_attrdef'::regclass AND objid NOT IN (SELECT oid FROM pg_attrdef WHERE adrelid = m.oid)))
        OR EXISTS (SELECT FROM pg_type t JOIN pg_depend ON refclassid = t.tableoid AND refobjid IN (t.oid, t.typarray) WHERE t.oid = m.reltype AND deptype = 'n')
        OR EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute r ON (r.attrelid, r.attname) = (c.oid, a.attname)
            LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (m.oid, a.attnum) LEFT JOIN pg_attrdef e ON (e.adrelid, e.adnum) = (c.oid, r.attnum)
            WHERE a.attrelid = m.oid AND (a.attnotnull > r.attnotnull OR a.attacl IS NOT NULL OR pg_get_expr(d.adbin, m.oid) <> coalesce(pg_get_expr(e.adbin, c.oid), ''))))),
    'children', ARRAY(SELECT json_build_array(i.oid::bigint, i.oid::regclass) FROM pg_inherits JOIN pg_class i ON i.oid = inhrelid
        WHERE inhparent = c.oid AND c.relkind = 'r' AND i.relpersistence <> 't'),
    'key', k.key, 'primary_key', pk.columns, 'is_deferrable', NOT pk.indimmediate,
    'estimated_rows', (SELECT sum(greatest(reltuples, 0)::bigint) FROM pg_class WHERE oid = ANY (c.members) AND relkind = 'r'),
    'columns', (
        SELECT json_agg(json_build_object('number', a.attnum, 'name', a.attname, 'version', a.xmin::text,
            'type_oid', a.atttypid::bigint, 'type_name', format_type(a.atttypid, a.atttypmod),
            'is_required', a.attnotnull AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'n' AND conkey[1] = a.attnum AND NOT convalidated),
            'collation', nullif(a.attcollation, (SELECT typcollation FROM pg_type WHERE oid = a.atttypid))::regcollation::text,
            'generated', CASE a.attgenerated WHEN 's' THEN 'STORED' WHEN 'v' THEN 'VIRTUAL' END,
            'expression', pg_get_expr(d.adbin, c.oid), 'expression_oid', d.oid::bigint,
            'is_published', a.attgenerated = '' OR a.attgenerated = 's' AND g.is_published,
            'missing_value', (SELECT array_to_string(attmissingval, '') FROM pg_attribute WHERE attrelid = ANY (c.members) AND attname = a.attname AND atthasmissing LIMIT 1)
        ) ORDER BY a.attnum)
        FROM pg_attribute a LEFT JOIN pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum) WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
    'partitions', (
        SELECT json_agg(json_build_object('oid', m.oid::bigint, 'version', m.version,
            -- Hash functions, expressions and the order of strings and enums may differ between servers.
            'condition', CASE WHEN NOT EXISTS (SELECT FROM pg_partitioned_table p WHERE p.partrelid = ANY (c.members) AND (p.partstrat = 'h' OR p.partexprs IS NOT NULL
                    OR p.partstrat = 'r' AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = p.partrelid AND attnum = ANY (p.partattrs) AND (attcollation <> 0 OR atttypid >= 16384))))
                THEN pg_get_partition_constraintdef(m.oid) END))
        FROM members m WHERE c.relkind = 'p' AND m.root = c.oid AND m.relkind <> 'p'),
    'tree', (
        SELECT json_agg(json_build_object('oid', m.oid::bigint, 'name', json_build_object('schema', n.nspname, 'name', m.relname), 'parent', inhparent::bigint,
            'bound', pg_get_expr(m.relpartbound, m.oid), 'key', pg_get_partkeydef(m.oid),
            'not_null', (SELECT json_object_agg(a.attname, conname) FROM pg_constraint JOIN pg_attribute a ON (a.attrelid, a.attnum) = (conrelid, conkey[1])
                WHERE conrelid = m.oid AND contype = 'n' AND a.attname IN (SELECT attname FROM pg_constraint JOIN pg_attribute ON (attrelid, attnum) = (conrelid, conkey[1])
                    WHERE conrelid = c.oid AND contype = 'n' AND convalidated))) ORDER BY (SELECT count(*) FROM pg_partition_ancestors(m.oid)), m.oid)
        FROM members m JOIN pg_namespace n ON n.oid = m.relnamespace LEFT JOIN pg_inherits ON inhrelid = m.oid WHERE c.relkind = 'p' AND m.root = c.oid),
    'types', (
        SELECT json_agg(json_build_object('oid', t.oid::bigint, 'name', json_build_object('schema', n.nspname, 'name', t.typname),
            'label_versions', ARRAY(SELECT concat_ws(' ', oid, xmin) FROM pg_enum WHERE enumtypid = t.oid ORDER BY oid), 'shape', CASE
            WHEN e.extname IS NOT NULL OR t.typtype = 'b' OR (SELECT relkind <> 'c' FROM pg_class WHERE oid = t.typrelid) THEN json_build_object('external', coalesce(e.extname, ''))
            WHEN t.typtype = 'e' THEN json_build_object('enum', ARRAY(SELECT json_build_array(oid::bigint, enumlabel) FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder))
            WHEN t.typtype = 'd' THEN json_build_object('domain', concat(format_type(t.typbasetype, t.typtypmod), ' COLLATE ' || nullif(t.typcollation, 0)::regcollation))
            WHEN t.typtype = 'r' THEN (SELECT json_build_object('range', concat('subtype = ', rngsubtype::regtype, ', collation = ' || nullif(rngcollation, 0)::regcollation,
                ', multirange_type_name = ' || (to_jsonb(r) ->> 'rngmultitypid')::oid::regtype)) FROM pg_range r WHERE rngtypid = t.oid)
            ELSE json_build_object('composite', ARRAY(SELECT json_build_array(attnum, attname, format_type(atttypid, atttypmod))
                FROM pg_attribute WHERE attrelid = t.typrelid AND NOT attisdropped ORDER BY attnum)) END) ORDER BY u.depth DESC, t.oid)
        FROM unnest(used.oids, used.depths) u (oid, depth) JOIN pg_type t USING (oid) JOIN pg_namespace n ON n.oid = t.typnamespace
        LEFT JOIN (pg_depend d JOIN pg_extension e ON e.oid = d.refobjid) ON (d.classid, d.objid, d.deptype) = (t.tableoid, t.oid, 'e')
        WHERE t.typtype <> 'm' AND t.typinput <> 'array_in'::regproc OR t.typtype = 'd'),
    'collations', (
        SELECT json_agg(json_build_object('name', json_build_object('schema', n.nspname, 'name', l.collname), 'options', concat_ws(', ',
            coalesce('LOCALE = ' || quote_literal(coalesce(j ->> 'colllocale', j ->> 'colliculocale')), format('LC_COLLATE = %L, LC_CTYPE = %L', l.collcollate, l.collctype)),
            'RULES = ' || quote_literal(j ->> 'collicurules'), 'PROVIDER = ' || CASE l.collprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END,
            'DETERMINISTIC = ' || l.collisdeterministic::text)))
        FROM pg_collation l JOIN pg_namespace n ON n.oid = l.collnamespace, to_jsonb(l) j
        WHERE l.oid >= 16384 AND n.nspname <> 'pg_catalog' AND l.oid IN (SELECT attcollation FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped
            UNION ALL SELECT typcollation FROM pg_type WHERE oid = ANY (used.oids) UNION ALL SELECT rngcollation FROM pg_range WHERE rngtypid = ANY (used.oids))),
    'problems', ARRAY(
        SELECT format(problem, m.oid::regclass) FROM members m, LATERAL (SELECT CASE
            WHEN m.relkind = 'f' THEN 'Partition %s is a foreign table, whose changes cannot be decoded.'
            WHEN m.relpersistence = 'u' THEN 'Table %s is unlogged. Run on the source: ALTER TABLE %1$s SET LOGGED;'
            WHEN m.relkind = 'p' AND m.oid <> c.oid THEN NULL
            WHEN m.relam <> 0 AND (SELECT amhandler <> 'heap_tableam_handler'::regproc FROM pg_am WHERE oid = m.relam) AND NOT EXISTS (
                    SELECT FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid WHERE d.classid = 'pg_am'::regclass AND d.objid = m.relam AND extname = 'orochi' AND extversion !~ '^0\.[0-3]\.')
                THEN 'The access method of table %s does not support logical decoding.'
            WHEN m.relreplident <> 'f' AND m.identity IS NULL
                THEN 'Table %s has no replica identity, so its UPDATE and DELETE fail once it is published. Add a primary key that is not deferrable, or run on the source: ALTER TABLE %1$s REPLICA IDENTITY FULL;'
            WHEN m.relreplident <> 'f' AND (k.key IS NULL OR EXISTS (SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (k.key)
                    EXCEPT SELECT attname FROM pg_attribute WHERE attrelid = m.oid AND attnum = ANY (m.identity)))
                THEN 'The replica identity of table %s has a generated column, or differs from its parent''s. Run on the source: ALTER TABLE %1$s REPLICA IDENTITY FULL;'
            WHEN m.relreplident = 'f' AND g.is_required AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = m.oid AND (attgenerated = 'v' OR attgenerated = 's' AND NOT g.is_published))
                THEN 'Table %s has REPLICA IDENTITY FULL and an unpublished generated column, so its UPDATE and DELETE fail once it is published. Use a primary key as its replica identity.'
            END) p (problem)
        WHERE m.root = c.oid AND problem IS NOT NULL
        UNION ALL SELECT format(problem, c.oid::regclass, current_user, c.nspname, c.relowner::regrole, $1 ->> 'publication') FROM (VALUES
            (NOT has_schema_privilege(c.relnamespace, 'USAGE') OR NOT has_table_privilege(c.oid, 'SELECT'),
                'Role %2$I cannot read table %1$s. Run on the source: GRANT USAGE ON SCHEMA %3$I TO %2$I; GRANT SELECT ON %1$s TO %2$I;'),
            (row_security_active(c.oid), 'Row-level security hides rows of table %1$s. Run on the source: ALTER ROLE %2$I BYPASSRLS;'),
            (NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), 'Table %s has no columns.'),
            (EXISTS (SELECT FROM pg_seclabel WHERE objoid = c.oid AND provider = 'orochi_cluster'), 'Table %s is distributed, so one server does not have all its changes.'),
            (c.membership IS NULL AND o.is_own AND NOT pg_has_role(c.relowner, 'USAGE'),
                'Only its owner can publish table %1$s. Pass an existing publication, or run on the source: GRANT %4$s TO %2$I;'),
            (c.membership IS NULL AND NOT o.is_own, 'Table %1$s is not published by name. Run on the source: ALTER PUBLICATION %5$I ADD TABLE ONLY %1$s;'),
            (EXISTS (SELECT FROM pg_publication_rel r JOIN publication p ON p.oid = r.prpubid WHERE r.prrelid = c.oid AND jsonb_strip_nulls(to_jsonb(r)) ?| '{prqual,prattrs}'),
                'Publication %5$I has a row filter or a column list for table %1$s.'),
            (EXISTS (SELECT FROM publication WHERE NOT (pubinsert AND pubupdate AND pubdelete AND pubtruncate AND (pubviaroot OR c.relkind = 'r'))),
                'Publication %5$I omits changes of table %1$s. Run on the source: ALTER PUBLICATION %5$I SET (publish = ''insert, update, delete, truncate'', publish_via_partition_root);')
        ) p (applies, problem) WHERE applies)))
FROM versions c JOIN members own ON (own.root, own.oid) = (c.oid, c.oid)
LEFT JOIN (SELECT indrelid, indimmediate, (indkey::int2[])[0:indnkeyatts - 1] AS columns FROM pg_index WHERE indisprimary AND indisvalid) pk ON pk.indrelid = c.oid
LEFT JOIN LATERAL (SELECT key FROM coalesce(own.identity, CASE WHEN pk.indimmediate THEN pk.columns END) key
    WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (key) AND attgenerated <> '')) k ON true
CROSS JOIN LATERAL (
    WITH RECURSIVE used (oid, depth) AS (
        SELECT atttypid, 0 FROM pg_attribute WHERE attrelid = c.oid AND atttypid >= 16384
        UNION SELECT part, depth + 1 FROM used JOIN pg_type t USING (oid), LATERAL (
            VALUES (t.typelem), (t.typbasetype)
            UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid
            UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid
            UNION ALL SELECT rngtypid FROM pg_range r WHERE t.typtype = 'm' AND to_jsonb(r) ->> 'rngmultitypid' = t.oid::text) p (part)
        WHERE part >= 16384)
    SELECT array_agg(oid) AS oids, array_agg(depth) AS depths FROM (SELECT oid, max(depth) AS depth FROM used GROUP BY oid) u) used
CROSS JOIN (SELECT ($1 -> 'is_own_publication')::bool) o (is_own)
-- Version 18 can publish generated columns, and requires that for those of a replica identity.
CROSS JOIN (SELECT is_required, is_required AND NOT EXISTS (SELECT FROM publication p WHERE to_jsonb(p) ->> 'pubgencols' = 'n') AS is_published
    FROM (SELECT current_setting('server_version_num')::int >= 180000) v (is_required)) g
ORDER BY c.nspname, c.relname
