-- This node's finished audit events. pg_dump omits them, because restoring them would be a way to forge them.
CREATE TABLE orochi_internal.audit_event (
    -- JSON in ASCII. The other columns repeat its members.
    event text NOT NULL,
    event_id text COLLATE "C" PRIMARY KEY,
    started_at bigint NOT NULL,
    user_name text COLLATE "C" NOT NULL
) USING heap;
-- Without a policy, this also keeps out pg_read_all_data and pg_write_all_data.
ALTER TABLE orochi_internal.audit_event ENABLE ROW LEVEL SECURITY;

CREATE FUNCTION orochi_internal.audit_events(all_servers boolean) RETURNS SETOF text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'audit_events_wrapper';

CREATE VIEW orochi.audit_log AS
    SELECT e.event_id, timestamptz 'epoch' + e.started_at * interval '1 microsecond' AS started_at,
        timestamptz 'epoch' + e.finished_at * interval '1 microsecond' AS finished_at,
        e.node, e.action, e.object, e.result, e.user_name, e.role_name, e.backend_type, e.application_name, e.details, e.sqlstate, e.error
    FROM orochi_internal.audit_events(true) j (event), jsonb_to_record(j.event::jsonb) e (event_id text, started_at bigint, finished_at bigint, node int,
        action text, object text, result text, user_name text, role_name text, backend_type text, application_name text, details jsonb, sqlstate text, error text);
COMMENT ON VIEW orochi.audit_log IS 'administrative operations on all nodes: who did what, when, and with what result';
GRANT SELECT ON orochi.audit_log TO PUBLIC;
