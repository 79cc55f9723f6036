-- The last shard move whose cutover has committed on this node.
CREATE TABLE orochi_internal.shard_cutover (token bigint PRIMARY KEY);

-- Rows that transactions have added to a moving shard (1) or removed from it (-1). After a crash the move starts again.
CREATE UNLOGGED TABLE orochi_internal.shard_change (relation oid NOT NULL, xid xid8 NOT NULL, copies int NOT NULL, image bytea NOT NULL)
    WITH (autovacuum_enabled = off);
CREATE INDEX ON orochi_internal.shard_change (relation, xid);

CREATE FUNCTION orochi_internal.log_shard_change() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'log_shard_change_wrapper';
CREATE FUNCTION orochi_internal.row_image_text(image bytea) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'row_image_text_wrapper';
CREATE FUNCTION orochi_internal.shard_move_request(request text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'shard_move_request_wrapper';

CREATE FUNCTION orochi.move_shard(table_name regclass, shard int, target_node int, wait boolean DEFAULT true) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'move_shard_wrapper';
COMMENT ON FUNCTION orochi.move_shard IS 'moves a shard of a table, and of all co-located tables, to another node';

CREATE FUNCTION orochi.get_rebalance_plan(strategy text DEFAULT 'by_size', threshold float8 DEFAULT 0)
    RETURNS TABLE (colocation_group text, shard int, source_node int, target_node int, bytes bigint)
    LANGUAGE c AS 'MODULE_PATHNAME', 'get_rebalance_plan_wrapper';
COMMENT ON FUNCTION orochi.get_rebalance_plan IS 'the moves that rebalance_shards would make';

CREATE FUNCTION orochi.explain_rebalance_plan(strategy text DEFAULT 'by_size', threshold float8 DEFAULT 0)
    RETURNS TABLE (colocation_group text, shard int, source_node int, target_node int, size_share float8, load_share float8, effect text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'explain_rebalance_plan_wrapper';
COMMENT ON FUNCTION orochi.explain_rebalance_plan IS 'the moves that rebalance_shards would make, and how they change the size and load of nodes';
REVOKE EXECUTE ON FUNCTION orochi.explain_rebalance_plan FROM PUBLIC;

CREATE FUNCTION orochi.rebalance_shards(strategy text DEFAULT 'by_size', threshold float8 DEFAULT 0, wait boolean DEFAULT true) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'rebalance_shards_wrapper';
COMMENT ON FUNCTION orochi.rebalance_shards IS 'moves shards until the nodes are balanced, and returns the number of moves';

CREATE FUNCTION orochi.drain_node(node int, wait boolean DEFAULT true) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'drain_node_wrapper';
COMMENT ON FUNCTION orochi.drain_node IS 'moves all shards off a node, excludes it from new placements, and returns the number of moves';

CREATE FUNCTION orochi.undrain_node(node int) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'undrain_node_wrapper';
COMMENT ON FUNCTION orochi.undrain_node IS 'allows shards to be placed on a drained node again';

CREATE FUNCTION orochi.cancel_shard_moves() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'cancel_shard_moves_wrapper';
COMMENT ON FUNCTION orochi.cancel_shard_moves IS 'cancels the running and queued shard moves, and returns their number';

CREATE FUNCTION orochi.shard_moves()
    RETURNS TABLE (move_id bigint, colocation_group text, shard int, source_node int, target_node int, state text, bytes bigint, rows_copied bigint,
        pause_ms bigint, started_at timestamptz, finished_at timestamptz, error text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'shard_moves_wrapper';
COMMENT ON FUNCTION orochi.shard_moves IS 'queued and running shard moves, and the last 256 that have ended';

REVOKE EXECUTE ON FUNCTION orochi_internal.log_shard_change, orochi_internal.row_image_text, orochi_internal.shard_move_request, orochi.move_shard,
    orochi.get_rebalance_plan, orochi.rebalance_shards, orochi.drain_node, orochi.undrain_node, orochi.cancel_shard_moves, orochi.shard_moves FROM PUBLIC;
GRANT EXECUTE ON FUNCTION orochi_internal.shard_move_request, orochi.shard_moves TO pg_monitor;

CREATE FUNCTION orochi_internal.resharding_step(step text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'resharding_step_wrapper';

CREATE FUNCTION orochi.create_distributed_table_concurrently(table_name regclass, distribution_column text, shard_count int DEFAULT NULL,
        colocate_with text DEFAULT 'default', wait boolean DEFAULT true) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_distributed_table_concurrently_wrapper';
COMMENT ON FUNCTION orochi.create_distributed_table_concurrently IS 'distributes a table, and those that foreign keys link with it, during reads and writes';

CREATE FUNCTION orochi.split_shards(table_name regclass, shard_count int, wait boolean DEFAULT true) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'split_shards_wrapper';
COMMENT ON FUNCTION orochi.split_shards IS 'multiplies the shard count of a table, and of all co-located tables, during reads and writes';

REVOKE EXECUTE ON FUNCTION orochi_internal.resharding_step, orochi.create_distributed_table_concurrently, orochi.split_shards FROM PUBLIC;
