\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi_internal.fix_script_settings() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'fix_script_settings_wrapper';
SELECT orochi_internal.fix_script_settings();
DROP FUNCTION orochi_internal.fix_script_settings();

CREATE FUNCTION orochi_internal.hold_snapshot(number bigint, others bigint[], waits boolean) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'hold_snapshot_wrapper';

-- Earlier scripts used the session's default_table_access_method.
DO $$
DECLARE
    internal regclass;
BEGIN
    FOR internal IN SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_am a ON a.oid = c.relam
        JOIN pg_catalog.pg_depend d ON d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e'
        WHERE c.relnamespace = 'orochi_internal'::regnamespace AND c.relkind = 'r' AND a.amname <> 'heap' ORDER BY c.oid
    LOOP
        EXECUTE format('ALTER TABLE %s SET ACCESS METHOD heap', internal);
    END LOOP;
END $$;

-- These lost their backslashes if an earlier script ran without standard_conforming_strings.
CREATE OR REPLACE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM E'^shards=(\\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid AND l.label NOT LIKE 'shards=1, rows=%'
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'h' THEN p.partattrs[0]
        ELSE (SELECT max(k.objsubid) FROM pg_catalog.pg_seclabel k WHERE k.objoid = c.oid AND k.classoid = l.classoid AND k.provider = l.provider) END;
CREATE OR REPLACE VIEW orochi.chunks AS
    SELECT h.hypertable, c.oid::regclass AS chunk, trim(both '''' from b.range[1]) AS range_start, trim(both '''' from b.range[2]) AS range_end,
        m.amname AS access_method, timestamptz '2000-01-01 00:00+00' + substr(l.label, 12)::bigint * interval '1 microsecond' AS created_at
    FROM orochi.hypertables h
    CROSS JOIN LATERAL orochi_internal.chunks_of(h.hypertable) i
    JOIN pg_catalog.pg_class c ON c.oid = i
    LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam
    LEFT JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        AND l.provider = 'orochi_hypertable' AND l.label LIKE 'created_at=%'
    CROSS JOIN LATERAL (SELECT regexp_match(pg_get_expr(c.relpartbound, c.oid), E'FROM \\((.*)\\) TO \\((.*)\\)') AS range) b;
CREATE OR REPLACE FUNCTION orochi_internal.local_shards(table_name regclass) RETURNS TABLE (shard int, part regclass, rows bigint, bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT (regexp_match(pg_get_expr(c.relpartbound, c.oid), E'remainder (\\d+)'))[1]::int, c.oid::regclass, orochi.approximate_row_count(c.oid::regclass),
        orochi.hypertable_size(c.oid::regclass)
    FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = table_name;
END;
CREATE OR REPLACE FUNCTION orochi_internal.literal_age(age text) RETURNS jsonb
    LANGUAGE sql STABLE
    RETURN CASE WHEN age ~ E'^\\s*[-+]?\\d+\\s*$' THEN to_jsonb(age::bigint) ELSE to_jsonb(age::interval) END;
