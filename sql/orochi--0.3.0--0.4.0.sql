-- Run by ALTER EXTENSION orochi UPDATE. The resulting catalog equals that of CREATE EXTENSION.

\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

-- Updating the schema's row invalidates the cached plans of all sessions, whose calls are not redirected yet.
REVOKE CREATE ON SCHEMA orochi_internal FROM PUBLIC;
CREATE FUNCTION orochi_internal.redirected_setval(builtin cstring, counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_setval_wrapper';
CREATE FUNCTION orochi_internal.local_setval(counter regclass, number bigint, is_called boolean) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'local_setval_wrapper';
CREATE FUNCTION orochi_internal.redirected_sequence(builtin cstring, counter regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_sequence_wrapper';
CREATE FUNCTION orochi_internal.redirected_sequence(builtin cstring) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_lastval_wrapper';
CREATE FUNCTION orochi_internal.redirected_sequence_data(builtin cstring, counter regclass, OUT last_value bigint, OUT is_called boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_sequence_data_wrapper';
CREATE FUNCTION orochi_internal.next_identity(counter internal) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'next_identity_wrapper';
CREATE FUNCTION orochi_internal.scan_sequence(counter internal, OUT last_value bigint, OUT log_cnt bigint, OUT is_called boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'scan_sequence_wrapper';
CREATE FUNCTION orochi_internal.sequence_request(request text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'sequence_request_wrapper';
CREATE FUNCTION orochi_internal.adopt_sequence(counter regclass, takes_ddl_lock boolean, is_lost boolean) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'adopt_sequence_wrapper';
-- Replacements for the large object functions on a cluster.
CREATE FUNCTION orochi_internal.lo_close(integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_creat(integer) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_create(oid) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_export(oid, text) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_from_bytea(oid, bytea) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_get(oid) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_get(oid, bigint, integer) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_import(text) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_import(text, oid) RETURNS oid LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_lseek(integer, integer, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_lseek64(integer, bigint, integer) RETURNS bigint LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_open(oid, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_put(oid, bigint, bytea) RETURNS void LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_tell(integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_tell64(integer) RETURNS bigint LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_truncate(integer, integer) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_truncate64(integer, bigint) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lo_unlink(oid) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.loread(integer, integer) RETURNS bytea LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.lowrite(integer, bytea) RETURNS integer LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_large_object_wrapper';
CREATE FUNCTION orochi_internal.has_large_object(object oid, is_reading boolean, is_creating boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'has_large_object_wrapper';

-- pg_largeobject_metadata of all nodes.
CREATE FUNCTION orochi_internal.large_objects_to_dump() RETURNS TABLE (object oid, owner oid, privileges aclitem[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    previous oid;
BEGIN
    FOR object, owner, privileges IN SELECT m.oid, m.lomowner, m.lomacl FROM pg_largeobject_metadata m
        UNION ALL SELECT result[1]::oid, result[2]::regrole::oid, result[3]::aclitem[]
            FROM orochi.run_on_nodes('SELECT oid, lomowner::regrole, lomacl FROM pg_largeobject_metadata') ORDER BY 1
    LOOP
        IF object = previous THEN
            RAISE duplicate_object USING MESSAGE = format('cannot dump large object %s, because several nodes have one with this OID', object),
                HINT = 'Copy one of them to a new OID, or dump one node''s with orochi.large_object_scope = node and orochi.ignore_local_objects = on.';
        END IF;
        previous := object;
        RETURN NEXT;
    END LOOP;
END $$;

-- pg_description, with the comments on the large objects of other nodes.
CREATE FUNCTION orochi_internal.comments_to_dump() RETURNS TABLE (objoid oid, classoid oid, objsubid int, description text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT d.* FROM pg_description d UNION ALL SELECT result[1]::oid, result[2]::oid, 0, result[3]
        FROM orochi.run_on_nodes('SELECT objoid, classoid, description FROM pg_description WHERE classoid = ''pg_largeobject''::regclass');
END $$;

-- Moves up to 100 of this node's large objects to another node, or as many as take a second. False if none is left.
CREATE FUNCTION orochi_internal.move_large_objects(node int) RETURNS boolean
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET orochi.large_object_scope = node SET lock_timeout = '100ms' AS $$
DECLARE
    target int[] := ARRAY[node];
    page_size bigint := current_setting('block_size')::int / 4;
    deadline timestamptz := clock_timestamp() + interval '1 minute';
    object record;
    item record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_largeobject_metadata) THEN
        RETURN false;
    END IF;
    -- Clients lock the nodes in any order, so this gives way before they detect a deadlock.
    LOOP
        BEGIN
            LOCK pg_largeobject IN EXCLUSIVE MODE;
            PERFORM orochi.run_on_nodes('LOCK pg_largeobject IN EXCLUSIVE MODE', target);
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() > deadline THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.1);
        END;
    END LOOP;
    deadline := clock_timestamp() + interval '1 second';
    FOR object IN SELECT oid, lomowner FROM pg_largeobject_metadata m
        WHERE NOT EXISTS (SELECT FROM pg_seclabel WHERE classoid = 'pg_largeobject'::regclass AND objoid = m.oid) LIMIT 100
    LOOP
        PERFORM orochi.run_on_nodes(statement, target) FROM unnest(ARRAY[format('SELECT lo_create(%s)', object.oid),
            format('ALTER LARGE OBJECT %s OWNER TO %s', object.oid, object.lomowner::regrole),
            format('COMMENT ON LARGE OBJECT %s IS %L', object.oid, obj_description(object.oid, 'pg_largeobject'))]) statement;
        FOR item IN SELECT min(pageno) * page_size AS start, (max(pageno) - min(pageno) + 1) * page_size AS size
            FROM pg_largeobject WHERE loid = object.oid GROUP BY pageno / 256
        LOOP
            PERFORM orochi.run_on_nodes(format('SELECT lo_put(%s, %s, %L)', object.oid, item.start, lo_get(object.oid, item.start, item.size::int)), target);
        END LOOP;
        -- lo_truncate can leave an empty last page.
        PERFORM orochi.run_on_nodes(format('SELECT lo_truncate64(lo_open(%s, x''20000''::int), %s)',
            object.oid, lo_lseek64(lo_open(object.oid, x'20000'::int), 0, 2)), target);
        PERFORM orochi_internal.copy_large_object_privileges(object.oid, target), lo_unlink(object.oid);
        EXIT WHEN clock_timestamp() > deadline;
    END LOOP;
    RETURN FOUND;
END $$;

-- Grants each privilege as its grantor.
CREATE FUNCTION orochi_internal.copy_large_object_privileges(object oid, target int[]) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    query text := format('SELECT coalesce(lomacl, acldefault(''L'', lomowner)) FROM pg_largeobject_metadata WHERE oid = %s', object);
    wanted aclitem[] := coalesce(lomacl, acldefault('L', lomowner)) FROM pg_largeobject_metadata WHERE oid = object;
    actual aclitem[] := result[1] FROM orochi.run_on_nodes(query, target);
    own_role text := current_setting('role');
    item record;
BEGIN
    IF actual = wanted THEN
        RETURN;
    END IF;
    PERFORM orochi.run_on_nodes(format('REVOKE ALL ON LARGE OBJECT %s FROM %s', object, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), target)
        FROM aclexplode(actual);
    FOR item IN SELECT e.* FROM unnest(wanted) entry, aclexplode(ARRAY[entry]) e LOOP
        PERFORM set_config('role', pg_get_userbyid(item.grantor), true);
        PERFORM orochi.run_on_nodes(format('GRANT %s ON LARGE OBJECT %s TO %s %s', item.privilege_type, object,
            coalesce(nullif(item.grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN item.is_grantable THEN 'WITH GRANT OPTION' END), target);
    END LOOP;
    PERFORM set_config('role', own_role, true);
    actual := result[1] FROM orochi.run_on_nodes(query, target);
    IF NOT (actual @> wanted AND wanted @> actual) THEN
        RAISE invalid_grant_operation USING MESSAGE = format('could not copy the privileges of large object %s', object);
    END IF;
END $$;
REVOKE ALL ON FUNCTION orochi_internal.move_large_objects, orochi_internal.copy_large_object_privileges FROM PUBLIC;
CREATE FUNCTION orochi_internal.redirected_notify(builtin cstring, channel text, payload text) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', 'redirected_notify_wrapper';
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'advisory_void_wrapper';
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring, key bigint) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'advisory_void_single_wrapper';
CREATE FUNCTION orochi_internal.redirected_advisory_void(builtin cstring, key1 int, key2 int) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'advisory_void_pair_wrapper';
CREATE FUNCTION orochi_internal.redirected_advisory_bool(builtin cstring, key bigint) RETURNS boolean
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'advisory_bool_single_wrapper';
CREATE FUNCTION orochi_internal.redirected_advisory_bool(builtin cstring, key1 int, key2 int) RETURNS boolean
    PARALLEL RESTRICTED LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'advisory_bool_pair_wrapper';
-- Committed notifications that another node has not confirmed yet. A row has those of one transaction, as JSON.
CREATE TABLE orochi_internal.notification_outbox (
    node          int,
    id            bigint,
    created_at    timestamptz NOT NULL,
    notifications text NOT NULL,
    PRIMARY KEY (node, id)
);
-- The outbox rows of other nodes that were delivered here, and that may be sent again.
CREATE TABLE orochi_internal.notification_receipt (
    node int,
    id   bigint,
    PRIMARY KEY (node, id)
);
CREATE FUNCTION orochi_internal.receive_notifications(sender int, oldest bigint, batch text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'receive_notifications_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.receive_notifications(int, bigint, text) FROM PUBLIC;

CREATE FUNCTION @extschema@.cluster_version() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'cluster_version_wrapper';
CREATE FUNCTION @extschema@.finalize_upgrade() RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'finalize_upgrade_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.finalize_upgrade() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.cluster_version() IS 'protocol version that all servers of the cluster use';
COMMENT ON FUNCTION @extschema@.finalize_upgrade() IS 'raises the cluster version once all servers are upgraded; prevents downgrades';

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
CREATE FUNCTION @extschema@.forget_cluster() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'forget_cluster_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.forget_cluster() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.forget_cluster() IS 'makes a removed node a standalone server';

CREATE OR REPLACE FUNCTION orochi_internal.leaves(relation regclass) RETURNS SETOF oid
    LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    WITH RECURSIVE part AS (
        SELECT c.oid, c.relkind FROM pg_catalog.pg_class c WHERE c.oid = (SELECT orochi_internal.aggregate_storage(relation))
        UNION ALL
        SELECT c.oid, c.relkind FROM part p JOIN pg_catalog.pg_inherits i ON i.inhparent = p.oid JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid
            WHERE p.relkind = 'p' AND NOT i.inhdetachpending)
    SELECT p.oid FROM part p WHERE p.relkind <> 'p';
END;

CREATE FUNCTION orochi_internal.chunk_storage(relation regclass, all_nodes boolean) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'chunk_storage_wrapper';

CREATE FUNCTION orochi.compression_stats(relation regclass)
    RETURNS TABLE (node int, shard int, chunk regclass, chunk_schema name, chunk_name name, access_method name, tier text,
        uncompressed_bytes bigint, stored_bytes bigint, object_bytes bigint, index_bytes bigint, ratio float8)
    LANGUAGE sql STRICT ROWS 100
BEGIN ATOMIC
    SELECT s.*, s.uncompressed_bytes::float8 / nullif(s.stored_bytes, 0)
    FROM json_to_recordset(convert_from(orochi_internal.chunk_storage(orochi_internal.aggregate_storage(relation), true), 'UTF8')::json)
        s (node int, shard int, chunk regclass, chunk_schema name, chunk_name name, access_method name, tier text,
            uncompressed_bytes bigint, stored_bytes bigint, object_bytes bigint, index_bytes bigint)
    ORDER BY s.shard, s.chunk_name;
END;
COMMENT ON FUNCTION orochi.compression_stats(regclass) IS 'uncompressed and stored size of each chunk or shard of a table, on all nodes';

CREATE FUNCTION orochi.compression_ratio(relation regclass) RETURNS float8
    LANGUAGE sql STRICT
    RETURN (SELECT sum(s.uncompressed_bytes)::float8 / nullif(sum(s.stored_bytes), 0)::float8 FROM orochi.compression_stats(relation) s);
COMMENT ON FUNCTION orochi.compression_ratio(regclass) IS 'uncompressed size of a table divided by its stored size';

CREATE FUNCTION orochi_internal.summary_combine(internal, internal) RETURNS internal
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_combine';
CREATE FUNCTION orochi_internal.summary_serialize(internal) RETURNS bytea
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_serialize';
CREATE FUNCTION orochi_internal.summary_deserialize(bytea, internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_deserialize';
REVOKE EXECUTE ON FUNCTION orochi_internal.summary_combine, orochi_internal.summary_serialize, orochi_internal.summary_deserialize FROM PUBLIC;

DO $$
DECLARE
    d record;
BEGIN
    FOR d IN SELECT * FROM (VALUES
        ('timeweightsummary', 'mergeable summary for time-weighted averages and integrals'),
        ('countersummary', 'mergeable summary of a counter with resets'),
        ('statssummary1d', 'mergeable moments of one variable'),
        ('statssummary2d', 'mergeable moments and linear regression of two variables'),
        ('candlestick', 'mergeable open, high, low and close prices, with volume'),
        ('timevector', 'list of times and values')) v (name, comment)
    LOOP
        EXECUTE format($sql$
            CREATE TYPE orochi.%1$s;
            CREATE FUNCTION orochi_internal.%1$s_in(cstring) RETURNS orochi.%1$s %3$s, 'orochi_summary_in';
            CREATE FUNCTION orochi_internal.%1$s_out(orochi.%1$s) RETURNS cstring %3$s, 'orochi_summary_out';
            CREATE FUNCTION orochi_internal.%1$s_recv(internal) RETURNS orochi.%1$s %3$s, 'orochi_summary_recv';
            CREATE FUNCTION orochi_internal.%1$s_send(orochi.%1$s) RETURNS bytea LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'byteasend';
            CREATE TYPE orochi.%1$s (INPUT = orochi_internal.%1$s_in, OUTPUT = orochi_internal.%1$s_out,
                RECEIVE = orochi_internal.%1$s_recv, SEND = orochi_internal.%1$s_send, STORAGE = extended);
            COMMENT ON TYPE orochi.%1$s IS %2$L;
            CREATE FUNCTION orochi_internal.%1$s_result(internal) RETURNS orochi.%1$s %3$s, 'orochi_summary_result';
            REVOKE EXECUTE ON FUNCTION orochi_internal.%1$s_recv, orochi_internal.%1$s_result FROM PUBLIC
        $sql$, d.name, d.comment, $sql$LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME'$sql$);
    END LOOP;

    FOR d IN SELECT * FROM (VALUES
        ('time_weight', 'method text, ts timestamptz, value float8', 'time_weight_add', 'timeweightsummary', 'summary for time-weighted averages'),
        ('counter_agg', 'ts timestamptz, value float8', 'counter_add', 'countersummary', 'summary of a counter'),
        ('counter_agg', 'ts timestamptz, value float8, bounds tstzrange', 'counter_add', 'countersummary', 'summary of a counter, with bounds for extrapolation'),
        ('stats_agg', 'value float8', 'moments_add', 'statssummary1d', 'statistical summary of one variable'),
        ('stats_agg', 'y float8, x float8', 'regression_add', 'statssummary2d', 'statistical summary of two variables'),
        ('candlestick_agg', 'ts timestamptz, price float8, volume float8', 'candlestick_add', 'candlestick', 'candlestick of trades'),
        ('timevector', 'ts timestamptz, value float8', 'timevector_add', 'timevector', 'points in input order'),
        ('lttb', 'ts timestamptz, value float8, resolution int', 'lttb_add', 'timevector', 'points downsampled with Largest Triangle Three Buckets'),
        ('rollup', 'summary orochi.timeweightsummary', 'summary_union', 'timeweightsummary', 'merges summaries that do not overlap in time'),
        ('rollup', 'summary orochi.countersummary', 'summary_union', 'countersummary', 'merges summaries that do not overlap in time'),
        ('rollup', 'summary orochi.statssummary1d', 'summary_union', 'statssummary1d', 'merges summaries'),
        ('rollup', 'summary orochi.statssummary2d', 'summary_union', 'statssummary2d', 'merges summaries'),
        ('rolling', 'summary orochi.statssummary1d', 'summary_union', 'statssummary1d', 'merges the summaries of a window frame'),
        ('rolling', 'summary orochi.statssummary2d', 'summary_union', 'statssummary2d', 'merges the summaries of a window frame'),
        ('rollup', 'summary orochi.candlestick', 'summary_union', 'candlestick', 'merges candlesticks'),
        ('rollup', 'series orochi.timevector', 'timevector_union', 'timevector', 'concatenates timevectors')) v (name, arguments, transition, result, comment)
    LOOP
        EXECUTE format($sql$
            CREATE OR REPLACE FUNCTION orochi_internal.%3$s(state internal, %2$s) RETURNS internal
                LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_%3$s';
            REVOKE EXECUTE ON FUNCTION orochi_internal.%3$s(internal, %2$s) FROM PUBLIC;
            CREATE AGGREGATE orochi.%1$s(%2$s) (SFUNC = orochi_internal.%3$s, STYPE = internal, SSPACE = %6$s, FINALFUNC = orochi_internal.%4$s_result,
                COMBINEFUNC = orochi_internal.summary_combine, SERIALFUNC = orochi_internal.summary_serialize,
                DESERIALFUNC = orochi_internal.summary_deserialize, PARALLEL = SAFE);
            COMMENT ON AGGREGATE orochi.%1$s(%2$s) IS %5$L
        $sql$, d.name, d.arguments, d.transition, d.result, d.comment,
            CASE WHEN d.result IN ('timeweightsummary', 'countersummary', 'timevector') THEN 16384 ELSE 512 END);
    END LOOP;
END $$;

CREATE FUNCTION orochi_internal.summary_value(summary bytea, accessor text, option text) RETURNS float8
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_value';
CREATE FUNCTION orochi_internal.summary_time(summary bytea, accessor text) RETURNS timestamptz
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_time';
CREATE FUNCTION orochi_internal.summary_interpolate(summary bytea, accessor text, unit text, start timestamptz, finish timestamptz, prev bytea, next bytea)
    RETURNS float8 LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_summary_interpolate';

-- The wrappers are not STRICT, which would prevent inlining.
DO $$
DECLARE
    d record;
    signature text;
BEGIN
    FOR d IN SELECT *, coalesce(', ' || option || ' text', '') AS parameter, coalesce(' = ' || quote_literal(preset), '') AS default_clause FROM (VALUES
        ('timeweightsummary', 'average', NULL, NULL, 'time-weighted average'),
        ('timeweightsummary', 'integral', 'unit', 'second', 'area under the curve'),
        ('timeweightsummary countersummary', 'first_val first_time', NULL, NULL, 'earliest point'),
        ('timeweightsummary countersummary', 'last_val last_time', NULL, NULL, 'latest point'),
        ('countersummary', 'delta', NULL, NULL, 'increase, adjusted for resets'),
        ('countersummary', 'rate', NULL, NULL, 'increase per second'),
        ('countersummary', 'time_delta', NULL, NULL, 'seconds from the first to the last point'),
        ('countersummary', 'idelta_left irate_left', NULL, NULL, 'change between the first two points'),
        ('countersummary', 'idelta_right irate_right', NULL, NULL, 'change between the last two points'),
        ('countersummary', 'extrapolated_delta extrapolated_rate', 'method', 'prometheus', 'change extrapolated to the bounds'),
        ('countersummary', 'num_elements', NULL, NULL, 'number of distinct times'),
        ('countersummary', 'num_changes', NULL, NULL, 'number of changes, including resets'),
        ('countersummary', 'num_resets', NULL, NULL, 'number of resets'),
        ('countersummary', 'counter_zero_time', NULL, NULL, 'time at which the least-squares line is zero'),
        ('countersummary statssummary2d', 'slope intercept', NULL, NULL, 'coefficient of the least-squares line'),
        ('countersummary statssummary2d', 'corr', NULL, NULL, 'correlation coefficient'),
        ('statssummary1d statssummary2d', 'num_vals', NULL, NULL, 'number of rows'),
        ('statssummary1d', 'average sum', NULL, NULL, '%s of the values'),
        ('statssummary1d', 'stddev variance skewness kurtosis', 'method', 'sample', 'sample or population %s'),
        ('statssummary2d', 'average_x average_y sum_x sum_y', NULL, NULL, '%s of %s'),
        ('statssummary2d', 'stddev_x stddev_y variance_x variance_y skewness_x skewness_y kurtosis_x kurtosis_y', 'method', 'sample', 'sample or population %s of %s'),
        ('statssummary2d', 'covariance', 'method', 'sample', 'sample or population covariance'),
        ('statssummary2d', 'x_intercept', NULL, NULL, 'x at which the least-squares line is zero'),
        ('statssummary2d', 'determination_coeff', NULL, NULL, 'coefficient of determination'),
        ('candlestick', 'open high low close', NULL, NULL, '%s price'),
        ('candlestick', 'open_time high_time low_time close_time', NULL, NULL, 'time of the %s price'),
        ('candlestick', 'volume', NULL, NULL, 'total volume'),
        ('candlestick', 'vwap', NULL, NULL, 'volume-weighted average price')) v (types, names, option, preset, comment),
        string_to_table(types, ' ') type, string_to_table(names, ' ') name
    LOOP
        signature := format('orochi.%s(summary orochi.%s%s', d.name, d.type, d.parameter);
        EXECUTE format('CREATE FUNCTION %s%s) RETURNS %s LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN ' || CASE WHEN d.name ~ '_time$'
                THEN 'orochi_internal.summary_time(orochi_internal.%s_send(summary), %L)'
                ELSE 'orochi_internal.summary_value(orochi_internal.%s_send(summary), %L, %s)' END,
            signature, d.default_clause, CASE WHEN d.name ~ '_time$' THEN 'timestamptz' WHEN d.name ~ '^num_' THEN 'bigint' ELSE 'float8' END,
            d.type, d.name, coalesce(d.option, quote_literal('')));
        EXECUTE format('COMMENT ON FUNCTION %s) IS %L', signature, format(d.comment, VARIADIC string_to_array(d.name, '_')));

        -- STABLE, because adding an interval depends on the time zone.
        CONTINUE WHEN d.type = 'statssummary1d' OR d.name NOT IN ('average', 'integral', 'delta', 'rate');
        EXECUTE format($sql$
            CREATE FUNCTION orochi.interpolated_%1$s(summary orochi.%2$s, start timestamptz, "interval" interval,
                    prev orochi.%2$s = NULL, next orochi.%2$s = NULL%3$s) RETURNS float8 LANGUAGE sql STABLE PARALLEL SAFE
                RETURN orochi_internal.summary_interpolate(orochi_internal.%2$s_send(summary), %1$L, %4$s, start, start + "interval",
                    orochi_internal.%2$s_send(prev), orochi_internal.%2$s_send(next));
            COMMENT ON FUNCTION orochi.interpolated_%1$s IS '%1$s over a whole bucket, interpolated from its neighbors'
        $sql$, d.name, d.type, d.parameter || d.default_clause, coalesce(d.option, quote_literal('')));
    END LOOP;
END $$;

CREATE FUNCTION orochi.with_bounds(summary orochi.countersummary, bounds tstzrange) RETURNS orochi.countersummary
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_with_bounds';
COMMENT ON FUNCTION orochi.with_bounds IS 'sets the bounds for extrapolation';
CREATE FUNCTION orochi.candlestick(ts timestamptz, open float8, high float8, low float8, close float8, volume float8) RETURNS orochi.candlestick
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'orochi_candlestick';
COMMENT ON FUNCTION orochi.candlestick IS 'candlestick of prices that are already aggregated';
CREATE FUNCTION orochi.unnest(series orochi.timevector) RETURNS TABLE ("time" timestamptz, value float8)
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'timevector_unnest_wrapper';
COMMENT ON FUNCTION orochi.unnest IS 'points of a timevector';

-- Earlier versions left chunks and shards behind in ALTER TABLE ... SET SCHEMA.
CREATE FUNCTION orochi_internal.gather_stray_parts() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'gather_stray_parts_wrapper';
SELECT orochi_internal.gather_stray_parts();
DROP FUNCTION orochi_internal.gather_stray_parts();

-- A session that has restored jobs of this role, and is still connected. It holds an advisory lock of a class that SQL cannot take.
CREATE FUNCTION orochi_internal.restoring_session(owner oid) RETURNS int
    LANGUAGE sql COST 10000
    RETURN (SELECT min(l.pid) FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database
        WHERE l.locktype = 'advisory' AND l.objsubid = 90 AND l.objid = owner AND d.datname = pg_catalog.current_database());
REVOKE EXECUTE ON FUNCTION orochi_internal.restoring_session(oid) FROM PUBLIC;

ALTER TABLE orochi_internal.object_group
    ADD COLUMN location jsonb NOT NULL DEFAULT pg_catalog.jsonb_build_object('orochi.s3_endpoint', pg_catalog.current_setting('orochi.s3_endpoint', true),
        'orochi.s3_bucket', pg_catalog.current_setting('orochi.s3_bucket', true), 'orochi.s3_prefix', pg_catalog.current_setting('orochi.s3_prefix', true));

CREATE OR REPLACE FUNCTION orochi_internal.next_job() RETURNS SETOF orochi_internal.job
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    busy regrole[] := ARRAY(SELECT orochi_internal.job_owner(j) FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id)
        WHERE r.status IN ('starting', 'running'));
    free int := current_setting('orochi.max_running_jobs')::int - cardinality(busy);
BEGIN
    RETURN QUERY SELECT j.* FROM orochi_internal.job j
        CROSS JOIN LATERAL (SELECT cardinality(array_positions(busy, orochi_internal.job_owner(j))) AS taken OFFSET 0) o
        WHERE j.scheduled AND j.next_start <= clock_timestamp() AND o.taken < free AND orochi_internal.restoring_session(orochi_internal.job_owner(j)) IS NULL
            AND NOT EXISTS (SELECT FROM orochi_internal.job_run r JOIN orochi_internal.job k USING (job_id)
                WHERE r.status IN ('starting', 'running') AND (k.job_id = j.job_id OR k.hypertable = j.hypertable))
        ORDER BY o.taken, j.next_start, j.job_id LIMIT 1 FOR UPDATE OF j SKIP LOCKED;
END $$;

-- Policies by the creation time of chunks.
CREATE FUNCTION orochi_internal.age_option(action text, config jsonb) RETURNS text
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN action || CASE WHEN config ? (action || '_created_before') AND NOT config ? (action || '_after') THEN '_created_before' ELSE '_after' END;

CREATE OR REPLACE FUNCTION orochi_internal.age_problem(option text, age jsonb) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    least_number int := CASE WHEN option LIKE 'drop%' THEN 1 ELSE 0 END;
    length interval;
BEGIN
    IF option = 'thresholds' THEN
        RETURN orochi_internal.thresholds_problem(age);
    ELSIF jsonb_typeof(age) = 'number' AND age::numeric >= least_number AND option NOT LIKE '%created_before' THEN
        RETURN NULL;
    ELSIF jsonb_typeof(age) = 'string' THEN
        length := age #>> '{}';
        -- With a part that is negative it would be one in some months and not in others.
        IF isfinite(length) AND length >= least_number * interval '1 microsecond' AND extract(year FROM length) >= 0 AND extract(month FROM length) >= 0
            AND extract(day FROM length) >= 0 AND length - date_trunc('day', length) >= interval '0' AND now() - length IS NOT NULL
        THEN
            RETURN NULL;
        END IF;
    END IF;
    RETURN format('invalid %s', option);
EXCEPTION WHEN data_exception THEN
    RETURN format('invalid %s', option);
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.bind_policy() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    option text := CASE NEW.proc WHEN 'orochi.policy_retention' THEN orochi_internal.age_option('drop', NEW.config)
        WHEN 'orochi.policy_compression' THEN orochi_internal.age_option('compress', NEW.config)
        WHEN 'orochi.policy_tiering' THEN 'thresholds' WHEN 'orochi.policy_refresh_continuous_aggregate' THEN 'start_offset' END;
    target regclass := orochi_internal.policy_hypertable(NEW.config);
    author regrole := NEW.owner;
    problem text;
BEGIN
    IF option IS NULL THEN
        NEW.hypertable := NULL;
        RETURN NEW;
    ELSIF TG_OP = 'UPDATE' THEN
        target := CASE WHEN NEW.config ? 'hypertable' THEN target ELSE OLD.hypertable END;
        author := orochi_internal.job_owner(OLD);
    END IF;
    problem := CASE WHEN target IS NULL THEN format('hypertable %s does not exist', NEW.config ->> 'hypertable')
        WHEN NOT pg_has_role(author, (SELECT c.relowner FROM pg_class c WHERE c.oid = target), 'USAGE')
            THEN format('role "%s" is not the owner of hypertable %s', pg_get_userbyid(author), target)
        WHEN option <> 'start_offset' THEN orochi_internal.age_problem(option, NEW.config -> option) END;
    IF problem IS NULL THEN
        NEW.hypertable := target;
        NEW.config := NEW.config - 'hypertable';
        NEW.owner := orochi_internal.job_owner(NEW);
        RETURN NEW;
    ELSIF TG_OP = 'UPDATE' THEN
        RAISE invalid_parameter_value USING MESSAGE = problem;
    END IF;
    RAISE WARNING 'skipping job for %: %', NEW.proc, problem;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.add_policy(policy text, hypertable regclass, option text, age jsonb, if_not_exists boolean, schedule_interval interval,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    hypertable := orochi_internal.aggregate_storage(hypertable);
    PERFORM orochi_internal.check_age(option, age);
    known := orochi_internal.policy_job(policy, hypertable);
    -- Says what is wrong with the table before a job finds out.
    IF option LIKE '%created_before' THEN
        PERFORM orochi.show_chunks(hypertable);
    ELSE
        PERFORM orochi_internal.old_chunks(hypertable, age);
    END IF;
    -- Each node sees to its own chunks.
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.add_policy(%L, %L, %L, %L, %L, %L, %L, %L)', policy, hypertable, option, age,
        if_not_exists, schedule_interval, to_jsonb(initial_start) #>> '{}', timezone));
    IF known IS NULL THEN
        RETURN orochi.add_job('orochi.policy_' || policy, schedule_interval, jsonb_build_object(option, age, 'hypertable', hypertable::oid::bigint),
            initial_start, timezone => timezone);
    ELSIF if_not_exists IS NOT TRUE THEN
        RAISE duplicate_object USING MESSAGE = format('hypertable "%s" already has a %s policy', hypertable, policy);
    END IF;
    RETURN known;
END $$;

CREATE OR REPLACE PROCEDURE orochi.policy_retention(job_id int, config jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    ago bigint;
    option text := orochi_internal.age_option('drop', config);
BEGIN
    PERFORM orochi_internal.check_age(option, config -> option);
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
    ELSIF option = 'drop_created_before' THEN
        PERFORM orochi.drop_chunks(hypertable, created_before => (config ->> option)::interval);
    ELSIF jsonb_typeof(config -> 'drop_after') = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, config -> 'drop_after');
        IF ago IS NOT NULL THEN
            PERFORM orochi.drop_chunks(hypertable, older_than => ago);
        END IF;
    ELSE
        PERFORM orochi.drop_chunks(hypertable, older_than => (config ->> 'drop_after')::interval);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_compress(config jsonb) RETURNS SETOF regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    option text := orochi_internal.age_option('compress', config);
BEGIN
    PERFORM orochi_internal.check_age(option, config -> option);
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
    ELSIF option = 'compress_created_before' THEN
        RETURN QUERY SELECT orochi.show_chunks(hypertable, created_before => (config ->> option)::interval);
    ELSE
        RETURN QUERY SELECT orochi_internal.old_chunks(hypertable, config -> option);
    END IF;
END $$;

CREATE FUNCTION orochi.import_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any", source regclass,
    overwrite boolean DEFAULT false) RETURNS bigint LANGUAGE c AS 'MODULE_PATHNAME', 'import_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.import_continuous_aggregate IS 'stores aggregated rows as the sealed history of a continuous aggregate';

CREATE OR REPLACE FUNCTION orochi_internal.restore_job_for(dumped jsonb, reader oid) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job orochi_internal.job := jsonb_populate_record(NULL::orochi_internal.job, dumped - '{owner,hypertable}'::text[]);
    restored int;
BEGIN
    IF job.proc LIKE 'orochi.policy_%' THEN
        -- It gets the owner of its hypertable, whose rights the role has to have.
        job.owner := reader;
        -- A data-only restore finds the policies that were created with the schema.
        DELETE FROM orochi_internal.job j WHERE j.proc = job.proc AND j.hypertable = orochi_internal.policy_hypertable(job.config)
            AND pg_has_role(reader, orochi_internal.job_owner(j), 'USAGE');
    ELSE
        job.owner := to_regrole(quote_ident(dumped ->> 'owner'));
        IF job.owner IS NULL OR NOT pg_has_role(reader, job.owner, 'USAGE') THEN
            job.owner := reader;
            job.scheduled := false;
            RAISE WARNING 'job % was restored unscheduled because its ownership could not be assigned to role "%"', job.job_id, dumped ->> 'owner';
        END IF;
    END IF;
    IF EXISTS (SELECT FROM orochi_internal.job j WHERE j.job_id = job.job_id AND (j.hypertable IS NOT NULL OR j.proc <> job.proc)) THEN
        job.job_id := (SELECT max(j.job_id) + 1 FROM orochi_internal.job j);
    END IF;
    INSERT INTO orochi_internal.job SELECT job.* RETURNING job_id INTO restored;
    RETURN restored;
END $$;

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

CREATE FUNCTION orochi_internal.remote_sizes(relation regclass, in_bytes boolean) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 3 AS 'MODULE_PATHNAME', 'remote_sizes_wrapper';
CREATE OR REPLACE FUNCTION orochi.approximate_row_count(relation regclass) RETURNS bigint
    LANGUAGE sql STABLE
    RETURN (SELECT CASE t.relkind WHEN 'r' THEN COALESCE(remote.rows, own.rows) ELSE COALESCE(remote.rows, 0) + own.rows END
        FROM pg_catalog.pg_class t,
            (SELECT COALESCE(sum(greatest(c.reltuples, 0)), 0)::bigint FROM orochi_internal.leaves(relation) l JOIN pg_catalog.pg_class c ON c.oid = l) own (rows),
            (SELECT sum(r::text::bigint)::bigint FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(relation), false) r) remote (rows)
        WHERE t.oid = relation);
CREATE OR REPLACE FUNCTION orochi.hypertable_detailed_size(hypertable regclass)
    RETURNS TABLE (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT s.* FROM pg_catalog.pg_class t,
        LATERAL (SELECT COALESCE(sum(s.table_bytes), 0)::bigint, COALESCE(sum(s.index_bytes), 0)::bigint, COALESCE(sum(s.toast_bytes), 0)::bigint,
            COALESCE(sum(s.total_bytes), 0)::bigint
            FROM (SELECT c.table_bytes, c.index_bytes, c.toast_bytes, c.total_bytes FROM orochi.chunks_detailed_size(hypertable) c
                UNION ALL SELECT r.* FROM orochi_internal.remote_sizes(orochi_internal.aggregate_storage(hypertable), true) remote,
                    json_to_record(remote) r (table_bytes bigint, index_bytes bigint, toast_bytes bigint, total_bytes bigint)) s) s
    WHERE t.oid = hypertable;
END;
ALTER FUNCTION orochi.hypertable_size PARALLEL UNSAFE;
CREATE FUNCTION orochi_internal.exchange_request(exchange bigint, request text, batch text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'exchange_request_wrapper';
CREATE FUNCTION orochi_internal.exchange_add(exchange bigint, VARIADIC "any") RETURNS boolean
    LANGUAGE c PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'exchange_add_wrapper';
CREATE FUNCTION orochi_internal.exchange_rows_support(internal) RETURNS internal
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'exchange_rows_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.exchange_rows_support(internal) FROM PUBLIC;
CREATE FUNCTION orochi_internal.exchange_rows(exchange bigint) RETURNS SETOF record
    LANGUAGE c STABLE STRICT PARALLEL RESTRICTED SUPPORT orochi_internal.exchange_rows_support AS 'MODULE_PATHNAME', 'exchange_rows_wrapper';

CREATE FUNCTION orochi_internal.evaluate_on(node integer, callback integer, output integer, result anyelement, VARIADIC "any") RETURNS anyelement
    LANGUAGE c AS 'MODULE_PATHNAME', 'evaluate_on_wrapper';

-- An untyped argument resolves to text, and would otherwise be ambiguous between a digest and the summaries.
CREATE FUNCTION orochi.num_vals(digest text) RETURNS bigint
    LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN orochi.num_vals(digest::orochi.tdigest);
COMMENT ON FUNCTION orochi.num_vals(text) IS 'number of values in a digest that is given as text';

-- The versions of recently changed keys, which order a change stream.
CREATE TABLE orochi_internal.pipeline_change_state (
    pipeline_id bigint NOT NULL REFERENCES orochi_internal.pipeline ON DELETE CASCADE,
    updated_at  timestamptz NOT NULL DEFAULT now(),
    origin      int,
    key         bytea NOT NULL,
    value       bytea NOT NULL,
    PRIMARY KEY (pipeline_id, key)
) WITH (fillfactor = 85);

-- Why the target of a change stream may differ from its source.
CREATE TABLE orochi_internal.pipeline_warning (
    pipeline_id bigint NOT NULL REFERENCES orochi_internal.pipeline ON DELETE CASCADE,
    subject     text NOT NULL,
    message     text NOT NULL,
    PRIMARY KEY (pipeline_id, subject)
);

ALTER TABLE orochi_internal.pipeline_dead_letter ADD headers bytea;

-- Jobs and pipelines of other nodes.
CREATE FUNCTION orochi_internal.host_node() RETURNS int
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'host_node_wrapper';
CREATE FUNCTION orochi_internal.remote_job_rows(view_name text) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 10 AS 'MODULE_PATHNAME', 'remote_job_rows_wrapper';
CREATE FUNCTION orochi_internal.lock_idle_job(job_id int) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'lock_idle_job_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.lock_idle_job(int) FROM PUBLIC;
CREATE FUNCTION orochi_internal.reserve_pipeline_name(name text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'reserve_pipeline_name_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.reserve_pipeline_name(text) FROM PUBLIC;
CREATE FUNCTION orochi_internal.remote_pipeline_rows(view_name text, pipeline_id bigint) RETURNS SETOF json
    LANGUAGE c STABLE ROWS 10 AS 'MODULE_PATHNAME', 'remote_pipeline_rows_wrapper';
CREATE FUNCTION orochi_internal.lock_idle_pipeline(pipeline_id bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'lock_idle_pipeline_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.lock_idle_pipeline(bigint) FROM PUBLIC;
CREATE FUNCTION orochi_internal.dead_letter_offset() RETURNS bigint
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'dead_letter_offset_wrapper';
CREATE FUNCTION orochi_internal.delete_dead_letter(node int, letter_id bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'delete_dead_letter_wrapper';

CREATE OR REPLACE VIEW orochi.jobs AS
    SELECT j.job_id, j.proc, o.owner, j.schedule_interval, j.fixed_schedule, j.initial_start, j.timezone, j.scheduled, j.max_runtime, j.max_retries, j.retry_period,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN orochi_internal.job_config(j) END AS config,
        CASE WHEN j.scheduled THEN j.next_start END AS next_start, j.failures,
        l.status AS last_run_status, l.started_at AS last_run_started_at, orochi_internal.host_node() AS node
    FROM orochi_internal.job j
    CROSS JOIN LATERAL (SELECT orochi_internal.job_owner(j) AS owner) o
    LEFT JOIN LATERAL (SELECT r.status, r.started_at FROM orochi_internal.job_run r WHERE r.job_id = j.job_id ORDER BY r.started_at DESC LIMIT 1) l ON true
    WHERE j.hypertable IS NULL OR pg_catalog.pg_table_is_visible(j.hypertable) IS NOT NULL
    UNION ALL SELECT r.job_id, r.proc, to_regrole(quote_ident(r.owner_name)), r.schedule_interval, r.fixed_schedule, r.initial_start, r.timezone, r.scheduled,
        r.max_runtime, r.max_retries, r.retry_period, r.config, r.next_start, r.failures, r.last_run_status, r.last_run_started_at, r.node
    FROM orochi_internal.remote_job_rows('jobs') remote, json_to_record(remote) r (job_id int, proc text, owner_name text, schedule_interval interval,
        fixed_schedule boolean, initial_start timestamptz, timezone text, scheduled boolean, max_runtime interval, max_retries int, retry_period interval, config jsonb,
        next_start timestamptz, failures int, last_run_status text, last_run_started_at timestamptz, node int);

CREATE OR REPLACE VIEW orochi.job_runs AS
    SELECT r.run_id, r.job_id, j.proc, r.status, r.started_at, r.finished_at, r.pid, r.sqlstate,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN r.message END AS message,
        CASE WHEN pg_catalog.pg_has_role(o.owner, 'USAGE') THEN r.detail END AS detail, orochi_internal.host_node() AS node
    FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id)
    CROSS JOIN LATERAL (SELECT orochi_internal.job_owner(j) AS owner) o
    UNION ALL SELECT r.* FROM orochi_internal.remote_job_rows('job_runs') remote, json_to_record(remote) r (run_id bigint, job_id int, proc text, status text,
        started_at timestamptz, finished_at timestamptz, pid int, sqlstate text, message text, detail text, node int);

CREATE OR REPLACE VIEW orochi.pipelines AS
    SELECT p.pipeline_id, p.name, p.owner, p.source_type, p.target, p.format,
        CASE WHEN s.mine THEN p.options END AS options, p.missing,
        CASE WHEN p.state <> 'running' THEN p.state WHEN p.missing <> '{}' THEN 'incomplete' WHEN p.trouble IS NOT NULL AND p.waiting THEN 'waiting'
            WHEN p.trouble IS NOT NULL THEN 'failing' WHEN NOT s.lives AND NOT pg_catalog.pg_is_in_recovery() THEN 'starting' ELSE 'running' END AS status,
        CASE WHEN p.state IN ('running', 'paused') AND s.mine THEN COALESCE(p.trouble,
            (SELECT string_agg(w.message, '; ' ORDER BY w.subject) FROM orochi_internal.pipeline_warning w WHERE w.pipeline_id = p.pipeline_id)) END AS detail,
        CASE WHEN s.lives THEN p.pid END AS pid, p.created_at, CASE WHEN s.lives THEN p.started_at END AS started_at, orochi_internal.host_node() AS node
    FROM orochi_internal.pipeline p
    CROSS JOIN LATERAL (SELECT pg_catalog.pg_has_role(p.owner, 'USAGE') AS mine, orochi_internal.pipeline_lives(p.pid, p.started_at) AS lives) s
    WHERE pg_catalog.pg_table_is_visible(p.target) IS NOT NULL
    UNION ALL SELECT r.pipeline_id, r.name, to_regrole(quote_ident(r.owner_name)), r.source_type,
        (SELECT c.oid::regclass FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = r.nspname AND c.relname = r.relname),
        r.format, r.options, r.missing, r.status, r.detail, r.pid, r.created_at, r.started_at, r.node
    FROM orochi_internal.remote_pipeline_rows('pipelines', NULL) remote, json_to_record(remote) r (pipeline_id bigint, name text, owner_name text, source_type text,
        nspname name, relname name, format text, options jsonb, missing text[], status text, detail text, pid int, created_at timestamptz, started_at timestamptz, node int);

CREATE OR REPLACE VIEW orochi.pipeline_dead_letters WITH (security_barrier) AS
    SELECT d.shown_id AS letter_id, d.pipeline_id, d.source, d.position, d.message, d.raw, d.sqlstate, d.error, d.detail, d.rejected_at, d.key, d.replay,
        orochi_internal.host_node() AS node
    FROM (SELECT letter_id AS shown_id, * FROM orochi_internal.pipeline_dead_letter WHERE orochi_internal.dead_letter_offset() = 0
        UNION ALL SELECT letter_id + (SELECT orochi_internal.dead_letter_offset()), * FROM orochi_internal.pipeline_dead_letter WHERE orochi_internal.dead_letter_offset() <> 0) d
    WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = d.pipeline_id AND pg_catalog.pg_has_role(p.owner, 'USAGE'))
    UNION ALL SELECT r.* FROM orochi_internal.remote_pipeline_rows('pipeline_dead_letters', NULL) remote, json_to_record(remote) r (letter_id bigint, pipeline_id bigint,
        source text, "position" bigint, message text, raw bytea, sqlstate text, error text, detail text, rejected_at timestamptz, key bytea, replay text, node int);

CREATE OR REPLACE FUNCTION orochi.pipeline_checkpoints(pipeline_id bigint, OUT source text, OUT "position" bigint, OUT messages bigint, OUT rows bigint, OUT rejected bigint,
        OUT updated_at timestamptz) RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT c.source, c.position, c.messages, c.rows, c.rejected, c.updated_at
        FROM orochi_internal.pipeline_progress c WHERE c.pipeline_id = pipeline_checkpoints.pipeline_id
    UNION ALL SELECT r.* FROM orochi_internal.remote_pipeline_rows('pipeline_checkpoints', pipeline_checkpoints.pipeline_id) remote,
        json_to_record(remote) r (source text, "position" bigint, messages bigint, rows bigint, rejected bigint, updated_at timestamptz)
    ORDER BY 1;
END;

CREATE OR REPLACE FUNCTION orochi.pipeline_stats(pipeline_id bigint, OUT messages bigint, OUT rows bigint, OUT rejected bigint, OUT bytes bigint, OUT last_message_at timestamptz)
    RETURNS record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT COALESCE(sum(c.messages), 0)::bigint, COALESCE(sum(c.rows), 0)::bigint, COALESCE(sum(c.rejected), 0)::bigint, COALESCE(sum(c.bytes), 0)::bigint,
            max(c.updated_at) FILTER (WHERE c.messages > 0)
        FROM (SELECT p.messages, p.rows, p.rejected, p.bytes, p.updated_at FROM orochi_internal.pipeline_progress p WHERE p.pipeline_id = pipeline_stats.pipeline_id
            UNION ALL SELECT r.* FROM orochi_internal.remote_pipeline_rows('pipeline_stats', pipeline_stats.pipeline_id) remote,
                json_to_record(remote) r (messages bigint, rows bigint, rejected bigint, bytes bigint, last_message_at timestamptz)) c;
END;

CREATE OR REPLACE FUNCTION orochi.pipeline_lag(pipeline_id bigint, OUT source text, OUT "position" bigint, OUT end_position bigint, OUT lag bigint) RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT p.source, p.position, p.end_position, p.end_position - LEAST(p.position, p.end_position)
        FROM orochi_internal.pipeline_positions p WHERE p.pipeline_id = pipeline_lag.pipeline_id
    UNION ALL SELECT r.* FROM orochi_internal.remote_pipeline_rows('pipeline_lag', pipeline_lag.pipeline_id) remote,
        json_to_record(remote) r (source text, "position" bigint, end_position bigint, lag bigint)
    ORDER BY 1;
END;

CREATE VIEW orochi_internal.deletable_dead_letters WITH (security_barrier) AS
    SELECT d.letter_id FROM orochi_internal.pipeline_dead_letter d
    WHERE pg_catalog.has_table_privilege('orochi.pipeline_dead_letters'::regclass, 'DELETE')
        AND (SELECT pg_catalog.pg_has_role(p.owner, 'USAGE') FROM orochi_internal.pipeline p WHERE p.pipeline_id = d.pipeline_id);
GRANT SELECT, DELETE ON orochi_internal.deletable_dead_letters TO PUBLIC;

CREATE FUNCTION orochi_internal.on_delete_dead_letter() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    stored_id bigint := OLD.letter_id - orochi_internal.dead_letter_offset();
BEGIN
    IF OLD.node <> orochi_internal.host_node() THEN
        RETURN CASE WHEN orochi_internal.delete_dead_letter(OLD.node, OLD.letter_id) THEN OLD END;
    END IF;
    DELETE FROM orochi_internal.deletable_dead_letters WHERE letter_id = stored_id;
    RETURN CASE WHEN FOUND THEN OLD END;
END $$;
CREATE TRIGGER delete INSTEAD OF DELETE ON orochi.pipeline_dead_letters FOR EACH ROW EXECUTE FUNCTION orochi_internal.on_delete_dead_letter();

ALTER FUNCTION orochi_internal.policy_job SET orochi.job_scope = node;
ALTER FUNCTION orochi_internal.remove_policy SET orochi.job_scope = node;
ALTER FUNCTION orochi_internal.add_refresh_policy SET orochi.job_scope = node;
ALTER FUNCTION orochi.set_tiering_policy SET orochi.job_scope = node;
ALTER FUNCTION orochi.set_idle_tiering_policy SET orochi.job_scope = node;

CREATE FUNCTION orochi.move_job(job_id int, node int) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'move_job_wrapper';
COMMENT ON FUNCTION orochi.move_job(int, int) IS 'moves a job to another node, and returns its ID there';
CREATE FUNCTION orochi.move_pipeline(pipeline_id bigint, node int) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'move_pipeline_wrapper';
COMMENT ON FUNCTION orochi.move_pipeline(bigint, int) IS 'moves a pipeline with its checkpoints and dead letters to another node, and returns its ID there';

-- Single-shard tables as ordinary tables.
CREATE OR REPLACE VIEW orochi.distributed_tables AS
    SELECT c.oid::regclass AS table_name, a.attname AS distribution_column, substring(l.label FROM '^shards=(\d+)')::int AS shard_count,
        substring(l.label FROM ', group=(.*)') AS colocation_group, pg_catalog.pg_get_userbyid(c.relowner) AS owner
    FROM pg_catalog.pg_class c
    JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid AND l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
    LEFT JOIN pg_catalog.pg_partitioned_table p ON p.partrelid = c.oid AND l.label NOT LIKE 'shards=1, rows=%'
    LEFT JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = CASE p.partstrat WHEN 'h' THEN p.partattrs[0]
        ELSE (SELECT max(k.objsubid) FROM pg_catalog.pg_seclabel k WHERE k.objoid = c.oid AND k.classoid = l.classoid AND k.provider = l.provider) END;
CREATE FUNCTION orochi_internal.single_shard_request(table_name regclass, request text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'single_shard_request_wrapper';
CREATE FUNCTION orochi.upgrade_single_shard_table(table_name regclass) RETURNS boolean
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'upgrade_single_shard_table_wrapper';
COMMENT ON FUNCTION orochi.upgrade_single_shard_table(regclass) IS 'converts a single-shard table of version 0.3.0 to an ordinary table; false if it already is one';

CREATE OR REPLACE FUNCTION orochi_internal.compress_old_chunk(chunk regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.compress_chunk(chunk);
    RETURN true;
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN
        RETURN false;
    WHEN undefined_table THEN
        RETURN true;
END $$;

CREATE OR REPLACE FUNCTION orochi_internal.move_old_chunk(chunk regclass, tier text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    PERFORM orochi.move_chunk_to_tier(chunk, tier);
    RETURN true;
EXCEPTION
    WHEN lock_not_available OR deadlock_detected THEN
        RETURN false;
    WHEN undefined_table THEN
        RETURN true;
END $$;

CREATE FUNCTION orochi_internal.read_statistics(table_name text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'read_statistics_wrapper';
CREATE FUNCTION orochi_internal.write_statistics(content text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'write_statistics_wrapper';

CREATE FUNCTION orochi_internal.pg_relation_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_relation_size(regclass, text) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_table_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_indexes_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.pg_total_relation_size(regclass) RETURNS bigint
    LANGUAGE c STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_summarize_new_values(regclass) RETURNS integer
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_summarize_range(regclass, bigint) RETURNS integer
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.brin_desummarize_range(regclass, bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';
CREATE FUNCTION orochi_internal.gin_clean_pending_list(regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'redirected_storage_wrapper';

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
    is_waiting         boolean NOT NULL DEFAULT false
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
    -- Why it is skipped, or the difference that verification has found.
    problem        text,
    verified_at    timestamptz,
    PRIMARY KEY (mirror_id, table_id)
);

-- The worker answers a request with notices or with an error.
CREATE TABLE orochi_internal.mirror_request (
    request_id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    mirror_id  int NOT NULL REFERENCES orochi_internal.mirror ON DELETE CASCADE,
    kind       text NOT NULL CHECK (kind IN ('wait', 'verify', 'cutover', 'unverified_cutover')),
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
CREATE PROCEDURE orochi.cutover_mirror(name text, verify boolean DEFAULT true, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, CASE WHEN NOT verify THEN 'unverified_cutover' ELSE 'cutover' END, timeout); END $$;
COMMENT ON PROCEDURE orochi.cutover_mirror IS 'applies the last changes of a mirror, copies sequences, and makes its tables writable';

CREATE VIEW orochi_internal.local_mirror_tables AS
    SELECT m.name AS mirror, format('%I.%I', t.source ->> 'schema', t.source ->> 'name') AS source_table,
        (SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_catalog.pg_class WHERE oid = t.target) AS target,
        CASE WHEN t.state = 'ready' AND t.problem IS NOT NULL THEN 'differs' ELSE t.state END AS status,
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

-- pg_get_publication_tables() without internal tables, in its signatures for PostgreSQL 15 and for later versions.
CREATE FUNCTION orochi_internal.publication_tables(pubname text, OUT relid oid, OUT attrs int2vector, OUT qual pg_node_tree) RETURNS SETOF record
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'orochi_publication_tables';
CREATE FUNCTION orochi_internal.publication_tables(VARIADIC pubname text[], OUT pubid oid, OUT relid oid, OUT attrs int2vector, OUT qual pg_node_tree) RETURNS SETOF record
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'orochi_publication_tables';
GRANT EXECUTE ON FUNCTION orochi_internal.publication_tables(text), orochi_internal.publication_tables(text[]) TO PUBLIC;

CREATE FUNCTION orochi_internal.flush_stream() RETURNS text LANGUAGE c AS 'MODULE_PATHNAME', 'flush_stream_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.flush_stream FROM PUBLIC;

ALTER TABLE orochi_internal.dumped_job REPLICA IDENTITY FULL;
ALTER TABLE orochi_internal.dumped_pipeline REPLICA IDENTITY FULL;
ALTER TABLE orochi_internal.object_holder REPLICA IDENTITY FULL;
