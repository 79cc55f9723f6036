-- Mirrors.

CREATE TABLE orochi_internal.mirror (
    mirror_id          serial PRIMARY KEY,
    name               text NOT NULL UNIQUE,
    owner              regrole NOT NULL,
    -- The connection string, and the same without its secrets.
    connection         text NOT NULL,
    source             text NOT NULL,
    -- New tables are added if they are in `schemas` and not in `excluded_schemas`. `*` stands for all.
    schemas            text[] NOT NULL DEFAULT '{}',
    excluded_schemas   text[] NOT NULL DEFAULT '{}',
    target_schema      text,
    -- The value of orochi.default_table_type for new targets.
    table_type         text NOT NULL,
    slot               text NOT NULL,
    -- The user's publication. Without one, the mirror has its own, which is named like the slot.
    publication        text,
    -- False after a restore until the mirror has used the slot, and after the cutover has dropped it.
    owns_slot          boolean NOT NULL DEFAULT true,
    state              text NOT NULL DEFAULT 'running' CHECK (state IN ('running', 'paused', 'failed', 'cut over')),
    created_at         timestamptz NOT NULL DEFAULT now(),
    -- The state of the source that the targets show. Without a position, the worker creates the slot.
    source_system      text,
    timeline           bigint,
    applied_lsn        pg_lsn,
    -- Once the source has restarted, it must still have this commit.
    last_commit        jsonb,
    source_started     text,
    -- True after a restore, until the targets have been compared with the source.
    is_restored        boolean NOT NULL DEFAULT false,
    current_as_of      timestamptz,
    changes            bigint NOT NULL DEFAULT 0,
    -- As last measured on the source.
    source_lsn         pg_lsn,
    retained_wal_bytes bigint,
    safe_wal_bytes     bigint,
    next_start         timestamptz NOT NULL DEFAULT '-infinity',
    pid                int,
    -- The last error, and whether it may pass without a repair.
    error              jsonb,
    is_waiting         boolean NOT NULL DEFAULT false,
    -- LIKE patterns for the objects that are not compared.
    ignored_definitions text[],
    -- The JSON of definitions::Shared.
    shared_definitions text
) WITH (fillfactor = 20);
-- Hides passwords from pg_read_all_data.
ALTER TABLE orochi_internal.mirror ENABLE ROW LEVEL SECURITY;

CREATE TABLE orochi_internal.mirror_table (
    mirror_id      int REFERENCES orochi_internal.mirror ON DELETE CASCADE,
    table_id       int,
    source         jsonb NOT NULL,
    source_oid     bigint NOT NULL,
    target         regclass,
    state          text NOT NULL CHECK (state IN ('copying', 'ready', 'resyncing', 'skipped', 'dropped', 'excluded')),
    -- The source table at the mirror's position.
    fingerprint    text,
    definition     jsonb NOT NULL DEFAULT '{}',
    -- During the initial copy, the target has the rows whose first key column is at most this.
    copied_through bigint,
    rows_copied    bigint NOT NULL DEFAULT 0,
    -- Why it is skipped or suspended, or the difference that verification has found.
    problem        text,
    verified_at    timestamptz,
    PRIMARY KEY (mirror_id, table_id)
);

-- The worker answers a request with notices or with an error.
CREATE TABLE orochi_internal.mirror_request (
    request_id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    mirror_id  int NOT NULL REFERENCES orochi_internal.mirror ON DELETE CASCADE,
    kind       text NOT NULL CHECK (kind IN ('wait', 'verify', 'cutover', 'unverified_cutover', 'rehearsal')),
    expires_at timestamptz NOT NULL DEFAULT clock_timestamp() + interval '10 s',
    notices    text[],
    error      jsonb
);

CREATE FUNCTION orochi.create_mirror(name text, connection text, tables text[] DEFAULT '{*}', exclude text[] DEFAULT '{}', target_schema text DEFAULT NULL,
    publication text DEFAULT NULL, allow_unlimited_wal boolean DEFAULT false) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_mirror_wrapper';
