-- This node's shards and chunks of the table named $1, as a JSON array of gather.rs's Part.
SELECT coalesce(json_agg(part), '[]')::text FROM (
    SELECT c.oid::bigint, c.oid::regclass::text AS name, t.isleaf AS is_leaf, a.amname AS method, l.label,
        CASE t.level WHEN 1 THEN substring(bound FROM '([0-9]+)[)]$')::int END AS shard,
        coalesce(substring(c.relname FROM '_shard_[0-9]+_([a-z0-9_]{1,32})$'), 'chunk') AS suffix,
        CASE t.level WHEN 2 THEN regexp_match(bound, '^FOR VALUES FROM [(](?:MINVALUE|''?([^'']*)''?)[)] TO [(](?:MAXVALUE|''?([^'']*)''?)[)]$') END AS bounds
    FROM pg_partition_tree(to_regclass($1)) t JOIN pg_class c ON c.oid = t.relid LEFT JOIN pg_am a ON a.oid = c.relam
        LEFT JOIN pg_seclabel l ON (l.classoid, l.objoid, l.objsubid, l.provider) = (c.tableoid, c.oid, 0, 'orochi_hypertable'),
        pg_get_expr(c.relpartbound, 0) bound
    WHERE t.level > 0
) part
