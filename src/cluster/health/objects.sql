-- The inventory of roles, schemas, extensions, types and functions; drift.rs names the columns. Every user sees the result, so it has no password and no function body.
-- It continues a WITH list that has extensible_objects.sql. Each node creates the schemas of parts when it needs them.
schemas AS (SELECT *, 'schema ' || quote_ident(nspname) AS name FROM pg_namespace WHERE nspname !~ '^pg_|^_.*_parts$' AND nspname NOT IN ('information_schema', 'orochi', 'orochi_internal')),
members AS (SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i') AND classid IN ('pg_proc'::regclass, 'pg_type'::regclass))
-- The bootstrap superuser may have another name on each node.
SELECT 'role ' || quote_ident(rolname), NULL::text, attributes, oid >= 16384,
        format('CREATE ROLE %I %s', rolname, attributes), format('ALTER ROLE %I %s', rolname, attributes), NULL::text
    FROM pg_roles, concat(CASE WHEN NOT rolcanlogin THEN 'NO' END, 'LOGIN ', CASE WHEN NOT rolsuper THEN 'NO' END, 'SUPERUSER ', CASE WHEN NOT rolinherit THEN 'NO' END, 'INHERIT ',
        CASE WHEN NOT rolbypassrls THEN 'NO' END, 'BYPASSRLS CONNECTION LIMIT ', rolconnlimit) attributes
    WHERE rolname !~ '^pg_' AND rolname <> 'orochi_node'
UNION ALL SELECT format('membership of %s in %s', member, roleid), 'role ' || member, '', true, format('GRANT %s TO %s', roleid, member), NULL, format('REVOKE %s FROM %s', roleid, member)
    FROM (SELECT DISTINCT member::regrole, roleid::regrole FROM pg_auth_members WHERE member >= 16384) m
UNION ALL SELECT name, NULL, '', true, format('CREATE SCHEMA %I AUTHORIZATION %s', nspname, nspowner::regrole), NULL, NULL FROM schemas
UNION ALL SELECT format('%s privilege of %s on %s', privilege_type, role, name), name, '', true,
        format('GRANT %s ON %s TO %s', privilege_type, name, role), NULL, format('REVOKE %s ON %s FROM %s', privilege_type, name, role)
    FROM schemas, aclexplode(nspacl), coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') role WHERE grantee <> nspowner
-- Only the current version has an ALTER statement, which makes it the reference: extensions cannot be downgraded.
UNION ALL SELECT 'extension ' || quote_ident(extname), NULL, 'version ' || extversion, true, format('CREATE EXTENSION %I SCHEMA %s VERSION %L', extname, extnamespace::regnamespace, extversion),
        CASE WHEN (extname, extversion) IN (SELECT name, default_version FROM pg_available_extensions()) THEN format('ALTER EXTENSION %I UPDATE TO %L', extname, extversion) END, NULL
    FROM pg_extension
UNION ALL SELECT 'type ' || t.oid::regtype, s.name, e.definition, true, format('CREATE TYPE %s AS %s; ALTER TYPE %1$s OWNER TO %3$s', t.oid::regtype, e.definition, t.typowner::regrole), NULL, NULL
    FROM pg_type t JOIN schemas s ON s.oid = t.typnamespace,
        LATERAL (SELECT format('ENUM (%s)', string_agg(quote_literal(enumlabel), ', ' ORDER BY enumsortorder)) FROM pg_enum WHERE enumtypid = t.oid) e (definition)
    WHERE t.typtype = 'e' AND (t.tableoid, t.oid) NOT IN (TABLE members)
-- These may depend on local objects, and version 0.3.0 did not propagate them.
UNION ALL SELECT name, NULL, 'checksum ' || to_hex(hashtext(definition)), false, NULL, NULL, NULL FROM extensible
-- A function that needs a local table is not propagated, so one that mentions any user object may be missing.
UNION ALL SELECT 'function ' || p.oid::regprocedure, s.name, 'checksum ' || to_hex(hashtext(concat(p.prosrc, p.prorettype::regtype, p.provolatile, p.prosecdef, p.proisstrict))),
        NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = p.tableoid AND d.objid = p.oid AND d.refclassid NOT IN ('pg_namespace'::regclass, 'pg_language'::regclass))
            AND strpos(p.prosrc, '"') = 0 AND (SELECT bool_and(word NOT IN (SELECT typname::text FROM pg_type WHERE typnamespace IN (SELECT oid FROM schemas)
                UNION ALL SELECT relname::text FROM pg_class WHERE relkind = 'S' UNION ALL SELECT proname::text FROM pg_proc WHERE pronamespace IN (SELECT oid FROM schemas)))
                FROM regexp_split_to_table(lower(p.prosrc COLLATE "default"), '\W+') word),
        NULL, NULL, NULL
    FROM pg_proc p JOIN schemas s ON s.oid = p.pronamespace WHERE p.oid >= 16384 AND (p.tableoid, p.oid) NOT IN (TABLE members)
