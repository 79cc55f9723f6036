-- Tables that this node has for itself, with their columns: those among $1, or all if that is NULL.
SELECT array_agg(format('%s with %s columns', c.oid::regclass, (SELECT count(*) FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped)) ORDER BY c.oid)
FROM pg_class c WHERE ($1::oid[] IS NULL OR c.oid = ANY ($1)) AND c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence <> 't' AND c.oid >= 16384
    AND NOT EXISTS (SELECT FROM pg_seclabel l WHERE l.classoid = 'pg_class'::regclass AND l.objoid IN (c.oid, pg_partition_root(c.oid)) AND l.objsubid = 0 AND l.provider = 'orochi_cluster')
