//! Size and row count functions for tables and their partitions.

use pgrx::prelude::*;

extension_sql!(
    r#"
-- The relations that hold the rows of a table or continuous aggregate. They are not locked, and may be dropped concurrently.
CREATE FUNCTION orochi_internal.leaves(relation regclass) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    WITH RECURSIVE part AS (
        SELECT c.oid, c.relkind FROM pg_catalog.pg_class c WHERE c.oid = (SELECT orochi_internal.aggregate_storage(relation))
        UNION ALL
        SELECT c.oid, c.relkind FROM part p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.oid JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid
            WHERE p.relkind = 'p' AND NOT i.inhdetachpending)
    SELECT p.oid FROM part p WHERE p.relkind <> 'p';
END;

CREATE FUNCTION orochi.approximate_row_count(relation regclass) RETURNS bigint
    LANGUAGE sql STABLE
    RETURN (SELECT CASE t.relkind WHEN 'r' THEN COALESCE(remote.rows, own.rows) ELSE COALESCE(remote.rows, 0) + own.rows END
        FROM pg_catalog.pg_class t,
            (SELECT COALESCE(sum(greatest(c.reltuples, 0)), 0)::bigint FROM orochi_internal.leaves(relation) l JOIN pg_catalog.pg_class c ON c.oid = l) own (rows),
            (SELECT sum(r::text::bigint)::bigint FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(relation), false) r) remote (rows)
        WHERE t.oid = relation);
COMMENT ON FUNCTION orochi.approximate_row_count(regclass) IS 'estimated row count of a table and its partitions, as of the last ANALYZE or VACUUM';

-- The main file of a columnar table has one page, whatever pg_relation_size reports.
CREATE FUNCTION orochi_internal.leaf_sizes(relation regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT c.oid::regclass, s.main, s.indexes, greatest(s.total - s.main - s.indexes, 0), s.total
    FROM orochi_internal.leaves(relation) l JOIN pg_catalog.pg_class c ON c.oid = l LEFT JOIN pg_catalog.pg_am a ON a.oid = c.relam,
        LATERAL (SELECT least(COALESCE(pg_catalog.pg_relation_size(c.oid), 0), CASE a.amname WHEN 'columnar' THEN current_setting('block_size')::bigint END) AS main,
            COALESCE(pg_catalog.pg_indexes_size(c.oid), 0) AS indexes, COALESCE(pg_catalog.pg_total_relation_size(c.oid), 0) AS total) s
    ORDER BY c.relname, c.oid;
END;

CREATE FUNCTION orochi.chunks_detailed_size(hypertable regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL RESTRICTED
BEGIN ATOMIC
    SELECT * FROM orochi_internal.leaf_sizes(orochi_internal.whole_table(orochi_internal.aggregate_storage(hypertable), 'chunks_detailed_size'));
END;
COMMENT ON FUNCTION orochi.chunks_detailed_size(regclass) IS 'disk usage of each chunk of a hypertable, in bytes';

CREATE FUNCTION orochi.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT s.* FROM pg_catalog.pg_class t,
        LATERAL (SELECT COALESCE(sum(s.table_bytes), 0)::bigint, COALESCE(sum(s.index_bytes), 0)::bigint, COALESCE(sum(s.toast_bytes), 0)::bigint,
            COALESCE(sum(s.total_bytes), 0)::bigint
            FROM (SELECT c.table_bytes, c.index_bytes, c.toast_bytes, c.total_bytes FROM orochi_internal.leaf_sizes(hypertable) c
                UNION ALL SELECT r.* FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(hypertable), true) remote,
                    json_to_record(remote) r (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)) s) s
    WHERE t.oid = hypertable;
END;
COMMENT ON FUNCTION orochi.hypertable_detailed_size(regclass) IS 'table, index, TOAST and total size of a hypertable and its chunks, in bytes';

CREATE FUNCTION orochi.hypertable_size(hypertable regclass) RETURNS bigint
    LANGUAGE sql STABLE
    RETURN (SELECT s.total_bytes FROM orochi.hypertable_detailed_size(hypertable) s);
COMMENT ON FUNCTION orochi.hypertable_size(regclass) IS 'total disk usage of a hypertable, including chunks and indexes, in bytes';

CREATE FUNCTION orochi.local_shards(table_name regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE STRICT ROWS 10
BEGIN ATOMIC
    SELECT t.relid FROM pg_catalog.pg_partition_tree(table_name) t JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = t.parentrelid
        JOIN pg_catalog.pg_seclabel l ON l.objoid = p.partrelid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0
        WHERE p.partstrat = 'h' AND l.provider = 'orochi_cluster' AND l.label NOT LIKE 'shards=1, rows=%'
    UNION ALL
    SELECT table_name WHERE COALESCE((SELECT l.label = 'reference' OR l.label LIKE 'shards=1, rows=here%' FROM pg_catalog.pg_seclabel l
        WHERE l.objoid = table_name AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'), true);
END;
COMMENT ON FUNCTION orochi.local_shards(regclass) IS 'the shards of a table that this node has, or the table itself if it has no shards and its rows are here';
"#,
    name = "sizes",
    requires = ["continuous_aggregates", remote_sizes, whole_table]
);
