-- Run by ALTER EXTENSION orochi UPDATE. The resulting catalog equals that of CREATE EXTENSION.

\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi_internal.notify(channel text, payload text) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'notify_coordinator_wrapper';

-- Replaces setval() on a cluster. Each node continues with the first of its own values from there, so that values stay unique.
CREATE OR REPLACE FUNCTION orochi_internal.set_sequence(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    increment bigint := substring(label FROM '^increment=(-?[0-9]+)') FROM pg_seclabel
        WHERE objoid = counter AND classoid = 'pg_class'::regclass AND provider = 'orochi_sequence';
    own text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = counter) THEN
        RAISE undefined_table USING MESSAGE = format('relation with OID %s does not exist', counter::oid);
    ELSIF increment IS NULL AND NOT EXISTS (SELECT FROM pg_depend d JOIN pg_sequence s ON s.seqrelid = d.objid AND s.seqincrement > 1
            JOIN pg_seclabel l ON l.objoid = d.refobjid AND l.classoid = d.refclassid AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
            WHERE d.classid = 'pg_class'::regclass AND d.objid = counter AND d.deptype IN ('a', 'i')) THEN
        RETURN (SELECT result FROM setval(counter, number, is_called) result);
    END IF;
    own := format('SELECT FROM pg_catalog.pg_sequence s, pg_catalog.setval(s.seqrelid, %2$s + pg_catalog.mod(pg_catalog.mod(s.seqstart - %2$s, s.seqincrement)
        + s.seqincrement, s.seqincrement), false) WHERE s.seqrelid = %1$L::pg_catalog.regclass',
        counter, format('(%s)::pg_catalog.int8', number + is_called::int * coalesce(increment, 1)));
    EXECUTE own;
    PERFORM FROM orochi.run_on_nodes(own);
    RETURN number;
END $$;

