CREATE FUNCTION @extschema@.set_cluster_setting(name text, value text) RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'set_cluster_setting_wrapper';
CREATE FUNCTION @extschema@.reset_cluster_setting(name text) RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'reset_cluster_setting_wrapper';
CREATE FUNCTION @extschema@.cluster_settings(setting_name text DEFAULT NULL)
    RETURNS TABLE (node int, member bigint, role text, name text, setting text, configured text, pending_restart boolean, managed boolean)
    LANGUAGE c AS 'MODULE_PATHNAME', 'cluster_settings_wrapper';
CREATE FUNCTION @extschema@.pending_restarts()
    RETURNS TABLE (step int, node int, member bigint, role text, host text, port int, settings text[])
    LANGUAGE c AS 'MODULE_PATHNAME', 'pending_restarts_wrapper';
CREATE FUNCTION orochi_internal.cluster_setting_request(request text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'cluster_setting_request_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.set_cluster_setting(text, text), @extschema@.reset_cluster_setting(text), @extschema@.cluster_settings(text),
    @extschema@.pending_restarts(), orochi_internal.cluster_setting_request(text) FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.set_cluster_setting(text, text) IS 'changes a setting on every server; true if a restart is needed';
COMMENT ON FUNCTION @extschema@.reset_cluster_setting(text) IS 'removes a setting from postgresql.auto.conf on every server; true if a restart is needed';
COMMENT ON FUNCTION @extschema@.cluster_settings(text) IS 'the values of cluster-wide and pending settings, or of one setting, on every server';
COMMENT ON FUNCTION @extschema@.pending_restarts() IS 'the servers whose settings need a restart, in the order in which to restart them';