COMMENT ON FUNCTION orochi.create_mirror IS 'keeps a live copy of tables in another PostgreSQL database';
CREATE FUNCTION orochi.alter_mirror(name text, connection text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'alter_mirror_wrapper';
COMMENT ON FUNCTION orochi.alter_mirror IS 'changes the connection string of a mirror';
CREATE FUNCTION orochi.pause_mirror(name text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'pause_mirror_wrapper';
COMMENT ON FUNCTION orochi.pause_mirror IS 'pauses a mirror, whose source then retains WAL';
CREATE FUNCTION orochi.resume_mirror(name text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'resume_mirror_wrapper';
COMMENT ON FUNCTION orochi.resume_mirror IS 'resumes a mirror at its position';
CREATE FUNCTION orochi.add_mirror_tables(name text, tables text[]) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'add_mirror_tables_wrapper';
COMMENT ON FUNCTION orochi.add_mirror_tables IS 'adds source tables to a mirror';
CREATE FUNCTION orochi.remove_mirror_tables(name text, tables text[]) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'remove_mirror_tables_wrapper';
COMMENT ON FUNCTION orochi.remove_mirror_tables IS 'stops mirroring tables, and keeps their rows';
CREATE FUNCTION orochi.resync_mirror(name text, tables text[] DEFAULT NULL) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'resync_mirror_wrapper';
COMMENT ON FUNCTION orochi.resync_mirror IS 'copies some or all tables of a mirror again';
CREATE FUNCTION orochi.ignore_mirror_definitions(name text, patterns text[]) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ignore_mirror_definitions_wrapper';
COMMENT ON FUNCTION orochi.ignore_mirror_definitions IS 'sets the definitions that may differ between a mirror and its source';
CREATE FUNCTION orochi.ignore_mirror_definition(name text, pattern text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ignore_mirror_definition_wrapper';
COMMENT ON FUNCTION orochi.ignore_mirror_definition IS 'adds to the definitions that may differ between a mirror and its source';
CREATE FUNCTION orochi.move_mirror(name text, node int) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'move_mirror_wrapper';
COMMENT ON FUNCTION orochi.move_mirror IS 'moves a mirror to another node';
CREATE FUNCTION orochi.drop_mirror(name text, force boolean DEFAULT false) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'drop_mirror_wrapper';
COMMENT ON FUNCTION orochi.drop_mirror IS 'drops a mirror with its replication slot, and keeps its tables';

CREATE FUNCTION orochi_internal.mirror_has_worker(mirror_id int) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'mirror_has_worker_wrapper';
CREATE FUNCTION orochi_internal.remote_mirror_rows(view_name text) RETURNS SETOF json
    LANGUAGE c STRICT STABLE ROWS 10 AS 'MODULE_PATHNAME', 'remote_mirror_rows_wrapper';
CREATE FUNCTION orochi_internal.submit_mirror_request(name text, kind text) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'submit_mirror_request_wrapper';
CREATE FUNCTION orochi_internal.poll_mirror_request(name text, request_id bigint, withdraws boolean) RETURNS text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'poll_mirror_request_wrapper';
CREATE FUNCTION orochi_internal.mirrors_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'mirrors_to_dump_wrapper';
CREATE FUNCTION orochi_internal.restore_mirror(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'restore_mirror_wrapper';
CREATE FUNCTION orochi_internal.take_mirror(name text, user_name text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'take_mirror_wrapper';
CREATE FUNCTION orochi_internal.receive_mirror(exported text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'receive_mirror_wrapper';

-- Waits without an open transaction, which would block the snapshots of a source on the same server.
CREATE PROCEDURE orochi_internal.await_mirror(name text, kind text, timeout interval)
    LANGUAGE plpgsql AS $$
DECLARE
    deadline timestamptz := pg_catalog.clock_timestamp() OPERATOR(pg_catalog.+) timeout;
    request bigint;
    notices text[];
    notice text;
    withdraws boolean := false;
BEGIN
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    request := orochi_internal.submit_mirror_request(name, kind);
    WHILE notices IS NULL AND NOT withdraws LOOP
        COMMIT AND CHAIN;
        BEGIN
            PERFORM pg_catalog.pg_sleep(0.05);
            withdraws := pg_catalog.clock_timestamp() OPERATOR(pg_catalog.>) deadline IS TRUE;
        EXCEPTION WHEN query_canceled THEN
            withdraws := true;
        END;
        notices := orochi_internal.poll_mirror_request(name, request, withdraws);
    END LOOP;
    COMMIT;
    IF notices IS NULL THEN
        RAISE query_canceled USING MESSAGE = pg_catalog.format('stopped waiting for mirror "%s"', name),
            DETAIL = 'The call has timed out or was canceled.', HINT = 'orochi.mirrors shows what the mirror is doing.';
    END IF;
    FOREACH notice IN ARRAY notices LOOP
        RAISE NOTICE '%', notice;
    END LOOP;
END $$;

CREATE PROCEDURE orochi.wait_for_mirror(name text, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, 'wait', timeout); END $$;
COMMENT ON PROCEDURE orochi.wait_for_mirror IS 'waits until a mirror has all that its source has committed';
CREATE PROCEDURE orochi.verify_mirror(name text, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, 'verify', timeout); END $$;
COMMENT ON PROCEDURE orochi.verify_mirror IS 'compares the tables of a mirror with their sources, and fails if they differ';
CREATE PROCEDURE orochi.rehearse_cutover(name text, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, 'rehearsal', timeout); END $$;
COMMENT ON PROCEDURE orochi.rehearse_cutover IS 'lists all that the cutover of a mirror would refuse, and changes nothing';
CREATE PROCEDURE orochi.cutover_mirror(name text, verify boolean DEFAULT true, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, CASE WHEN NOT verify THEN 'unverified_cutover' ELSE 'cutover' END, timeout); END $$;
COMMENT ON PROCEDURE orochi.cutover_mirror IS 'applies the last changes of a mirror, copies sequences, and makes its tables writable';

CREATE VIEW orochi_internal.local_mirror_tables AS
    SELECT m.name AS mirror, format('%I.%I', t.source ->> 'schema', t.source ->> 'name') AS source_table,
        (SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_catalog.pg_class WHERE oid = t.target) AS target,
        CASE WHEN t.state = 'ready' AND t.problem IS NOT NULL THEN 'differs'
            WHEN t.state = 'copying' AND t.problem IS NOT NULL THEN lower(split_part(t.problem, ':', 1)) ELSE t.state END AS status,
        t.rows_copied + coalesce((SELECT tuples_processed FROM pg_catalog.pg_stat_progress_copy WHERE pid = m.pid AND relid = t.target AND t.state <> 'ready'), 0) AS rows_copied,
        (t.definition ->> 'estimated_rows')::bigint AS rows_estimated, t.verified_at, CASE WHEN pg_has_role(m.owner, 'USAGE') THEN t.problem END AS detail
    FROM orochi_internal.mirror m JOIN orochi_internal.mirror_table t USING (mirror_id) WHERE m.state <> 'cut over';

CREATE VIEW orochi_internal.local_mirrors AS
    SELECT m.name,
        CASE WHEN m.state <> 'running' THEN m.state WHEN m.error IS NOT NULL THEN CASE WHEN m.is_waiting THEN 'waiting' ELSE 'failing' END
            WHEN w.pid IS NULL AND NOT pg_is_in_recovery() THEN 'starting' WHEN t.ready < t.tables THEN 'copying' ELSE 'streaming' END AS status,
        CASE WHEN m.state <> 'cut over' THEN clock_timestamp() - coalesce(m.current_as_of, m.created_at) END AS lag,
        CASE WHEN m.state <> 'cut over' THEN (greatest(m.source_lsn, m.applied_lsn) - m.applied_lsn)::bigint END AS lag_bytes,
        t.tables, t.ready AS tables_ready, t.rows_copied, t.rows_estimated, m.changes, m.retained_wal_bytes, m.safe_wal_bytes,
        (SELECT nullif(query, '') FROM pg_catalog.pg_stat_activity WHERE pid = w.pid AND state = 'active') AS activity,
        CASE WHEN w.is_owner THEN (m.error ->> 'message') || coalesce('. ' || (m.error ->> 'detail'), '') END AS error,
        CASE WHEN w.is_owner THEN m.error ->> 'hint' END AS hint, CASE WHEN w.is_owner THEN m.source END AS source,
        m.slot, m.applied_lsn, pg_get_userbyid(m.owner) AS owner, w.pid, orochi_internal.host_node() AS node
    FROM orochi_internal.mirror m,
        LATERAL (SELECT CASE WHEN orochi_internal.mirror_has_worker(m.mirror_id) THEN m.pid END AS pid, pg_has_role(m.owner, 'USAGE') AS is_owner) w,
        LATERAL (SELECT count(*) AS tables, count(*) FILTER (WHERE status IN ('ready', 'differs')) AS ready, sum(rows_copied)::bigint AS rows_copied,
                sum(rows_estimated)::bigint AS rows_estimated
            FROM orochi_internal.local_mirror_tables WHERE mirror = m.name AND status NOT IN ('skipped', 'dropped', 'excluded')) t;

CREATE VIEW orochi.mirrors AS TABLE orochi_internal.local_mirrors
    UNION ALL SELECT r.* FROM orochi_internal.remote_mirror_rows('mirrors') remote, json_populate_record(NULL::orochi_internal.local_mirrors, remote) r;
COMMENT ON VIEW orochi.mirrors IS 'mirrors with their status and lag';
CREATE VIEW orochi.mirror_tables AS TABLE orochi_internal.local_mirror_tables
    UNION ALL SELECT r.* FROM orochi_internal.remote_mirror_rows('mirror_tables') remote, json_populate_record(NULL::orochi_internal.local_mirror_tables, remote) r;
COMMENT ON VIEW orochi.mirror_tables IS 'the tables of mirrors, with the progress of their copies';
GRANT SELECT ON orochi.mirrors, orochi.mirror_tables, orochi_internal.local_mirrors, orochi_internal.local_mirror_tables TO PUBLIC;

CREATE FUNCTION orochi.mirror_status(name text) RETURNS SETOF orochi.mirrors
    LANGUAGE sql
BEGIN ATOMIC
    SELECT * FROM orochi.mirrors m WHERE m.name = mirror_status.name;
END;
COMMENT ON FUNCTION orochi.mirror_status IS 'the status and lag of a mirror';

CREATE FUNCTION orochi_internal.export_mirror(id int) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_jsonb(m) - '{mirror_id,pid,next_start,source_lsn,retained_wal_bytes,safe_wal_bytes}'::text[] || jsonb_build_object('tables', ARRAY(
        SELECT to_jsonb(t) - 'mirror_id' || jsonb_build_object('target', (SELECT oid::regclass FROM pg_class WHERE oid = t.target))
        FROM orochi_internal.mirror_table t WHERE t.mirror_id = id ORDER BY table_id))
    FROM orochi_internal.mirror m WHERE m.mirror_id = id $$;

-- Returns the name. A table whose target does not exist here is excluded.
CREATE FUNCTION orochi_internal.import_mirror(exported jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    fresh jsonb := jsonb_build_object('mirror_id', nextval('orochi_internal.mirror_mirror_id_seq'), 'next_start', '-infinity');
BEGIN
    INSERT INTO orochi_internal.mirror SELECT * FROM jsonb_populate_record(NULL::orochi_internal.mirror, exported || fresh);
    INSERT INTO orochi_internal.mirror_table SELECT r.* FROM jsonb_array_elements(exported -> 'tables') t, jsonb_populate_record(NULL::orochi_internal.mirror_table, t || fresh
        || CASE WHEN to_regclass(t ->> 'target') IS NULL AND t ->> 'state' <> 'skipped' THEN jsonb '{"target": null, "state": "excluded"}' ELSE '{}' END) r;
    RETURN exported ->> 'name';
END $$;

REVOKE EXECUTE ON FUNCTION orochi.create_mirror, orochi_internal.take_mirror, orochi_internal.receive_mirror, orochi_internal.export_mirror,
    orochi_internal.import_mirror FROM PUBLIC;

-- Always empty: pg_dump reads the function's rows instead, and restoring a row creates a mirror.
CREATE TABLE orochi_internal.dumped_mirror (mirror text PRIMARY KEY);
GRANT SELECT, INSERT ON orochi_internal.dumped_mirror TO PUBLIC;
SELECT pg_catalog.pg_extension_config_dump('orochi_internal.dumped_mirror', 'WHERE false UNION ALL SELECT orochi_internal.mirrors_to_dump()');
CREATE FUNCTION orochi_internal.restore_dumped_mirror() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.restore_mirror(NEW.mirror);
    RETURN NULL;
END $$;
CREATE TRIGGER restore BEFORE INSERT ON orochi_internal.dumped_mirror FOR EACH ROW EXECUTE FUNCTION orochi_internal.restore_dumped_mirror();
ALTER TABLE orochi_internal.dumped_mirror ENABLE ALWAYS TRIGGER restore;
