-- The dumped form of label q.label on table q.objoid, which restore.rs reads.
SELECT CASE q.label WHEN 'reference' THEN '{"kind": "reference"}' ELSE jsonb_strip_nulls(jsonb_build_object(
    'kind', 'distributed',
    'shard_count', substring(q.label FROM '^shards=([0-9]+)')::int,
    'group', substring(q.label FROM ', group=(.*)'),
    'column', (SELECT attname FROM pg_attribute WHERE attrelid = q.objoid AND attnum IN (
        SELECT partattrs[0] FROM pg_partitioned_table WHERE partrelid = q.objoid AND partstrat = 'h' AND q.label NOT LIKE 'shards=1, rows=%'
        UNION SELECT objsubid FROM pg_seclabel WHERE objoid = q.objoid AND provider = 'orochi_cluster')),
    'hypertable', (SELECT jsonb_agg(jsonb_build_object('provider', l.provider, 'column', a.attname, 'label', l.label) ORDER BY l.provider DESC, l.objsubid)
        FROM pg_seclabel l LEFT JOIN pg_attribute a ON a.attrelid = l.objoid AND a.attnum = l.objsubid
        WHERE l.objoid = q.objoid AND l.provider IN ('orochi', 'orochi_hypertable') HAVING bool_or(l.provider = 'orochi_hypertable'))
))::text END
