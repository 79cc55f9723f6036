-- Changes with the DDL that a running mirror follows. It takes no locks on users' objects.
SELECT concat(count(*), ' ', sum(xmin::text::bigint)) FROM (
    SELECT xmin FROM pg_class WHERE oid >= 16384 AND relpersistence <> 't' AND NOT relispartition AND relkind <> 't'
    UNION ALL SELECT xmin FROM pg_proc WHERE oid >= 16384 UNION ALL SELECT xmin FROM pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e', 'r')
    UNION ALL SELECT xmin FROM pg_constraint UNION ALL SELECT xmin FROM pg_trigger UNION ALL SELECT xmin FROM pg_policy UNION ALL SELECT xmin FROM pg_rewrite
    UNION ALL SELECT xmin FROM pg_attrdef UNION ALL SELECT xmin FROM pg_namespace UNION ALL SELECT xmin FROM pg_description WHERE objoid >= 16384) catalogs
