CREATE FUNCTION @extschema@.switchover(node int, target bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'switchover_to_wrapper';
CREATE FUNCTION @extschema@.pause_failover() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'pause_failover_wrapper';
CREATE FUNCTION @extschema@.resume_failover() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'resume_failover_wrapper';
CREATE FUNCTION @extschema@.failover_paused() RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'failover_paused_wrapper';
CREATE FUNCTION @extschema@.restart_server() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'restart_server_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.switchover(int, bigint), @extschema@.pause_failover(), @extschema@.resume_failover(),
    @extschema@.restart_server() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.switchover(int, bigint) IS 'promotes a given standby of a node and shuts its primary down';
COMMENT ON FUNCTION @extschema@.pause_failover() IS 'suspends automatic failover and failback in the whole cluster';
COMMENT ON FUNCTION @extschema@.resume_failover() IS 'resumes automatic failover and failback';
COMMENT ON FUNCTION @extschema@.failover_paused() IS 'whether automatic failover is paused';
COMMENT ON FUNCTION @extschema@.restart_server() IS 'shuts this server down, for its supervisor to restart it';
