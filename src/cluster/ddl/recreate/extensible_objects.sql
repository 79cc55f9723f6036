-- The user's casts, operator classes, text search objects and the like: OID, catalog, name after COMMENT ON, owner if the kind has one, the statements that create it, and its description.
WITH schemas AS (SELECT oid, quote_ident(nspname) || '.' AS prefix FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'),
families AS (SELECT f.oid, f.opfowner, concat(s.prefix, quote_ident(f.opfname)) AS name, ' USING ' || quote_ident(a.amname) AS method
    FROM pg_opfamily f JOIN schemas s ON s.oid = f.opfnamespace JOIN pg_am a ON a.oid = f.opfmethod),
members (class, oid, text) AS (
    SELECT o.tableoid, o.oid, concat('OPERATOR ', o.amopstrategy, ' ', o.amopopr::regoperator, (SELECT ' FOR ORDER BY ' || name FROM families WHERE oid = o.amopsortfamily))
        FROM pg_amop o WHERE o.oid >= 16384
    UNION ALL SELECT tableoid, oid, format('FUNCTION %s (%s, %s) %s', amprocnum, amproclefttype::regtype, amprocrighttype::regtype, amproc::regprocedure) FROM pg_amproc WHERE oid >= 16384),
-- A member depends on its class, or directly on the family.
member_lists AS (SELECT d.refclassid AS class, d.refobjid AS oid, string_agg(m.text, ', ' ORDER BY m.text COLLATE "C") AS list
    FROM members m JOIN pg_depend d ON d.classid = m.class AND d.objid = m.oid AND d.deptype IN ('a', 'i') GROUP BY 1, 2),
parsers AS (SELECT p.*, p.tableoid AS class, s.prefix || quote_ident(p.prsname) AS name FROM pg_ts_parser p JOIN schemas s ON s.oid = p.prsnamespace),
templates AS (SELECT t.*, t.tableoid AS class, s.prefix || quote_ident(t.tmplname) AS name FROM pg_ts_template t JOIN schemas s ON s.oid = t.tmplnamespace)
SELECT oid, class::regclass, target, owner, coalesce(head, 'CREATE ' || target) || tail AS definition,
    concat(CASE WHEN head ^@ 'ALTER' THEN 'members of ' END, (SELECT type || ' ' || identity FROM pg_identify_object(class, oid, 0))) AS name
FROM (
    SELECT oid, tableoid, format('CAST (%s AS %s)', castsource::regtype, casttarget::regtype), NULL::oid, NULL,
            concat(CASE castmethod WHEN 'f' THEN ' WITH FUNCTION ' || castfunc::regprocedure WHEN 'i' THEN ' WITH INOUT' ELSE ' WITHOUT FUNCTION' END,
                CASE castcontext WHEN 'a' THEN ' AS ASSIGNMENT' WHEN 'i' THEN ' AS IMPLICIT' END)
        FROM pg_cast WHERE oid >= 16384
    UNION ALL SELECT oid, tableoid, format('ACCESS METHOD %I', amname), NULL, NULL, format(' TYPE %s HANDLER %s', CASE amtype WHEN 'i' THEN 'INDEX' ELSE 'TABLE' END, amhandler) FROM pg_am
    UNION ALL SELECT f.oid, 'pg_opfamily'::regclass, concat('OPERATOR FAMILY ', f.name, f.method), f.opfowner, NULL, '' FROM families f
    UNION ALL SELECT f.oid, m.class, concat('OPERATOR FAMILY ', f.name, f.method), f.opfowner, concat('ALTER OPERATOR FAMILY ', f.name, f.method), ' ADD ' || m.list
        FROM families f JOIN member_lists m ON m.class = 'pg_opfamily'::regclass AND m.oid = f.oid
    UNION ALL SELECT c.oid, c.tableoid, concat('OPERATOR CLASS ', s.prefix, quote_ident(c.opcname), f.method), c.opcowner, concat('CREATE OPERATOR CLASS ', s.prefix, quote_ident(c.opcname)),
            concat(CASE WHEN c.opcdefault THEN ' DEFAULT' END, ' FOR TYPE ', c.opcintype::regtype, f.method, ' FAMILY ', f.name, ' AS ',
                concat_ws(', ', m.list, 'STORAGE ' || coalesce(nullif(c.opckeytype, 0), c.opcintype)::regtype))
        FROM pg_opclass c JOIN schemas s ON s.oid = c.opcnamespace JOIN families f ON f.oid = c.opcfamily LEFT JOIN member_lists m ON m.class = c.tableoid AND m.oid = c.oid
        WHERE c.oid >= 16384
    UNION ALL SELECT oid, class, 'TEXT SEARCH PARSER ' || name, NULL, NULL, format(' (%s)', concat_ws(', ', 'START = ' || prsstart, 'GETTOKEN = ' || prstoken, 'END = ' || prsend,
        'LEXTYPES = ' || prslextype, 'HEADLINE = ' || nullif(prsheadline::oid, 0)::regproc)) FROM parsers
    UNION ALL SELECT oid, class, 'TEXT SEARCH TEMPLATE ' || name, NULL, NULL,
        format(' (%s)', concat_ws(', ', 'INIT = ' || nullif(tmplinit::oid, 0)::regproc, 'LEXIZE = ' || tmpllexize)) FROM templates
    UNION ALL SELECT d.oid, d.tableoid, 'TEXT SEARCH DICTIONARY ' || d.oid::regdictionary, d.dictowner, NULL, format(' (%s)', concat_ws(', ', 'TEMPLATE = ' || t.name, d.dictinitoption))
        FROM pg_ts_dict d JOIN schemas s ON s.oid = d.dictnamespace JOIN templates t ON t.oid = d.dicttemplate
    UNION ALL SELECT c.oid, c.tableoid, 'TEXT SEARCH CONFIGURATION ' || c.oid::regconfig, c.cfgowner, NULL, concat(format(' (PARSER = %s)', p.name),
            (SELECT string_agg(format('; ALTER TEXT SEARCH CONFIGURATION %s ADD MAPPING FOR %I WITH %s', c.oid::regconfig, t.alias, m.dictionaries), '' ORDER BY t.tokid)
                FROM ts_token_type(c.cfgparser) t, LATERAL (SELECT string_agg(mapdict::regdictionary::text, ', ' ORDER BY mapseqno)
                    FROM pg_ts_config_map WHERE mapcfg = c.oid AND maptokentype = t.tokid) m (dictionaries) WHERE m.dictionaries IS NOT NULL))
        FROM pg_ts_config c JOIN schemas s ON s.oid = c.cfgnamespace JOIN parsers p ON p.oid = c.cfgparser WHERE c.oid >= 16384
    UNION ALL SELECT c.oid, c.tableoid, concat('CONVERSION ', s.prefix, quote_ident(c.conname)), c.conowner,
            concat('CREATE ', CASE WHEN c.condefault THEN 'DEFAULT ' END, 'CONVERSION ', s.prefix, quote_ident(c.conname)),
            format(' FOR %L TO %L FROM %s', pg_encoding_to_char(c.conforencoding), pg_encoding_to_char(c.contoencoding), c.conproc)
        FROM pg_conversion c JOIN schemas s ON s.oid = c.connamespace
    UNION ALL SELECT oid, tableoid, format('LANGUAGE %I', lanname), lanowner, format('CREATE %sLANGUAGE %I', CASE WHEN lanpltrusted THEN 'TRUSTED ' END, lanname),
        concat(' HANDLER ', lanplcallfoid::regproc, ' INLINE ' || nullif(laninline, 0)::regproc, ' VALIDATOR ' || nullif(lanvalidator, 0)::regproc) FROM pg_language
    UNION ALL SELECT t.oid, t.tableoid, format('TRANSFORM FOR %s LANGUAGE %I', t.trftype::regtype, l.lanname), NULL, NULL, format(' (%s)', concat_ws(', ',
            'FROM SQL WITH FUNCTION ' || nullif(t.trffromsql::oid, 0)::regprocedure, 'TO SQL WITH FUNCTION ' || nullif(t.trftosql::oid, 0)::regprocedure))
        FROM pg_transform t JOIN pg_language l ON l.oid = t.trflang
    UNION ALL SELECT oid, tableoid, format('FOREIGN DATA WRAPPER %I', fdwname), fdwowner, NULL, concat(' HANDLER ' || nullif(fdwhandler, 0)::regproc, ' VALIDATOR ' || nullif(fdwvalidator, 0)::regproc,
            (SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ') || ')' FROM pg_options_to_table(fdwoptions)))
        FROM pg_foreign_data_wrapper
) o (oid, class, target, owner, head, tail)
WHERE oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = o.class AND e.objid = o.oid AND e.deptype IN ('e', 'i'))
