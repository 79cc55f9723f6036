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

CREATE FUNCTION orochi.chunks_detailed_size(hypertable regclass)
    RETURNS TABLE (chunk regclass, table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT c.oid::regclass, s.main, s.indexes, greatest(s.total - s.main - s.indexes, 0), s.total
    FROM orochi_internal.leaves(hypertable) l JOIN pg_catalog.pg_class c ON c.oid = l,
        LATERAL (SELECT COALESCE(pg_catalog.pg_relation_size(c.oid), 0) AS main, COALESCE(pg_catalog.pg_indexes_size(c.oid), 0) AS indexes,
            COALESCE(pg_catalog.pg_total_relation_size(c.oid), 0) AS total) s
    ORDER BY c.relname, c.oid;
END;
COMMENT ON FUNCTION orochi.chunks_detailed_size(regclass) IS 'disk usage of each chunk of a hypertable, in bytes';

CREATE FUNCTION orochi.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT s.* FROM pg_catalog.pg_class t,
        LATERAL (SELECT COALESCE(sum(s.table_bytes), 0)::bigint, COALESCE(sum(s.index_bytes), 0)::bigint, COALESCE(sum(s.toast_bytes), 0)::bigint,
            COALESCE(sum(s.total_bytes), 0)::bigint
            FROM (SELECT c.table_bytes, c.index_bytes, c.toast_bytes, c.total_bytes FROM orochi.chunks_detailed_size(hypertable) c
                UNION ALL SELECT r.* FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(hypertable), true) remote,
                    json_to_record(remote) r (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)) s) s
    WHERE t.oid = hypertable;
END;
COMMENT ON FUNCTION orochi.hypertable_detailed_size(regclass) IS 'table, index, TOAST and total size of a hypertable and its chunks, in bytes';

CREATE FUNCTION orochi.hypertable_size(hypertable regclass) RETURNS bigint
    LANGUAGE sql STABLE
    RETURN (SELECT s.total_bytes FROM orochi.hypertable_detailed_size(hypertable) s);
COMMENT ON FUNCTION orochi.hypertable_size(regclass) IS 'total disk usage of a hypertable, including chunks and indexes, in bytes';
"#,
    name = "sizes",
    requires = ["continuous_aggregates", remote_sizes]
);