CREATE FUNCTION @extschema@.add_standby(host text, port int) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'add_standby_wrapper';
CREATE FUNCTION @extschema@.add_witness(host text, port int) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'add_witness_wrapper';
CREATE FUNCTION @extschema@.remove_replica(member bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'remove_replica_wrapper';
CREATE FUNCTION @extschema@.update_node(node int, host text, port int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'update_node_wrapper';
CREATE FUNCTION @extschema@.update_replica(member bigint, host text, port int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'update_replica_wrapper';
CREATE FUNCTION @extschema@.switchover(node int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'switchover_wrapper';
CREATE FUNCTION @extschema@.replication_status()
    RETURNS TABLE (node int, member bigint, role text, host text, port int, machine text, epoch bigint, is_here boolean, reachable boolean, voter boolean,
        in_sync boolean, lag_bytes bigint, failover_safe boolean, detail text)
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'replication_status_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.add_standby(text, int), @extschema@.add_witness(text, int), @extschema@.remove_replica(bigint),
    @extschema@.update_node(int, text, int), @extschema@.update_replica(bigint, text, int), @extschema@.switchover(int) FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.add_standby(text, int) IS 'registers a standby of this node before it is cloned; called by orochi_ctl create-standby';
COMMENT ON FUNCTION @extschema@.add_witness(text, int) IS 'makes a server a voter that holds no data';
COMMENT ON FUNCTION @extschema@.remove_replica(bigint) IS 'removes a standby or a witness from the cluster';
COMMENT ON FUNCTION @extschema@.update_node(int, text, int) IS 'changes the address of a node, also without a quorum';
COMMENT ON FUNCTION @extschema@.update_replica(bigint, text, int) IS 'changes the address of a standby or a witness, also without a quorum';
COMMENT ON FUNCTION @extschema@.switchover(int) IS 'promotes the in-sync standby of a node and shuts its primary down';
COMMENT ON FUNCTION @extschema@.replication_status() IS 'each primary, standby and witness, its lag, and whether failover is safe';

CREATE TABLE orochi_internal.node_identity (
    is_only boolean PRIMARY KEY DEFAULT true CHECK (is_only),
    record  text NOT NULL
);
COMMENT ON TABLE orochi_internal.node_identity IS 'cluster, node and epoch of this database, for resume_node() after a restore or pg_upgrade';

CREATE FUNCTION orochi_internal.cluster_request(request text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'cluster_request_wrapper';
CREATE FUNCTION @extschema@.resume_node(host text DEFAULT NULL, port int DEFAULT NULL) RETURNS text
    LANGUAGE c AS 'MODULE_PATHNAME', 'resume_node_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.cluster_request(text), @extschema@.resume_node(text, int) FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.resume_node(text, int) IS 'makes this restored, copied, promoted or upgraded server its node again';

-- Every restore point name that has been used. The other columns are null if the point was dropped or not completed.
CREATE TABLE orochi_internal.restore_point (
    name       text PRIMARY KEY,
    created_at timestamptz,
    lsn        pg_lsn,
    wal_file   text
);
COMMENT ON TABLE orochi_internal.restore_point IS 'names of restore points, which are never reused';

CREATE VIEW orochi.restore_points AS SELECT name, created_at, lsn, wal_file FROM orochi_internal.restore_point WHERE lsn IS NOT NULL;
COMMENT ON VIEW orochi.restore_points IS 'restore points, with their position in the WAL of this node';
GRANT SELECT ON orochi.restore_points TO PUBLIC;

CREATE FUNCTION orochi.create_restore_point(name text) RETURNS TABLE (node int, timeline bigint, lsn pg_lsn, wal_file text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_restore_point_wrapper';
COMMENT ON FUNCTION orochi.create_restore_point(text) IS 'creates a consistent restore point on all nodes';

CREATE FUNCTION orochi.drop_restore_point(name text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'drop_restore_point_wrapper';
COMMENT ON FUNCTION orochi.drop_restore_point(text) IS 'removes a restore point from orochi.restore_points on all nodes';

CREATE PROCEDURE orochi.restore_point_job(job_id int, config jsonb) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi.create_restore_point(to_char(clock_timestamp() AT TIME ZONE 'UTC', '"scheduled_"YYYYMMDD"T"HH24MISS.MS"Z"'));
    PERFORM orochi.drop_restore_point(name) FROM orochi.restore_points
        WHERE starts_with(name, 'scheduled_') AND created_at < now() - (config ->> 'keep_for')::interval;
END $$;
COMMENT ON PROCEDURE orochi.restore_point_job(int, jsonb) IS 'the job that schedule_restore_points() adds';

CREATE FUNCTION orochi.schedule_restore_points(schedule_interval interval DEFAULT '1 hour', keep_for interval DEFAULT '12 hours') RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF keep_for < interval '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'keep_for must not be negative', HINT = 'NULL keeps all restore points listed.';
    END IF;
    PERFORM orochi.delete_job(job_id) FROM orochi.jobs WHERE proc = 'orochi.restore_point_job';
    RETURN orochi.add_job('orochi.restore_point_job', schedule_interval, jsonb_build_object('keep_for', keep_for));
END $$;
COMMENT ON FUNCTION orochi.schedule_restore_points(interval, interval) IS 'adds or replaces the job that creates restore points, and returns its number';

REVOKE EXECUTE ON ROUTINE orochi.create_restore_point(text), orochi.drop_restore_point(text), orochi.restore_point_job(int, jsonb),
    orochi.schedule_restore_points(interval, interval) FROM PUBLIC;

CREATE FUNCTION orochi.settle_transactions(node int, gid text DEFAULT NULL, outcome text DEFAULT NULL)
    RETURNS TABLE (transaction text, prepared_on int[], decision text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'settle_transactions_wrapper';
REVOKE EXECUTE ON FUNCTION orochi.settle_transactions(int, text, text) FROM PUBLIC;
COMMENT ON FUNCTION orochi.settle_transactions(int, text, text) IS 'decides the in-doubt transactions of a node that is lost for good';

CREATE FUNCTION orochi.distribute_schema(schema_name regnamespace, colocate_with text DEFAULT 'default') RETURNS SETOF regclass
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'distribute_schema_wrapper';
COMMENT ON FUNCTION orochi.distribute_schema(regnamespace, text) IS 'makes all local tables of a schema single-shard tables, and returns them';
CREATE FUNCTION orochi_internal.create_shard_chunk(table_name regclass, shard int, access_method text, suffix text) RETURNS regclass
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'create_shard_chunk_wrapper';
CREATE FUNCTION orochi_internal.attach_shard_chunk(table_name regclass, shard int, chunk regclass, range_start text, range_end text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'attach_shard_chunk_wrapper';

-- Refuses a write that a foreign key cannot check while only one of its tables is distributed. Arguments: the key, its local table, that table's node.
CREATE FUNCTION orochi_internal.pending_foreign_key() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE feature_not_supported USING MESSAGE = format('cannot check foreign key "%s" for this %s', TG_ARGV[0], TG_OP),
        DETAIL = format('It links a table of the cluster with %s, which is local to node %s.', TG_ARGV[1], TG_ARGV[2]),
        HINT = 'On that node, distribute the local table too, or drop the foreign key.';
END $$;
CREATE OR REPLACE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM '^shards=(\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'h' THEN p.partattrs[0]
        ELSE (SELECT max(k.objsubid) FROM pg_catalog.pg_seclabel k WHERE k.objoid = c.oid AND k.classoid = l.classoid AND k.provider = l.provider) END;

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

CREATE FUNCTION orochi.rebalance_shards(strategy text DEFAULT 'by_size', threshold float8 DEFAULT 0, wait boolean DEFAULT true) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'rebalance_shards_wrapper';
COMMENT ON FUNCTION orochi.rebalance_shards IS 'moves shards until the nodes are balanced, and returns the number of moves';

CREATE FUNCTION orochi.drain_node(node int, wait boolean DEFAULT true) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'drain_node_wrapper';
COMMENT ON FUNCTION orochi.drain_node IS 'moves all shards off a node, keeps new ones away, and returns the number of moves';

CREATE FUNCTION orochi.undrain_node(node int) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'undrain_node_wrapper';
COMMENT ON FUNCTION orochi.undrain_node IS 'lets a drained node take shards again';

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

-- Must come last. Fills orochi_internal.node_identity on a cluster node, so that pg_upgrade can follow at once.
SELECT orochi_internal.cluster_request('"SaveRecord"');
