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
COMMENT ON FUNCTION @extschema@.add_witness(text, int) IS 'adds a witness: a Raft voter that holds no data';
COMMENT ON FUNCTION @extschema@.remove_replica(bigint) IS 'removes a standby or a witness from the cluster';
COMMENT ON FUNCTION @extschema@.update_node(int, text, int) IS 'changes the address of a node, even without a quorum';
COMMENT ON FUNCTION @extschema@.update_replica(bigint, text, int) IS 'changes the address of a standby or a witness, even without a quorum';
COMMENT ON FUNCTION @extschema@.switchover(int) IS 'promotes the in-sync standby of a node and shuts its primary down';
COMMENT ON FUNCTION @extschema@.replication_status() IS 'each primary, standby and witness, its lag, and whether failover is safe';
