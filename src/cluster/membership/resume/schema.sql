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
COMMENT ON FUNCTION @extschema@.resume_node(text, int) IS 'rejoins this restored, copied, promoted or upgraded server to the cluster as its original node';
