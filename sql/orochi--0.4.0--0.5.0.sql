\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi_internal.hold_snapshot(number bigint, others bigint[], waits boolean) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'hold_snapshot_wrapper';
