-- Continues a WITH clause that defines `machine`. reset_val ignores the caller's SET commands.
setting AS MATERIALIZED (
    SELECT name, reset_val::numeric AS value, reset_val::numeric > boot_val::numeric AS is_raised,
        reset_val::numeric * CASE unit WHEN 'kB' THEN 1024 WHEN '8kB' THEN 8192 ELSE 1048576 END AS bytes
    FROM pg_settings WHERE vartype IN ('integer', 'real')),
shared AS (
    SELECT coalesce(sum(bytes) FILTER (WHERE name = 'shared_memory_size' AND includes_shared), 0)
            + coalesce(sum(bytes) FILTER (WHERE name = 'orochi.object_cache_mb' AND (is_raised OR current_setting('orochi.s3_bucket') <> '')), 0) AS total,
        (array_agg(name ORDER BY bytes DESC) FILTER (WHERE name <> 'shared_memory_size'))[1] AS largest
    FROM setting, machine
    WHERE name IN ('shared_memory_size', 'shared_buffers', 'wal_buffers', 'min_dynamic_shared_memory', 'orochi.shared_cache_mb', 'orochi.object_cache_mb')),
private AS (
    SELECT s.name, f.name AS factor, s.bytes * coalesce(f.value, 1) AS bytes
    FROM (VALUES ('work_mem', 'max_connections'), ('autovacuum_work_mem', 'autovacuum_max_workers'), ('maintenance_work_mem', NULL), ('temp_buffers', NULL),
        ('logical_decoding_work_mem', NULL), ('orochi.write_buffer_mb', NULL), ('orochi.cache_size_mb', NULL), ('orochi.pipeline_reader_memory_mb', NULL)) v (name, factor)
    JOIN setting s ON s.name = v.name AND s.is_raised LEFT JOIN setting f ON f.name = v.factor)
SELECT 'setting ' || largest,
    format('Shared memory and caches can grow to %s, but the server''s %s is %s.', pg_size_pretty(total), source, pg_size_pretty(available)),
    format('Lower %s and %s, or add memory.', largest, CASE largest WHEN 'orochi.object_cache_mb' THEN 'reload the configuration' ELSE 'restart the server' END)
FROM shared, machine WHERE total > available
UNION ALL SELECT 'setting ' || name,
    format('%s allows %s in addition to %s of shared memory and caches, but the server''s %s is %s.', concat_ws(' times ', name, factor), pg_size_pretty(bytes),
        pg_size_pretty(total), source, pg_size_pretty(available)),
    format('Lower %s and reload the configuration, or add memory.', name)
FROM private, shared, machine WHERE bytes > available OR total <= available AND total + bytes > available
