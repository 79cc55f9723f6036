-- What tables use and who may use it, as statements that make it on another node: a step, the object's number, its name, what makes it, and its owner if it may have code.
-- It follows objects.sql.
-- A role that the node already has gets the same attributes, except for a superuser's password, with which nodes may log in.
SELECT 0 AS step, r.oid::bigint AS number, 'role ' || quote_ident(r.rolname) AS name, concat(
        format('DO %L; ', format('BEGIN IF to_regrole(%L) IS NULL THEN CREATE ROLE %I PASSWORD %L; END IF; END', quote_ident(r.rolname), r.rolname, r.rolpassword)),
        format('ALTER ROLE %I CONNECTION LIMIT %s', r.rolname, r.rolconnlimit),
        (SELECT string_agg(CASE WHEN is_set THEN ' ' ELSE ' NO' END || attribute, '') FROM (VALUES ('SUPERUSER', r.rolsuper), ('CREATEDB', r.rolcreatedb), ('CREATEROLE', r.rolcreaterole),
            ('INHERIT', r.rolinherit), ('LOGIN', r.rolcanlogin), ('REPLICATION', r.rolreplication), ('BYPASSRLS', r.rolbypassrls)) a (attribute, is_set)),
        CASE WHEN NOT r.rolsuper THEN ' PASSWORD ' || quote_literal(r.rolpassword) END, ' VALID UNTIL ' || quote_literal(r.rolvaliduntil),
        (SELECT string_agg(format('; SECURITY LABEL FOR %I ON ROLE %I IS %L', l.provider, r.rolname, l.label), '' ORDER BY l.provider)
            FROM pg_shseclabel l WHERE l.classoid = r.tableoid AND l.objoid = r.oid)) AS definition, NULL::oid AS owner
    FROM pg_authid r WHERE r.oid >= 16384 AND r.rolname !~ '^pg_' AND r.rolname <> 'orochi_node'
UNION ALL SELECT 0, 5000000000 + m.member::bigint, format('membership of %s in %s', m.member::regrole, m.roleid::regrole),
        concat(format('GRANT %s TO %s', m.roleid::regrole, m.member::regrole), ' WITH ' || nullif(concat_ws(', ', CASE WHEN bool_or(m.admin_option) THEN 'ADMIN OPTION' END,
            'INHERIT ' || bool_or((to_jsonb(m) -> 'inherit_option')::bool), 'SET ' || bool_or((to_jsonb(m) -> 'set_option')::bool)), '')), NULL
    FROM pg_auth_members m WHERE m.member >= 16384 GROUP BY m.member, m.roleid
UNION ALL SELECT 0, 10000000000 + v.position, format('setting %s of %s', v.name, t.target), format('ALTER %s SET %I TO %s', t.target, v.name,
        -- These lists are stored as identifiers, of which an empty one cannot be written in SQL.
        CASE WHEN v.name IN ('search_path', 'temp_tablespaces', 'session_preload_libraries', 'local_preload_libraries')
            THEN coalesce((SELECT string_agg(quote_literal(coalesce(replace(item[1], '""', '"'), item[2])), ', ')
                FROM regexp_matches(v.value, '"((?:[^"]|"")*)"|([^", ]+)', 'g') item), quote_literal(''))
            ELSE quote_literal(v.value) END), NULL
    FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase,
        concat('ROLE ', coalesce(nullif(s.setrole, 0)::regrole::text, 'ALL'), ' IN DATABASE ' || quote_ident(d.datname)) t (target),
        LATERAL (SELECT split_part(o, '=', 1), substr(o, strpos(o, '=') + 1), n FROM unnest(s.setconfig) WITH ORDINALITY u (o, n)) v (name, value, position)
    WHERE s.setdatabase = 0 OR d.datname = current_database()
UNION ALL SELECT 1, 15000000000, 'database ' || quote_ident(d.datname),
        format('ALTER DATABASE %1$I OWNER TO %2$s; ALTER DATABASE %1$I CONNECTION LIMIT %3$s', d.datname, d.datdba::regrole, d.datconnlimit)
        || coalesce((SELECT string_agg(format('; SECURITY LABEL FOR %I ON DATABASE %I IS %L', l.provider, d.datname, l.label), '' ORDER BY l.provider)
            FROM pg_shseclabel l WHERE l.classoid = d.tableoid AND l.objoid = d.oid AND l.provider !~ '^orochi'), ''), NULL
    FROM pg_database d WHERE d.datname = current_database()
UNION ALL SELECT 2, e.oid::bigint, 'extension ' || quote_ident(e.extname), format('CREATE EXTENSION IF NOT EXISTS %I WITH SCHEMA %I', e.extname, n.nspname)
    -- The alias's versions compute different buckets.
    || CASE e.extname WHEN 'timescaledb' THEN format(' VERSION %L', e.extversion) ELSE '' END, NULL
    FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace WHERE e.extname NOT IN ('plpgsql', 'orochi')
UNION ALL SELECT o.step, o.number, o.name, concat(o.definition, '; ALTER ' || o.target || ' OWNER TO ' || o.owner::regrole,
        -- Other roles' code may run before the privileges are copied.
        CASE WHEN o.class = 'pg_proc'::regclass AND NOT has_function_privilege('public', o.number::oid, 'EXECUTE') THEN format('; REVOKE ALL ON %s FROM PUBLIC', o.target) END,
        (SELECT string_agg(format('; SECURITY LABEL FOR %I ON %s IS %L', l.provider, o.target, l.label), '' ORDER BY l.provider) FROM pg_seclabel l
            WHERE l.classoid = o.class AND l.objoid = o.number::oid AND l.objsubid = 0 AND (l.provider !~ '^orochi' OR l.provider IN ('orochi_function', 'orochi_enum'))),
        (SELECT format('; COMMENT ON %s IS %L', o.target, d.description) FROM pg_description d WHERE d.classoid = o.class AND d.objoid = o.number::oid AND d.objsubid = 0)), o.owner
    FROM objects o WHERE o.definition IS NOT NULL
        AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = o.class AND e.objid = o.number::oid AND e.deptype IN ('e', 'i'))
ORDER BY step, number
