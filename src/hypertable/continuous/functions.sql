-- PostgreSQL records no dependencies for a body that is a string, so that counts as calling each function whose name it contains.
WITH RECURSIVE used (class, object) AS (
    SELECT 'pg_rewrite'::regclass::oid, oid FROM pg_rewrite WHERE ev_class = $1
    UNION
    SELECT next.class, next.object FROM used, LATERAL (
        SELECT d.refclassid, d.refobjid FROM pg_depend d
            WHERE (d.classid, d.objid) = (used.class, used.object) AND d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass)
        UNION ALL
        SELECT used.class, callee.oid FROM pg_proc caller JOIN pg_proc callee ON strpos(lower(caller.prosrc), lower(callee.proname)) > 0
            WHERE used.class = 'pg_proc'::regclass AND caller.oid = used.object AND caller.probin IS NULL AND caller.prolang <> 12
                AND callee.oid >= 16384 AND callee.probin IS NULL) next (class, object))
SELECT encode(sha256(textsend(string_agg(
        concat_ws(' ', p.oid, p.prolang, p.prosrc, p.proisstrict, p.proconfig, pg_get_function_sqlbody(p.oid), pg_get_function_arguments(p.oid), a), ' ' ORDER BY p.oid))), 'hex')
FROM used JOIN pg_proc p ON (p.tableoid, p.oid) = (used.class, used.object) LEFT JOIN pg_aggregate a ON a.aggfnoid = p.oid
WHERE p.probin IS NULL
