CREATE FUNCTION @extschema@.cluster_version() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'cluster_version_wrapper';
CREATE FUNCTION @extschema@.finalize_upgrade() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'finalize_upgrade_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.finalize_upgrade() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.cluster_version() IS 'protocol version that all servers of the cluster use';
COMMENT ON FUNCTION @extschema@.finalize_upgrade() IS 'raises the cluster version once all servers are upgraded; prevents downgrades';
