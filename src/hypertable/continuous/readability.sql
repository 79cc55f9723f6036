-- The aggregates whose owners cannot run their queries, each with a cause and a repair. Locks no user relation.
WITH dependency AS NOT MATERIALIZED (
    SELECT r.ev_class AS view, d.refclassid AS catalog, d.refobjid AS object, d.refobjsubid::int2 AS attnum
    FROM pg_rewrite r JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid AND d.refobjid <> r.ev_class),
aggregate AS (
    SELECT a.*, c.relowner AS owner FROM orochi_internal.list_continuous_aggregates() a JOIN pg_class c ON c.oid = a.view),
needed AS (
    SELECT a.view, a.owner, d.catalog, d.object, d.attnum, d.view = a.definition AS is_source
    FROM aggregate a JOIN dependency d ON d.view = ANY (ARRAY[a.view, a.definition])
    WHERE NOT a.materialized_only OR d.object = a.storage),
obstacle (view, cause, repair) AS (
    SELECT view, format('its owner lacks %s', privilege), format('GRANT %s TO %s', privilege, owner::regrole)
    FROM needed, LATERAL (SELECT CASE
        WHEN catalog = 'pg_proc'::regclass AND NOT has_function_privilege(owner, object, 'EXECUTE') THEN 'EXECUTE ON FUNCTION ' || object::regprocedure
        WHEN catalog = 'pg_class'::regclass AND NOT has_column_privilege(owner, object, attnum, 'SELECT')
            AND (SELECT relkind <> 'c' FROM pg_class WHERE oid = object) THEN 'SELECT ON ' || object::regclass END) p (privilege)
    WHERE privilege IS NOT NULL
    UNION SELECT view, format('row-level security of %s applies to its owner', c.oid::regclass),
        format('ALTER TABLE %s %s ROW LEVEL SECURITY', c.oid::regclass, CASE WHEN pg_has_role(owner, c.relowner, 'USAGE') THEN 'NO FORCE' ELSE 'DISABLE' END)
    FROM needed JOIN pg_class c ON catalog = 'pg_class'::regclass AND c.oid = object JOIN pg_roles r ON r.oid = owner
    WHERE is_source AND c.relrowsecurity AND NOT r.rolsuper AND NOT r.rolbypassrls AND (c.relforcerowsecurity OR NOT pg_has_role(owner, c.relowner, 'USAGE')))
SELECT view::regclass::text, format('The aggregate cannot be read, because %s.', cause), format('Run: %s;', repair) FROM obstacle ORDER BY 1, 2 LIMIT 100
