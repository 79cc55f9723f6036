-- A time as the number that PostgreSQL stores. The state and the log of a continuous aggregate have ranges of these.
CREATE FUNCTION orochi_internal.ticks(timestamptz) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';
CREATE FUNCTION orochi_internal.ticks(timestamp) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';
CREATE FUNCTION orochi_internal.ticks(date) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int48';
CREATE FUNCTION orochi_internal.ticks(bigint) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';

CREATE FUNCTION orochi_internal.log_change(log regclass, VARIADIC columns "any") RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'orochi_log_change';
CREATE FUNCTION orochi_internal.invalidate_aggregates() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'invalidate_aggregates_wrapper';
CREATE FUNCTION orochi_internal.wait_for_writers(continuous_aggregate regclass, threshold bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'wait_for_writers_wrapper';
CREATE FUNCTION orochi_internal.chunk_bounds(hypertable regclass, older_than bigint, newer_than bigint, created_before bigint, created_after bigint) RETURNS SETOF bigint
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'chunk_bounds_wrapper';

CREATE FUNCTION orochi_internal.continuous_rows_support(internal) RETURNS internal
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'continuous_rows_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.continuous_rows_support(internal) FROM PUBLIC;
CREATE FUNCTION orochi_internal.continuous_rows(storage anyelement, definition regclass, state regclass, log regclass, token uuid, stale int8multirange)
    RETURNS SETOF anyelement LANGUAGE c STABLE ROWS 100 SUPPORT orochi_internal.continuous_rows_support AS 'MODULE_PATHNAME', 'continuous_rows_wrapper';

CREATE FUNCTION orochi_internal.aggregate_storage(relation regclass) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_storage_wrapper';
CREATE FUNCTION orochi_internal.aggregate_hypertable(continuous_aggregate regclass) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_hypertable_wrapper';
CREATE FUNCTION orochi_internal.aggregate_watermark(continuous_aggregate regclass) RETURNS text
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_watermark_wrapper';
CREATE FUNCTION orochi_internal.list_continuous_aggregates() RETURNS TABLE (view oid, storage oid, definition oid, materialized_only boolean)
    LANGUAGE c STABLE ROWS 10 AS 'MODULE_PATHNAME', 'list_continuous_aggregates_wrapper';

CREATE VIEW orochi.continuous_aggregates AS
    SELECT view::regclass AS continuous_aggregate, orochi_internal.aggregate_hypertable(view) AS hypertable, storage::regclass, materialized_only,
        orochi_internal.aggregate_watermark(view) AS watermark, pg_catalog.pg_get_viewdef(definition) AS view_definition
    FROM orochi_internal.list_continuous_aggregates();
COMMENT ON VIEW orochi.continuous_aggregates IS 'continuous aggregates of the database';
GRANT SELECT ON orochi.continuous_aggregates TO PUBLIC;

CREATE PROCEDURE orochi.refresh_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any", force boolean DEFAULT false,
    options jsonb DEFAULT NULL) LANGUAGE c AS 'MODULE_PATHNAME', 'refresh_continuous_aggregate_wrapper';
COMMENT ON PROCEDURE orochi.refresh_continuous_aggregate IS 'materializes the stale buckets of a continuous aggregate within a window';

CREATE FUNCTION orochi.unseal_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any") RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'unseal_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.unseal_continuous_aggregate IS 'discards the history that retention has sealed within a window, so that it follows the source again';

CREATE FUNCTION orochi.redefine_continuous_aggregate(continuous_aggregate regclass, query text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'redefine_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.redefine_continuous_aggregate IS 'replaces the query of a continuous aggregate, and keeps its sealed history';

CREATE FUNCTION orochi.import_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any", source regclass,
    overwrite boolean DEFAULT false) RETURNS bigint LANGUAGE c AS 'MODULE_PATHNAME', 'import_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.import_continuous_aggregate IS 'stores aggregated rows as the sealed history of a continuous aggregate';
