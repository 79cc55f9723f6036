WITH RECURSIVE used (oid) AS (
    SELECT $1::oid
    UNION
    SELECT d.refobjid FROM used u JOIN pg_rewrite r ON r.ev_class = u.oid
        JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid AND d.refclassid = 'pg_class'::regclass
),
known AS (
    SELECT c.oid::regclass::text AS name, (c.relkind = 'v' OR c.relkind = 'm' AND c.oid = $1) AND c.relpersistence = 'p' AS is_view,
        EXISTS (SELECT FROM pg_seclabel l WHERE l.classoid = 'pg_class'::regclass AND l.objoid = c.oid AND l.objsubid = 0 AND l.provider IN ('orochi_cluster', 'orochi_sequence')) AS is_shared,
        n.nspname IN ('pg_catalog', 'information_schema')
            OR EXISTS (SELECT FROM pg_depend e WHERE e.classid = 'pg_class'::regclass AND e.objid = c.oid AND e.deptype = 'e') AS is_system
    FROM used JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = c.relnamespace
)
SELECT min(name) FILTER (WHERE NOT is_view AND NOT is_shared AND NOT is_system), bool_or(is_shared) FROM known
