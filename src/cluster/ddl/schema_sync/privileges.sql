-- The privileges on every object that nodes may share, and default privileges. GRANT for one reads: prefix GRANT privilege target TO grantee.
-- Objects that initdb created and that have no ACL are listed only if $1.
SELECT prefix, target, owner::regrole::text AS owner, is_implied, (
        SELECT coalesce(jsonb_agg(jsonb_build_array(a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' WHEN owner THEN NULL ELSE a.grantee::regrole::text END, a.is_grantable)), '[]')
        FROM aclexplode(nullif(coalesce(acl, acldefault(kind::"char", owner)), '{}')) a) AS grants
FROM (
    SELECT '', 'ON ' || name, kind, owner, acl, false FROM (
        SELECT oid, 'ROUTINE ' || oid::regprocedure, 'f', proowner, proacl FROM pg_proc
        UNION ALL SELECT 16384, format('SCHEMA %I', nspname), 'n', nspowner, nspacl FROM pg_namespace WHERE nspname !~ '^pg_(toast|temp)'
        UNION ALL SELECT t.oid, 'TYPE ' || t.oid::regtype, 'T', typowner, typacl FROM pg_type t LEFT JOIN pg_class c ON c.oid = t.typrelid
            WHERE c.relkind = 'c' OR c.oid IS NULL AND typelem = 0
        UNION ALL SELECT oid, format('LANGUAGE %I', lanname), 'l', lanowner, lanacl FROM pg_language WHERE lanpltrusted
        UNION ALL SELECT oid, format('FOREIGN DATA WRAPPER %I', fdwname), 'F', fdwowner, fdwacl FROM pg_foreign_data_wrapper
        UNION ALL SELECT 16384, format('DATABASE %I', datname), 'd', datdba, datacl FROM pg_database WHERE datname = current_database()
    ) o (oid, name, kind, owner, acl) WHERE $1::bool OR oid >= 16384 OR acl IS NOT NULL
    UNION ALL SELECT '', concat(o.columns, CASE c.relkind WHEN 'S' THEN 'ON SEQUENCE ' ELSE 'ON TABLE ' END, c.oid::regclass), o.kind, c.relowner, o.acl, false
        FROM pg_class c, LATERAL (SELECT NULL, CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END, c.relacl
            UNION ALL SELECT format('(%I) ', attname), 'c', attacl FROM pg_attribute
                WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND ($1::bool OR attacl IS NOT NULL)) o (columns, kind, acl)
        WHERE c.relkind IN ('r', 'p', 'v', 'S') AND c.relpersistence <> 't' AND (c.relkind = 'v' OR c.oid < 16384
            OR c.oid IN (SELECT objoid FROM pg_seclabel WHERE provider IN ('orochi_cluster', 'orochi_sequence'))
            OR c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'))
    UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I %s', r.rolname, 'IN SCHEMA ' || nullif(d.schema, 0)::regnamespace), 'ON ' || k.name, k.kind, r.oid, d.acl, d.schema <> 0
        FROM pg_roles r,
            (VALUES ('r', 'r', 'TABLES'), ('S', 's', 'SEQUENCES'), ('f', 'f', 'FUNCTIONS'), ('T', 'T', 'TYPES'), ('n', 'n', 'SCHEMAS'), ('L', 'L', 'LARGE OBJECTS')) k (type, kind, name),
            LATERAL (SELECT 0::oid, (SELECT defaclacl FROM pg_default_acl WHERE defaclrole = r.oid AND defaclobjtype = k.type::"char" AND defaclnamespace = 0)
                UNION ALL SELECT defaclnamespace, defaclacl FROM pg_default_acl WHERE defaclrole = r.oid AND defaclobjtype = k.type::"char" AND defaclnamespace <> 0) d (schema, acl)
    UNION ALL SELECT '', format('ON PARAMETER %I', parname), 'p', 10, paracl, true FROM pg_parameter_acl
-- An implied object exists on every node, and has no privileges where it is not listed.
) objects (prefix, target, kind, owner, acl, is_implied)
