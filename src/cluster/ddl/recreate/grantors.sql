-- The statements that give privileges their grantors: the object's catalog and OID, the role that runs the statement, its text, and the schemas in that.
WITH privileges AS MATERIALIZED (
    SELECT o.class::oid, o.oid, o.owner, o.target, o.columns, a.*, coalesce(nullif(a.grantee, 0)::regrole::text, 'PUBLIC') AS grantee_name,
        -- PostgreSQL records the owner as the grantor for a role that has the owner's privileges.
        pg_has_role(a.grantor, o.owner, 'USAGE') AS is_direct
    FROM (
        SELECT tableoid, oid, proowner, 'ROUTINE ' || oid::regprocedure, '', proacl FROM pg_proc WHERE proacl IS NOT NULL AND ($1::oid[] IS NULL OR oid = ANY ($1))
        UNION ALL SELECT c.tableoid, c.oid, c.relowner, CASE c.relkind WHEN 'S' THEN 'SEQUENCE ' ELSE 'TABLE ' END || c.oid::regclass, g.columns, g.acl
            FROM pg_class c, LATERAL (SELECT '', c.relacl
                UNION ALL SELECT format(' (%I)', attname), attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped AND attacl IS NOT NULL) g (columns, acl)
            WHERE c.oid = ANY ($1) OR $1 IS NULL AND c.relpersistence <> 't' AND (c.relkind = 'v' OR c.oid < 16384
                OR c.oid IN (SELECT objoid FROM pg_seclabel WHERE provider IN ('orochi_cluster', 'orochi_sequence'))
                OR c.oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'))
        UNION ALL SELECT * FROM (
            SELECT tableoid, oid, nspowner, format('SCHEMA %I', nspname), '', nspacl FROM pg_namespace
            UNION ALL SELECT tableoid, oid, typowner, 'TYPE ' || oid::regtype, '', typacl FROM pg_type WHERE typacl IS NOT NULL
            UNION ALL SELECT tableoid, oid, lanowner, format('LANGUAGE %I', lanname), '', lanacl FROM pg_language
            UNION ALL SELECT tableoid, oid, fdwowner, format('FOREIGN DATA WRAPPER %I', fdwname), '', fdwacl FROM pg_foreign_data_wrapper
            UNION ALL SELECT tableoid, oid, datdba, format('DATABASE %I', datname), '', datacl FROM pg_database WHERE datname = current_database()
            UNION ALL SELECT tableoid, oid, 10, format('PARAMETER %I', parname), '', paracl FROM pg_parameter_acl
        ) others WHERE $1 IS NULL
    ) o (class, oid, owner, target, columns, acl), aclexplode(nullif(o.acl, '{}')) a
),
chained AS (SELECT * FROM privileges WHERE NOT is_direct)
SELECT class, oid, role, statement, ARRAY(SELECT DISTINCT schema::regnamespace::text FROM (
    SELECT relnamespace FROM pg_class c WHERE (c.tableoid, c.oid) = (class, statements.oid)
    UNION ALL SELECT typnamespace FROM pg_type t WHERE (t.tableoid, t.oid) = (class, statements.oid)
    UNION ALL SELECT unnest(pronamespace || ARRAY(SELECT typnamespace FROM pg_type t WHERE t.oid = ANY (proargtypes)))
    FROM pg_proc p WHERE (p.tableoid, p.oid) = (class, statements.oid)) named (schema))::text
FROM (
    SELECT 1, class, oid, grantor, format('GRANT %s%s ON %s TO %s%s', privilege_type, columns, target, grantee_name, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
        FROM chained
    -- Revoking on a table also revokes on its columns.
    UNION SELECT 2, c.class, c.oid, c.owner, format('REVOKE %s%s%s ON %s FROM %s', CASE WHEN d.oid IS NOT NULL THEN 'GRANT OPTION FOR ' END, c.privilege_type, c.columns, c.target, c.grantee_name)
        FROM chained c LEFT JOIN privileges d ON d.is_direct AND (d.class, d.oid, d.columns, d.privilege_type, d.grantee) = (c.class, c.oid, c.columns, c.privilege_type, c.grantee)
        WHERE d.oid IS NULL OR c.is_grantable AND NOT d.is_grantable
    UNION SELECT 3, class, oid, owner, format('GRANT %s%s ON %s TO %s%s', privilege_type, columns, target, grantee_name, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)
        FROM privileges WHERE is_direct AND columns <> '' AND (class, oid) IN (SELECT class, oid FROM chained)
) statements (step, class, oid, role, statement) ORDER BY step, oid, statement
