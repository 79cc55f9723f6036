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
COMMENT ON FUNCTION @extschema@.add_witness(text, int) IS 'adds a witness: a Raft voter that holds no data';
COMMENT ON FUNCTION @extschema@.remove_replica(bigint) IS 'removes a standby or a witness from the cluster';
COMMENT ON FUNCTION @extschema@.update_node(int, text, int) IS 'changes the address of a node, even without a quorum';
COMMENT ON FUNCTION @extschema@.update_replica(bigint, text, int) IS 'changes the address of a standby or a witness, even without a quorum';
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
COMMENT ON FUNCTION @extschema@.resume_node(text, int) IS 'rejoins this restored, copied, promoted or upgraded server to the cluster as its original node';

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
COMMENT ON FUNCTION orochi.schedule_restore_points(interval, interval) IS 'adds or replaces the job that creates restore points, and returns its job ID';

REVOKE EXECUTE ON ROUTINE orochi.create_restore_point(text), orochi.drop_restore_point(text), orochi.restore_point_job(int, jsonb),
    orochi.schedule_restore_points(interval, interval) FROM PUBLIC;

CREATE FUNCTION orochi.settle_transactions(node int, gid text DEFAULT NULL, outcome text DEFAULT NULL)
    RETURNS TABLE (transaction text, prepared_on int[], decision text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'settle_transactions_wrapper';
REVOKE EXECUTE ON FUNCTION orochi.settle_transactions(int, text, text) FROM PUBLIC;
COMMENT ON FUNCTION orochi.settle_transactions(int, text, text) IS 'resolves the in-doubt transactions of a permanently lost node';

CREATE FUNCTION orochi.distribute_schema(schema_name regnamespace, colocate_with text DEFAULT 'default') RETURNS SETOF regclass
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'distribute_schema_wrapper';
COMMENT ON FUNCTION orochi.distribute_schema(regnamespace, text) IS 'converts all local tables of a schema to single-shard tables, and returns them';
CREATE FUNCTION orochi_internal.create_shard_chunk(table_name regclass, shard int, access_method text, suffix text) RETURNS regclass
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'create_shard_chunk_wrapper';
CREATE FUNCTION orochi_internal.attach_shard_chunk(table_name regclass, shard int, chunk regclass, range_start text, range_end text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'attach_shard_chunk_wrapper';

-- Refuses a write that a foreign key cannot check while only one of its tables is distributed. Arguments: the key, its local table, that table's node.
CREATE FUNCTION orochi_internal.pending_foreign_key() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE feature_not_supported USING MESSAGE = format('cannot check foreign key "%s" for this %s', TG_ARGV[0], TG_OP),
        DETAIL = format('It links a distributed or reference table with %s, which is local to node %s.', TG_ARGV[1], TG_ARGV[2]),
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

-- The schema of the vector types and their functions, operators and operator classes: that of the alias extension if it exists,
-- otherwise public, or orochi if pgvector or the user has taken the names. alias.rs calls these functions.

CREATE FUNCTION orochi_internal.extension_members(catalog regclass) RETURNS oid[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT objid FROM pg_depend WHERE classid = catalog AND deptype = 'e'
        AND refclassid = 'pg_extension'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'orochi'))
$$;

-- An access method with its operator classes and families, as DDL names them.
CREATE FUNCTION orochi_internal.access_method_objects(method text) RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ACCESS METHOD %I', method) || ARRAY(SELECT format('OPERATOR %s %s.%I USING %I', kind, opcnamespace::regnamespace, opcname, method)
        FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod, unnest('{CLASS, FAMILY}'::text[]) kind WHERE amname = method)
$$;

-- The objects that move together.
CREATE FUNCTION orochi_internal.vector_objects() RETURNS TABLE (catalog regclass, object oid, schema oid, name name)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH types AS (SELECT oid, typnamespace, typname FROM unnest(orochi_internal.extension_members('pg_type')) m (oid) JOIN pg_type USING (oid)
            WHERE typname IN ('vector', 'halfvec', 'sparsevec')),
        operands AS (SELECT oid FROM types UNION ALL SELECT 'bit'::regtype),
        classes AS (SELECT c.* FROM unnest(orochi_internal.extension_members('pg_opclass')) m (oid) JOIN pg_opclass c USING (oid) WHERE opcintype IN (TABLE operands))
    SELECT 'pg_proc'::regclass, oid, pronamespace, proname FROM unnest(orochi_internal.extension_members('pg_proc')) m (oid) JOIN pg_proc USING (oid)
        WHERE pronamespace <> 'orochi_internal'::regnamespace AND ((proargtypes::oid[] || prorettype) && ARRAY(TABLE operands)
            OR proname ~ '^(vector|halfvec|sparsevec|hnsw|ivfflat)(_combine|_typmod_in|handler|_[a-z]+_support)$')
    UNION ALL SELECT 'pg_operator', oid, oprnamespace, oprname FROM unnest(orochi_internal.extension_members('pg_operator')) m (oid) JOIN pg_operator USING (oid)
        WHERE oprleft IN (TABLE operands)
    UNION ALL SELECT 'pg_opclass', oid, opcnamespace, opcname FROM classes
    UNION ALL SELECT 'pg_opfamily', opcfamily, opcnamespace, opcname FROM classes
    UNION ALL SELECT 'pg_type', * FROM types
$$;

CREATE FUNCTION orochi_internal.vector_schema() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT nspname::text FROM pg_type JOIN pg_namespace n ON n.oid = typnamespace WHERE typname = 'vector' AND typinput = 'orochi_internal.vector_in'::regproc
$$;

CREATE FUNCTION orochi_internal.default_vector_schema() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN to_regnamespace('public') IS NULL OR EXISTS (SELECT FROM pg_type t
            WHERE typname IN ('vector', 'halfvec') AND t.oid <> ALL (orochi_internal.extension_members('pg_type'))
                AND (typnamespace = to_regnamespace('public') OR typnamespace = (SELECT extnamespace FROM pg_extension WHERE extname = 'vector')))
        THEN 'orochi' ELSE 'public' END
$$;

-- Up to ten of the user's objects that use Orochi's vectors, or NULL.
CREATE FUNCTION orochi_internal.vector_dependents() RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH own AS (SELECT catalog, object FROM orochi_internal.vector_objects())
    SELECT string_agg(description, ', ') FROM (SELECT DISTINCT pg_describe_object(d.classid, d.objid, d.objsubid) AS description
        FROM (TABLE own UNION ALL SELECT catalog, typarray FROM own JOIN pg_type t ON t.oid = object WHERE catalog = 'pg_type'::regclass) o
            JOIN pg_depend d ON d.refclassid = o.catalog AND d.refobjid = o.object
        WHERE d.deptype = 'n' AND d.classid NOT IN ('pg_amop'::regclass, 'pg_amproc'::regclass)
            AND NOT EXISTS (SELECT FROM pg_depend m WHERE m.classid = d.classid AND m.objid = d.objid AND m.deptype = 'e'
                AND m.refobjid = (SELECT oid FROM pg_extension WHERE extname = 'orochi'))
        ORDER BY 1 LIMIT 10) dependents
$$;

CREATE OR REPLACE FUNCTION orochi_internal.move_vectors(target text) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    namespace oid := quote_ident(target)::regnamespace;
    member record;
BEGIN
    -- Types move last, because the identities of the other objects mention them.
    FOR member IN SELECT i.type, i.identity, CASE o.catalog
            WHEN 'pg_proc'::regclass THEN EXISTS (SELECT FROM pg_proc a JOIN pg_proc b USING (proname, proargtypes) WHERE a.oid = o.object AND b.pronamespace = namespace)
            WHEN 'pg_operator'::regclass THEN EXISTS (SELECT FROM pg_operator a JOIN pg_operator b USING (oprname, oprleft, oprright) WHERE a.oid = o.object AND b.oprnamespace = namespace)
            ELSE o.name = 'sparsevec' AND to_regtype(format('%I.sparsevec', target)) IS NOT NULL END AS is_taken
        FROM orochi_internal.vector_objects() o, pg_identify_object(o.catalog, o.object, 0) i WHERE o.schema <> namespace ORDER BY i.type = 'type'
    LOOP
        -- A user's own hamming_distance(bit, bit), for example, must not block an upgrade.
        IF member.is_taken THEN
            RAISE WARNING '% % is available in schema "orochi" only', member.type, member.identity
                USING DETAIL = format('Schema "%s" already has an object of that name.', target);
        END IF;
        EXECUTE format('ALTER %s %s SET SCHEMA %I', member.type, member.identity, CASE WHEN member.is_taken THEN 'orochi' ELSE target END);
    END LOOP;
END $$;

-- Frees the names of the types and access methods before the real pgvector is created.
CREATE OR REPLACE FUNCTION orochi_internal.make_room_for_pgvector() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    methods text[] := ARRAY(SELECT amname FROM pg_am WHERE amname IN ('hnsw', 'ivfflat') AND oid = ANY (orochi_internal.extension_members('pg_am')));
    dependents text := orochi_internal.vector_dependents();
    method text;
    object text;
BEGIN
    IF dependents IS NOT NULL AND (methods <> '{}' OR orochi_internal.vector_schema() <> 'orochi') THEN
        RAISE object_in_use USING MESSAGE = 'cannot create extension "vector" while Orochi''s vector types are in use', DETAIL = format('They are used by %s.', dependents),
            HINT = 'Applications for pgvector work without it. To switch to pgvector, drop these objects or convert the columns to text first.';
    END IF;
    FOREACH method IN ARRAY methods LOOP
        FOREACH object IN ARRAY orochi_internal.access_method_objects(method) LOOP
            EXECUTE 'ALTER EXTENSION orochi DROP ' || object;
        END LOOP;
        EXECUTE format('DROP ACCESS METHOD %I CASCADE', method);
    END LOOP;
    PERFORM orochi_internal.move_vectors('orochi');
END $$;

REVOKE EXECUTE ON FUNCTION orochi_internal.extension_members, orochi_internal.access_method_objects, orochi_internal.vector_objects, orochi_internal.vector_schema,
    orochi_internal.default_vector_schema, orochi_internal.vector_dependents, orochi_internal.move_vectors, orochi_internal.make_room_for_pgvector FROM PUBLIC;

-- The definitions below expect the existing types in schema orochi. Their functions stay, and record where the types return to.
DO $$
BEGIN
    EXECUTE format('ALTER TYPE %1$I.vector SET SCHEMA orochi; ALTER TYPE %1$I.halfvec SET SCHEMA orochi', orochi_internal.vector_schema());
END $$;

-- Type sparsevec, implemented in sparse_functions.rs and casts.rs.

CREATE TYPE orochi.sparsevec;
CREATE FUNCTION orochi_internal.sparsevec_in(cstring, oid, int) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_in_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_out(orochi.sparsevec) RETURNS cstring LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_out_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_recv(internal, oid, int) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_recv_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_send(orochi.sparsevec) RETURNS bytea LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_send_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_typmod_in(cstring[]) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_typmod_in_wrapper';
CREATE TYPE orochi.sparsevec (INPUT = orochi_internal.sparsevec_in, OUTPUT = orochi_internal.sparsevec_out, RECEIVE = orochi_internal.sparsevec_recv, SEND = orochi_internal.sparsevec_send,
    TYPMOD_IN = orochi_internal.sparsevec_typmod_in, STORAGE = external);
COMMENT ON TYPE orochi.sparsevec IS 'sparse vector of 32-bit floats';

CREATE FUNCTION orochi.l2_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_distance_wrapper';
COMMENT ON FUNCTION orochi.l2_distance(orochi.sparsevec, orochi.sparsevec) IS 'Euclidean distance';
CREATE FUNCTION orochi.inner_product(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_inner_product_wrapper';
COMMENT ON FUNCTION orochi.inner_product(orochi.sparsevec, orochi.sparsevec) IS 'inner product';
CREATE FUNCTION orochi.cosine_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_cosine_distance_wrapper';
COMMENT ON FUNCTION orochi.cosine_distance(orochi.sparsevec, orochi.sparsevec) IS 'cosine distance';
CREATE FUNCTION orochi.l1_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l1_distance_wrapper';
COMMENT ON FUNCTION orochi.l1_distance(orochi.sparsevec, orochi.sparsevec) IS 'Manhattan distance';
CREATE FUNCTION orochi.l2_norm(orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.sparsevec) IS 'Euclidean norm';
CREATE FUNCTION orochi.l2_normalize(orochi.sparsevec) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_normalize_wrapper';
COMMENT ON FUNCTION orochi.l2_normalize(orochi.sparsevec) IS 'scales to Euclidean norm 1';
CREATE FUNCTION orochi_internal.sparsevec_lt(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_lt_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_le(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_le_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_eq(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_eq_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_ne(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_ne_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_ge(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_ge_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_gt(orochi.sparsevec, orochi.sparsevec) RETURNS boolean LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_gt_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_cmp(orochi.sparsevec, orochi.sparsevec) RETURNS int LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_cmp_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_l2_squared_distance(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_l2_squared_distance_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_negative_inner_product(orochi.sparsevec, orochi.sparsevec) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_negative_inner_product_wrapper';

CREATE FUNCTION orochi_internal.array_to_sparsevec(int[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(real[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(float8[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.array_to_sparsevec(numeric[], int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'array_to_sparsevec_wrapper';
CREATE FUNCTION orochi_internal.sparsevec_sized(orochi.sparsevec, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_sized_wrapper';
CREATE CAST (int[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(int[], int, boolean) AS ASSIGNMENT;
CREATE CAST (real[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(real[], int, boolean) AS ASSIGNMENT;
CREATE CAST (float8[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(float8[], int, boolean) AS ASSIGNMENT;
CREATE CAST (numeric[] AS orochi.sparsevec) WITH FUNCTION orochi_internal.array_to_sparsevec(numeric[], int, boolean) AS ASSIGNMENT;
CREATE CAST (orochi.sparsevec AS orochi.sparsevec) WITH FUNCTION orochi_internal.sparsevec_sized(orochi.sparsevec, int, boolean) AS IMPLICIT;

CREATE OPERATOR orochi.<-> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.l2_distance, COMMUTATOR = <->);
CREATE OPERATOR orochi.<#> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_negative_inner_product, COMMUTATOR = <#>);
CREATE OPERATOR orochi.<=> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.cosine_distance, COMMUTATOR = <=>);
CREATE OPERATOR orochi.<+> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi.l1_distance, COMMUTATOR = <+>);
CREATE OPERATOR orochi.< (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_lt, COMMUTATOR = >, NEGATOR = >=, RESTRICT = scalarltsel, JOIN = scalarltjoinsel);
CREATE OPERATOR orochi.<= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_le, COMMUTATOR = >=, NEGATOR = >, RESTRICT = scalarlesel, JOIN = scalarlejoinsel);
CREATE OPERATOR orochi.= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_eq, COMMUTATOR = =, NEGATOR = <>, RESTRICT = eqsel, JOIN = eqjoinsel);
CREATE OPERATOR orochi.<> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_ne, COMMUTATOR = <>, NEGATOR = =, RESTRICT = neqsel, JOIN = neqjoinsel);
CREATE OPERATOR orochi.>= (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_ge, COMMUTATOR = <=, NEGATOR = <, RESTRICT = scalargesel, JOIN = scalargejoinsel);
CREATE OPERATOR orochi.> (LEFTARG = orochi.sparsevec, RIGHTARG = orochi.sparsevec, FUNCTION = orochi_internal.sparsevec_gt, COMMUTATOR = <, NEGATOR = <=, RESTRICT = scalargtsel, JOIN = scalargtjoinsel);
CREATE OPERATOR CLASS orochi.sparsevec_ops DEFAULT FOR TYPE orochi.sparsevec USING btree AS
    OPERATOR 1 orochi.<, OPERATOR 2 orochi.<=, OPERATOR 3 orochi.=, OPERATOR 4 orochi.>=, OPERATOR 5 orochi.>, FUNCTION 1 orochi_internal.sparsevec_cmp(orochi.sparsevec, orochi.sparsevec);

CREATE FUNCTION orochi_internal.vector_to_sparsevec(orochi.vector, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_to_sparsevec_wrapper';
CREATE CAST (orochi.vector AS orochi.sparsevec) WITH FUNCTION orochi_internal.vector_to_sparsevec(orochi.vector, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.halfvec_to_sparsevec(orochi.halfvec, int, boolean) RETURNS orochi.sparsevec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_to_sparsevec_wrapper';
CREATE CAST (orochi.halfvec AS orochi.sparsevec) WITH FUNCTION orochi_internal.halfvec_to_sparsevec(orochi.halfvec, int, boolean) AS IMPLICIT;
CREATE FUNCTION orochi_internal.sparsevec_to_vector(orochi.sparsevec, int, boolean) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_to_vector_wrapper';
CREATE CAST (orochi.sparsevec AS orochi.vector) WITH FUNCTION orochi_internal.sparsevec_to_vector(orochi.sparsevec, int, boolean) AS ASSIGNMENT;
CREATE FUNCTION orochi_internal.sparsevec_to_halfvec(orochi.sparsevec, int, boolean) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'sparsevec_to_halfvec_wrapper';
CREATE CAST (orochi.sparsevec AS orochi.halfvec) WITH FUNCTION orochi_internal.sparsevec_to_halfvec(orochi.sparsevec, int, boolean) AS ASSIGNMENT;

-- Without this overload, the two implicit casts from vector would make l2_norm(vector) ambiguous.
CREATE FUNCTION orochi.l2_norm(orochi.vector) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_norm_wrapper';
COMMENT ON FUNCTION orochi.l2_norm(orochi.vector) IS 'Euclidean norm';
REVOKE EXECUTE ON FUNCTION orochi_internal.sparsevec_recv FROM PUBLIC;

-- Distances between values of PostgreSQL's type bit.

CREATE FUNCTION orochi.hamming_distance(bit, bit) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'bit_hamming_distance_wrapper';
COMMENT ON FUNCTION orochi.hamming_distance(bit, bit) IS 'Hamming distance';
CREATE OPERATOR orochi.<~> (LEFTARG = bit, RIGHTARG = bit, FUNCTION = orochi.hamming_distance, COMMUTATOR = <~>);

CREATE FUNCTION orochi.jaccard_distance(bit, bit) RETURNS float8 LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'bit_jaccard_distance_wrapper';
COMMENT ON FUNCTION orochi.jaccard_distance(bit, bit) IS 'Jaccard distance';
CREATE OPERATOR orochi.<%> (LEFTARG = bit, RIGHTARG = bit, FUNCTION = orochi.jaccard_distance, COMMUTATOR = <%>);

-- pgvector keeps its support functions next to its types, so queries, views and user-defined aggregates call them by name.

CREATE FUNCTION orochi.vector_accum(float8[], orochi.vector) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_accum_wrapper';
CREATE FUNCTION orochi.vector_combine(float8[], float8[]) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_combine_wrapper';
CREATE FUNCTION orochi.vector_avg(float8[]) RETURNS orochi.vector LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_avg_wrapper';
CREATE FUNCTION orochi.halfvec_accum(float8[], orochi.halfvec) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_accum_wrapper';
CREATE FUNCTION orochi.halfvec_combine(float8[], float8[]) RETURNS float8[] LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'vector_combine_wrapper';
CREATE FUNCTION orochi.halfvec_avg(float8[]) RETURNS orochi.halfvec LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'halfvec_avg_wrapper';

-- A public name for each function behind an operator, a cast or type I/O. A length coercion is named after its type.
DO $$
DECLARE
    types oid[] := '{orochi.vector, orochi.halfvec, orochi.sparsevec}'::regtype[];
    f record;
BEGIN
    FOR f IN SELECT oid, proname, prorettype, probin, prosrc FROM pg_proc
        WHERE pronamespace = 'orochi_internal'::regnamespace AND ((proargtypes::oid[] || prorettype) && types AND 'internal'::regtype <> ALL (proargtypes::oid[])
            OR oid = ANY (ARRAY(SELECT unnest(ARRAY[typreceive, typmodin])::oid FROM pg_type WHERE oid = ANY (types)))) ORDER BY oid
    LOOP
        EXECUTE format('CREATE FUNCTION orochi.%I(%s) RETURNS %s LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS %L, %L',
            replace(f.proname, '_sized', ''), pg_get_function_arguments(f.oid), f.prorettype::regtype, f.probin, f.prosrc);
    END LOOP;
END $$;

-- SQL cannot call these, and Orochi's indexes do not use them. They are the targets of the GRANT statements in a dump of a
-- pgvector database that had default privileges or GRANT ON ALL FUNCTIONS.
CREATE FUNCTION orochi.hnswhandler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'hnsw_handler_wrapper';
CREATE FUNCTION orochi.ivfflathandler(internal) RETURNS index_am_handler LANGUAGE c AS 'MODULE_PATHNAME', 'ivfflat_handler_wrapper';
CREATE FUNCTION orochi.hnsw_halfvec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi.hnsw_bit_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';
CREATE FUNCTION orochi.hnsw_sparsevec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_sparsevec_l2_wrapper';
CREATE FUNCTION orochi.ivfflat_halfvec_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_halfvec_l2_wrapper';
CREATE FUNCTION orochi.ivfflat_bit_support(internal) RETURNS int LANGUAGE c AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';

-- Measures the recall of a vector index. recall.rs checks privileges and hides competing indexes from the planner.

CREATE FUNCTION orochi.vector_index_recall(index regclass, k int DEFAULT 10, samples int DEFAULT 100)
    RETURNS TABLE (index_name regclass, queries int, recall float8, min_recall float8, index_ms float8, exact_ms float8)
    LANGUAGE c STRICT ROWS 1 AS 'MODULE_PATHNAME', 'vector_index_recall_wrapper';
COMMENT ON FUNCTION orochi.vector_index_recall IS 'measures the recall of a vector index against exact search, using sampled rows as queries';

-- Returns {queries, recall, min_recall, index_ms, exact_ms} for a leaf index, or NULL if no sampled row has a neighbour.
CREATE FUNCTION orochi_internal.sample_recall(index regclass, k int, samples int) RETURNS float8[] LANGUAGE plpgsql STRICT
    SET search_path = pg_catalog, pg_temp SET jit = off SET enable_indexscan = on
    SET enable_seqscan = on SET enable_sort = on SET orochi.enable_vectorized_execution = off AS $$
DECLARE
    target record;
    query record;
    search text;
    use_index boolean;
    plan jsonb;
    started timestamptz;
    distances float8[];
    exact float8[];
    own int;
    recalls float8[];
    milliseconds float8[] := '{0, 0}';
BEGIN
    SELECT format('ONLY %s WHERE (%s)', i.indrelid::regclass, coalesce(pg_get_expr(i.indpred, i.indrelid), 'true')) AS source, c.relname,
            pg_get_indexdef(index, 1, false) AS key, format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname) AS operator, format_type(o.oprright, -1) AS type
        INTO target FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_opclass l ON l.oid = i.indclass[0]
            JOIN pg_amop a ON a.amopfamily = l.opcfamily AND a.amoppurpose = 'o' JOIN pg_operator o ON o.oid = a.amopopr
        WHERE i.indexrelid = index;
    IF NOT FOUND THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is not a vector index', index);
    END IF;
    -- Hashing picks the same rows in every call, so that results for different settings are comparable.
    FOR query IN EXECUTE format('SELECT v::text AS vector, v %1$s v AS own_distance
        FROM (SELECT %2$s AS v FROM %3$s AND (%2$s %1$s %2$s) <> ''NaN'' ORDER BY hashtid(ctid) LIMIT %4$s) sample', target.operator, target.key, target.source, samples)
    LOOP
        FOREACH use_index IN ARRAY '{false, true}'::boolean[] LOOP
            -- The SET clauses above restore these. No index can order by "distance + 0".
            PERFORM set_config(name, (NOT use_index)::text, true) FROM unnest('{enable_seqscan, enable_sort}'::text[]) name;
            search := format('SELECT ARRAY(SELECT (%s %s %L::%s) %s FROM %s ORDER BY 1 LIMIT %s)',
                target.key, target.operator, query.vector, target.type, CASE WHEN NOT use_index THEN '+ 0' END, target.source, k + 1);
            IF use_index AND plan IS NULL THEN
                EXECUTE 'EXPLAIN (FORMAT JSON) ' || search INTO plan;
                IF NOT jsonb_path_exists(plan, '$.** ? (@."Index Name" == $name && exists(@."Order By"))', jsonb_build_object('name', target.relname)) THEN
                    RAISE object_not_in_prerequisite_state USING MESSAGE = format('cannot measure the recall of index "%s"', index),
                        DETAIL = 'The planner does not use it for this search.', HINT = 'If the index is invalid, rebuild it with REINDEX.';
                END IF;
            END IF;
            started := clock_timestamp();
            EXECUTE search INTO distances;
            milliseconds[1 + use_index::int] := milliseconds[1 + use_index::int] + 1000 * extract(epoch FROM clock_timestamp() - started);
            -- Finding the query's own row is easy and would inflate the result.
            own := array_position(distances, query.own_distance);
            distances := ARRAY(SELECT d FROM unnest(distances) WITH ORDINALITY u (d, n) WHERE n IS DISTINCT FROM own AND d <> 'NaN' LIMIT k);
            IF NOT use_index THEN
                exact := distances;
                EXIT WHEN exact = '{}';
            ELSE
                -- Matching distances instead of rows accepts any choice among ties.
                recalls := recalls || (SELECT count(*)::float8 / cardinality(exact) FROM (SELECT unnest(exact) INTERSECT ALL SELECT unnest(distances)) hits);
            END IF;
        END LOOP;
    END LOOP;
    RETURN (SELECT ARRAY[count(*), avg(r), min(r), milliseconds[2] / count(*), milliseconds[1] / count(*)] FROM unnest(recalls) r HAVING count(*) > 0);
END $$;

CREATE FUNCTION orochi_internal.order_sparsevec_l2() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_l2_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_ip() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_ip_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_cosine() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_cosine_wrapper';
CREATE FUNCTION orochi_internal.order_sparsevec_l1() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_sparsevec_l1_wrapper';
CREATE FUNCTION orochi_internal.order_bit_hamming() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_bit_hamming_wrapper';
CREATE FUNCTION orochi_internal.order_bit_jaccard() RETURNS int LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'order_bit_jaccard_wrapper';

-- Creates the access methods and operator classes that are missing. It also runs when the alias extension replaces pgvector.
CREATE FUNCTION orochi_internal.create_vector_access_methods() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    method text;
    class record;
    object text;
BEGIN
    FOREACH method IN ARRAY '{hnsw, ivfflat}'::text[] LOOP
        IF NOT EXISTS (SELECT FROM pg_am WHERE amname = method) THEN
            EXECUTE format('CREATE ACCESS METHOD %1$I TYPE INDEX HANDLER orochi_internal.%1$s_handler', method);
        ELSIF (SELECT oid FROM pg_am WHERE amname = method) <> ALL (orochi_internal.extension_members('pg_am')) THEN
            RAISE WARNING 'access method "%" belongs to another extension and cannot index Orochi''s vector types', method
                USING HINT = 'To replace pgvector, see "Migrating from pgvector" in Orochi''s docs/guides/vectors.md.';
            CONTINUE;
        END IF;
        EXECUTE format('COMMENT ON ACCESS METHOD %I IS %L', method, 'approximate nearest-neighbour index');
        FOR class IN SELECT o.oid::regoperator AS operator, o.oprnamespace::regnamespace AS schema, o.oprleft::regtype AS type, n.name
            FROM unnest(orochi_internal.extension_members('pg_operator')) m (oid) JOIN pg_operator o USING (oid) JOIN pg_type t ON t.oid = o.oprleft
                JOIN (VALUES ('l2', '<->'), ('ip', '<#>'), ('cosine', '<=>'), ('l1', '<+>'), ('hamming', '<~>'), ('jaccard', '<%>')) d (metric, oprname) USING (oprname),
                concat(t.typname, '_', d.metric) n (name)
            WHERE (method = 'hnsw' OR t.typname <> 'sparsevec' AND d.metric NOT IN ('l1', 'jaccard'))
                AND NOT EXISTS (SELECT FROM pg_amop p JOIN pg_am a ON a.oid = p.amopmethod WHERE p.amopopr = o.oid AND a.amname = method)
        LOOP
            EXECUTE format('CREATE OPERATOR CLASS %1$s.%2$s_ops %3$s FOR TYPE %4$s USING %5$I AS OPERATOR 1 %6$s FOR ORDER BY float_ops, FUNCTION 1 orochi_internal.order_%2$s()',
                class.schema, class.name, CASE WHEN (method, class.name) = ('ivfflat', 'vector_l2') THEN 'DEFAULT' END, class.type, method, class.operator);
        END LOOP;
        -- Outside an extension script, new objects do not become members by themselves.
        IF (SELECT oid FROM pg_am WHERE amname = method) <> ALL (orochi_internal.extension_members('pg_am')) THEN
            FOREACH object IN ARRAY orochi_internal.access_method_objects(method) LOOP
                EXECUTE 'ALTER EXTENSION orochi ADD ' || object;
            END LOOP;
        END IF;
    END LOOP;
END $$;
REVOKE EXECUTE ON FUNCTION orochi_internal.create_vector_access_methods() FROM PUBLIC;

CREATE OR REPLACE FUNCTION orochi.create_vector_index(table_name regclass, column_name text, dimensions int, index_type text DEFAULT 'hnsw', distance_type text DEFAULT 'l2')
    RETURNS regclass LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    classes jsonb := '{"l2": "l2", "cosine": "cosine", "inner_product": "ip", "l1": "l1", "hamming": "hamming", "jaccard": "jaccard"}';
    type_name text;
    type_schema text;
    type_oid oid;
    class text;
    modifier int;
    before oid[];
BEGIN
    IF table_name IS NULL OR column_name IS NULL OR dimensions IS NULL OR dimensions < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'table_name, column_name and dimensions must not be null, and dimensions must be at least 1';
    ELSIF index_type IS NULL OR index_type NOT IN ('hnsw', 'ivfflat') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown vector index type: %L', index_type), HINT = 'Use hnsw or ivfflat.';
    ELSIF distance_type IS NULL OR NOT classes ? distance_type THEN
        RAISE invalid_parameter_value USING MESSAGE = format('unknown distance: %L', distance_type), HINT = 'Use l2, cosine, inner_product or l1; for type bit, hamming or jaccard.';
    END IF;
    SELECT t.oid, t.typname, t.typnamespace::regnamespace, a.atttypmod INTO type_oid, type_name, type_schema, modifier FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = table_name AND a.attname = column_name AND a.attnum > 0 AND NOT a.attisdropped;
    IF type_name IS NULL THEN
        RAISE undefined_column USING MESSAGE = format('column "%s" of relation "%s" does not exist', column_name, table_name);
    ELSIF type_name NOT IN ('vector', 'halfvec', 'sparsevec', 'bit') THEN
        RAISE datatype_mismatch USING MESSAGE = format('column "%s" is of type %s, not vector, halfvec, sparsevec or bit', column_name, type_name);
    ELSIF modifier NOT IN (-1, dimensions) THEN
        RAISE invalid_parameter_value USING MESSAGE = format('column "%s" has %s dimensions, not %s', column_name, modifier, dimensions);
    END IF;
    SELECT format('%s.%I', c.opcnamespace::regnamespace, c.opcname) INTO class FROM pg_opclass c JOIN pg_am a ON a.oid = c.opcmethod
        WHERE a.amname = index_type AND c.opcintype = type_oid AND c.opcname = format('%s_%s_ops', type_name, classes ->> distance_type);
    IF class IS NULL THEN
        RAISE undefined_object USING MESSAGE = format('access method "%s" does not support distance %s on type %s', index_type, distance_type, type_oid::regtype);
    END IF;
    before := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = table_name);
    -- A column without dimensions is indexed as if it had them.
    EXECUTE format('CREATE INDEX ON %s USING %I (%s %s)', table_name, index_type,
        CASE WHEN modifier = -1 THEN format('(%I::%s.%I(%s))', column_name, type_schema, type_name, dimensions) ELSE quote_ident(column_name) END, class);
    RETURN (SELECT indexrelid::regclass FROM pg_index WHERE indrelid = table_name AND indexrelid <> ALL (before));
END $$;
COMMENT ON FUNCTION orochi.create_vector_index(regclass, text, int, text, text) IS 'creates an hnsw or ivfflat index';

COMMENT ON TYPE orochi.vector IS 'vector of 32-bit floats';
COMMENT ON TYPE orochi.halfvec IS 'vector of 16-bit floats';
SELECT orochi_internal.create_vector_access_methods();
DO $$
DECLARE
    home text := nspname FROM orochi_internal.vector_objects() o JOIN pg_namespace n ON n.oid = o.schema WHERE o.name = 'vector_norm';
BEGIN
    EXECUTE format($comments$
        COMMENT ON FUNCTION %1$I.l2_distance(orochi.vector, orochi.vector) IS 'Euclidean distance';
        COMMENT ON FUNCTION %1$I.inner_product(orochi.vector, orochi.vector) IS 'inner product';
        COMMENT ON FUNCTION %1$I.cosine_distance(orochi.vector, orochi.vector) IS 'cosine distance';
        COMMENT ON FUNCTION %1$I.l1_distance(orochi.vector, orochi.vector) IS 'Manhattan distance';
        COMMENT ON FUNCTION %1$I.vector_norm(orochi.vector) IS 'Euclidean norm';
        COMMENT ON FUNCTION %1$I.l2_normalize(orochi.vector) IS 'scales to Euclidean norm 1';
        COMMENT ON FUNCTION %1$I.binary_quantize(orochi.vector) IS 'one bit per element, set if it is positive';
        COMMENT ON FUNCTION %1$I.subvector(orochi.vector, int, int) IS 'elements by start position and count';
        COMMENT ON AGGREGATE %1$I.sum(orochi.vector) IS 'element-wise sum';
        COMMENT ON AGGREGATE %1$I.avg(orochi.vector) IS 'element-wise average';
        COMMENT ON FUNCTION %1$I.l2_distance(orochi.halfvec, orochi.halfvec) IS 'Euclidean distance';
        COMMENT ON FUNCTION %1$I.inner_product(orochi.halfvec, orochi.halfvec) IS 'inner product';
        COMMENT ON FUNCTION %1$I.cosine_distance(orochi.halfvec, orochi.halfvec) IS 'cosine distance';
        COMMENT ON FUNCTION %1$I.l1_distance(orochi.halfvec, orochi.halfvec) IS 'Manhattan distance';
        COMMENT ON FUNCTION %1$I.l2_norm(orochi.halfvec) IS 'Euclidean norm';
        COMMENT ON FUNCTION %1$I.l2_normalize(orochi.halfvec) IS 'scales to Euclidean norm 1';
        COMMENT ON FUNCTION %1$I.binary_quantize(orochi.halfvec) IS 'one bit per element, set if it is positive';
        COMMENT ON FUNCTION %1$I.subvector(orochi.halfvec, int, int) IS 'elements by start position and count';
        COMMENT ON AGGREGATE %1$I.sum(orochi.halfvec) IS 'element-wise sum';
        COMMENT ON AGGREGATE %1$I.avg(orochi.halfvec) IS 'element-wise average';
    $comments$, home);
    EXECUTE format('ALTER TYPE orochi.vector SET SCHEMA %1$I; ALTER TYPE orochi.halfvec SET SCHEMA %1$I', home);
    -- Next to pgvector, the new objects stay in schema orochi, where they cannot shadow its own.
    IF NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'vector') THEN
        PERFORM orochi_internal.move_vectors(home);
    END IF;
END $$;

-- Pipelines: lag, seek, replay and preview.
ALTER TABLE orochi_internal.pipeline_dead_letter ADD key bytea, ADD partition int, ADD timestamp_ms bigint, ADD layout bytea, ADD replay text;
CREATE INDEX ON orochi_internal.pipeline_dead_letter (pipeline_id, letter_id) WHERE replay = 'queued';

-- The high watermark of a partition, or the size of a file or object, as the worker last saw it. Not dumped.
CREATE TABLE orochi_internal.pipeline_source_end (
    pipeline_id bigint NOT NULL REFERENCES orochi_internal.pipeline ON DELETE CASCADE,
    source      text NOT NULL,
    position    bigint NOT NULL,
    PRIMARY KEY (pipeline_id, source)
) WITH (fillfactor = 70);

CREATE OR REPLACE VIEW orochi.pipeline_dead_letters WITH (security_barrier) AS
    SELECT d.letter_id, d.pipeline_id, d.source, d.position, d.message, d.raw, d.sqlstate, d.error, d.detail, d.rejected_at, d.key, d.replay
    FROM orochi_internal.pipeline_dead_letter d
    WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = d.pipeline_id AND pg_catalog.pg_has_role(p.owner, 'USAGE'));

CREATE VIEW orochi_internal.pipeline_positions WITH (security_barrier) AS
    SELECT p.pipeline_id, s.source, s.position, s.end_position
    FROM orochi_internal.pipeline p
    JOIN (SELECT pipeline_id, source, COALESCE(c.position, 0) AS position, e.position AS end_position
        FROM orochi_internal.pipeline_checkpoint c FULL JOIN orochi_internal.pipeline_source_end e USING (pipeline_id, source)) s USING (pipeline_id)
    WHERE pg_catalog.pg_has_role(p.owner, 'USAGE');
GRANT SELECT ON orochi_internal.pipeline_positions TO PUBLIC;

CREATE FUNCTION orochi.pipeline_lag(pipeline_id bigint, OUT source text, OUT "position" bigint, OUT end_position bigint, OUT lag bigint) RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT p.source, p.position, p.end_position, p.end_position - LEAST(p.position, p.end_position)
        FROM orochi_internal.pipeline_positions p WHERE p.pipeline_id = pipeline_lag.pipeline_id ORDER BY p.source;
END;
COMMENT ON FUNCTION orochi.pipeline_lag(bigint) IS 'lag of a pipeline in each file, object or partition';

CREATE OR REPLACE FUNCTION orochi_internal.restore_pipeline_for(dumped jsonb, reader oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    new_owner oid := to_regrole(quote_ident(dumped ->> 'owner'));
    new_target regclass := to_regclass(dumped ->> 'target');
    id bigint := dumped -> 'pipeline_id';
BEGIN
    IF dumped ? 'letter' THEN
        INSERT INTO orochi_internal.pipeline_dead_letter SELECT l.* FROM jsonb_populate_record(NULL::orochi_internal.pipeline_dead_letter, dumped -> 'letter') l
            WHERE EXISTS (SELECT FROM orochi_internal.pipeline p WHERE p.pipeline_id = l.pipeline_id AND pg_has_role(reader, p.owner, 'USAGE'));
        PERFORM setval('orochi_internal.pipeline_dead_letter_letter_id_seq', (SELECT max(letter_id) FROM orochi_internal.pipeline_dead_letter));
        RETURN;
    ELSIF new_target IS NULL THEN
        RAISE WARNING 'skipping pipeline % because its target % does not exist', id, dumped ->> 'target';
        RETURN;
    ELSIF new_owner IS NULL OR NOT pg_has_role(reader, new_owner, 'USAGE') THEN
        RAISE WARNING 'could not restore ownership of pipeline % to role "%"', id, dumped ->> 'owner';
        new_owner := reader;
    END IF;
    INSERT INTO orochi_internal.pipeline (pipeline_id, name, owner, source_type, target, format, options, missing, state, created_at, trouble)
        SELECT id, p.name, new_owner, p.source_type, new_target, p.format, p.options, p.missing, CASE p.state WHEN 'running' THEN 'paused' ELSE p.state END, p.created_at,
            CASE p.state WHEN 'running' THEN 'paused after being restored from a dump' END
        FROM jsonb_populate_record(NULL::orochi_internal.pipeline, dumped - '{owner,target}'::text[]) p;
    INSERT INTO orochi_internal.pipeline_checkpoint SELECT c.* FROM jsonb_populate_recordset(NULL::orochi_internal.pipeline_checkpoint, dumped -> 'checkpoints') c
        WHERE c.pipeline_id = id;
    PERFORM setval('orochi_internal.pipeline_pipeline_id_seq', (SELECT max(pipeline_id) FROM orochi_internal.pipeline));
END $$;

CREATE FUNCTION orochi.preview_pipeline(pipeline_id bigint, max_rows int DEFAULT 10)
    RETURNS TABLE (source text, "position" bigint, action text, data json, error text)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'preview_pipeline_wrapper';
COMMENT ON FUNCTION orochi.preview_pipeline(bigint, int) IS 'shows the rows that a pipeline would write next';

CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" bigint) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'seek_pipeline_to_position_wrapper';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, bigint) IS 'moves a pipeline to an offset';

CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'seek_pipeline_to_end_wrapper';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, text) IS 'moves a pipeline to the earliest or latest position';

CREATE FUNCTION orochi.seek_pipeline(pipeline_id bigint, source text, "position" timestamptz) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'seek_pipeline_to_time_wrapper';
COMMENT ON FUNCTION orochi.seek_pipeline(bigint, text, timestamptz) IS 'moves a Kafka pipeline to the first message at or after a time';

CREATE FUNCTION orochi.skip_pipeline_message(pipeline_id bigint, source text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'skip_pipeline_message_wrapper';
COMMENT ON FUNCTION orochi.skip_pipeline_message(bigint, text) IS 'turns the next message of a file, object or partition into a dead letter';

CREATE FUNCTION orochi.replay_dead_letters(pipeline_id bigint, letter_ids bigint[] DEFAULT NULL) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'replay_dead_letters_wrapper';
COMMENT ON FUNCTION orochi.replay_dead_letters(bigint, bigint[]) IS 'queues dead letters to be loaded again, and returns their number';

COMMENT ON VIEW orochi.pipeline_dead_letters IS 'messages that pipelines could not load';
COMMENT ON FUNCTION orochi.pipeline_status(bigint) IS 'the status of a pipeline, its error and its missing options';
COMMENT ON FUNCTION orochi.pipeline_checkpoints(bigint) IS 'the committed position of a pipeline in each file, object or partition';
COMMENT ON FUNCTION orochi.pipeline_stats(bigint) IS 'cumulative statistics of a pipeline';
COMMENT ON FUNCTION orochi.create_pipeline(text, text, regclass, text, jsonb) IS 'creates a pipeline that loads a table from files, Kafka or S3';
COMMENT ON FUNCTION orochi.alter_pipeline(bigint, jsonb) IS 'changes the options of a pipeline';
COMMENT ON FUNCTION orochi.start_pipeline(bigint) IS 'starts a pipeline at its checkpoints';
COMMENT ON FUNCTION orochi.pause_pipeline(bigint) IS 'pauses a running pipeline';
COMMENT ON FUNCTION orochi.resume_pipeline(bigint) IS 'resumes a paused pipeline';
COMMENT ON FUNCTION orochi.stop_pipeline(bigint) IS 'stops a pipeline until it is started again';
COMMENT ON FUNCTION orochi.drop_pipeline(bigint) IS 'drops a pipeline with its checkpoints and dead letters';

-- Gap filling.
CREATE FUNCTION orochi_internal.gapfill_support(request internal) RETURNS internal
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.gapfill_support FROM PUBLIC;
CREATE FUNCTION orochi_internal.gapfill_bound(sample anyelement, strategy integer, bound "any") RETURNS anyelement
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_bound_wrapper';
-- STABLE keeps the fill on the coordinator.
CREATE FUNCTION orochi_internal.gapfill_series(bucket_width "any", has_timezone boolean, timezone text, first_time anyelement, last_time anyelement,
        previous_bucket anyelement, row_bucket anyelement, next_bucket anyelement, row_exists boolean) RETURNS SETOF anyelement
    LANGUAGE c STABLE PARALLEL SAFE ROWS 2 AS 'MODULE_PATHNAME', 'gapfill_series_wrapper';
CREATE FUNCTION orochi_internal.gapfill_interpolate(bucket anyelement, row_bucket anyelement, next_bucket anyelement,
        row_value anycompatible, next_value anycompatible, prev record, next record) RETURNS anycompatible
    LANGUAGE c IMMUTABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_interpolate_wrapper';

-- The markers are VOLATILE, so that they are neither folded nor accepted in indexes and continuous aggregates.
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width smallint, ts smallint, start smallint DEFAULT NULL, finish smallint DEFAULT NULL)
    RETURNS smallint LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width integer, ts integer, start integer DEFAULT NULL, finish integer DEFAULT NULL)
    RETURNS integer LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width bigint, ts bigint, start bigint DEFAULT NULL, finish bigint DEFAULT NULL)
    RETURNS bigint LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts date, start date DEFAULT NULL, finish date DEFAULT NULL)
    RETURNS date LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamp, start timestamp DEFAULT NULL, finish timestamp DEFAULT NULL)
    RETURNS timestamp LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamptz, start timestamptz DEFAULT NULL, finish timestamptz DEFAULT NULL)
    RETURNS timestamptz LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts);
CREATE FUNCTION orochi.time_bucket_gapfill(bucket_width interval, ts timestamptz, timezone text, start timestamptz DEFAULT NULL, finish timestamptz DEFAULT NULL)
    RETURNS timestamptz LANGUAGE sql VOLATILE PARALLEL SAFE SUPPORT orochi_internal.gapfill_support RETURN orochi.time_bucket(bucket_width, ts, timezone);
CREATE FUNCTION orochi.locf(value anyelement, prev anyelement DEFAULT NULL, treat_null_as_missing boolean DEFAULT false) RETURNS anyelement
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value smallint, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS smallint
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value integer, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS integer
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value bigint, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS bigint
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value real, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS real
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';
CREATE FUNCTION orochi.interpolate(value double precision, prev record DEFAULT NULL, next record DEFAULT NULL) RETURNS double precision
    LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'gapfill_identity_wrapper';

DO $$
DECLARE
    marker regprocedure;
    description text;
BEGIN
    FOR marker, description IN SELECT p.oid, d.words FROM pg_catalog.pg_proc p JOIN (VALUES
            ('time_bucket_gapfill', 'time_bucket that adds a row for each missing bucket'),
            ('locf', 'fills gaps with the last observed value'),
            ('interpolate', 'fills gaps by linear interpolation')) d (name, words) ON p.proname = d.name
        WHERE p.pronamespace = 'orochi'::regnamespace
    LOOP
        EXECUTE format('COMMENT ON FUNCTION %s IS %L', marker, description);
    END LOOP;
END $$;

-- Approximate aggregates.
COMMENT ON TYPE orochi.hyperloglog IS 'mergeable sketch for approximate distinct counts';
COMMENT ON AGGREGATE orochi.approx_count_distinct("any") IS 'approximate number of distinct values';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any") IS 'HyperLogLog sketch of the values';
COMMENT ON AGGREGATE orochi.hyperloglog_agg("any", int) IS 'HyperLogLog sketch with 2^precision registers';
COMMENT ON AGGREGATE orochi.rollup(orochi.hyperloglog) IS 'union of sketches';
COMMENT ON FUNCTION orochi.distinct_count(orochi.hyperloglog) IS 'approximate number of distinct values in a sketch';
COMMENT ON TYPE orochi.tdigest IS 'mergeable sketch for approximate percentiles';
COMMENT ON FUNCTION orochi.approx_percentile(float8, orochi.tdigest) IS 'approximate percentile of a digest';
COMMENT ON FUNCTION orochi.approx_percentile_rank(float8, orochi.tdigest) IS 'approximate fraction of values less than the given one';
COMMENT ON FUNCTION orochi.num_vals(orochi.tdigest) IS 'number of values in a digest';
COMMENT ON FUNCTION orochi.mean(orochi.tdigest) IS 'average of the values in a digest';
COMMENT ON AGGREGATE orochi.approx_median(float8) IS 'approximate median';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8) IS 'approximate percentile';
COMMENT ON AGGREGATE orochi.approx_percentile(float8, float8[]) IS 'approximate percentiles';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8) IS 't-digest of the values';
COMMENT ON AGGREGATE orochi.tdigest_agg(float8, int) IS 't-digest with at most size centroids';
COMMENT ON AGGREGATE orochi.rollup(orochi.tdigest) IS 'union of digests';

-- Continuous aggregates.
-- A time as the number that PostgreSQL stores. The state and the log of a continuous aggregate have ranges of these.
CREATE FUNCTION orochi_internal.ticks(timestamptz) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';
CREATE FUNCTION orochi_internal.ticks(timestamp) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';
CREATE FUNCTION orochi_internal.ticks(date) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int48';
CREATE FUNCTION orochi_internal.ticks(bigint) RETURNS bigint LANGUAGE internal IMMUTABLE STRICT PARALLEL SAFE AS 'int8up';

CREATE FUNCTION orochi_internal.log_change(log regclass, VARIADIC columns "any") RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'orochi_log_change';
CREATE FUNCTION orochi_internal.invalidate_aggregates() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'invalidate_aggregates_wrapper';
CREATE FUNCTION orochi_internal.wait_for_writers(continuous_aggregate regclass, threshold bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'wait_for_writers_wrapper';
CREATE FUNCTION orochi_internal.chunk_bounds(hypertable regclass, older_than bigint, newer_than bigint, created_before bigint, created_after bigint) RETURNS SETOF bigint
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'chunk_bounds_wrapper';

CREATE FUNCTION orochi_internal.continuous_rows_support(internal) RETURNS internal
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'continuous_rows_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.continuous_rows_support(internal) FROM PUBLIC;
CREATE FUNCTION orochi_internal.continuous_rows(storage anyelement, definition regclass, state regclass, log regclass, token uuid, stale int8multirange)
    RETURNS SETOF anyelement LANGUAGE c STABLE ROWS 100 SUPPORT orochi_internal.continuous_rows_support AS 'MODULE_PATHNAME', 'continuous_rows_wrapper';

CREATE FUNCTION orochi_internal.aggregate_storage(relation regclass) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_storage_wrapper';
CREATE FUNCTION orochi_internal.aggregate_hypertable(continuous_aggregate regclass) RETURNS regclass
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_hypertable_wrapper';
CREATE FUNCTION orochi_internal.aggregate_watermark(continuous_aggregate regclass) RETURNS text
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'aggregate_watermark_wrapper';
CREATE FUNCTION orochi_internal.list_continuous_aggregates() RETURNS TABLE (view oid, storage oid, definition oid, materialized_only boolean)
    LANGUAGE c STABLE ROWS 10 AS 'MODULE_PATHNAME', 'list_continuous_aggregates_wrapper';

CREATE VIEW orochi.continuous_aggregates AS
    SELECT view::regclass AS continuous_aggregate, orochi_internal.aggregate_hypertable(view) AS hypertable, storage::regclass, materialized_only,
        orochi_internal.aggregate_watermark(view) AS watermark, pg_catalog.pg_get_viewdef(definition) AS view_definition
    FROM orochi_internal.list_continuous_aggregates();
COMMENT ON VIEW orochi.continuous_aggregates IS 'continuous aggregates of the database';
GRANT SELECT ON orochi.continuous_aggregates TO PUBLIC;

CREATE PROCEDURE orochi.refresh_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any", force boolean DEFAULT false,
    options jsonb DEFAULT NULL) LANGUAGE c AS 'MODULE_PATHNAME', 'refresh_continuous_aggregate_wrapper';
COMMENT ON PROCEDURE orochi.refresh_continuous_aggregate IS 'materializes the stale buckets of a continuous aggregate within a window';

CREATE FUNCTION orochi.unseal_continuous_aggregate(continuous_aggregate regclass, window_start "any", window_end "any") RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'unseal_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.unseal_continuous_aggregate IS 'discards the history that retention has sealed within a window, so that it follows the source again';

CREATE FUNCTION orochi.redefine_continuous_aggregate(continuous_aggregate regclass, query text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'redefine_continuous_aggregate_wrapper';
COMMENT ON FUNCTION orochi.redefine_continuous_aggregate IS 'replaces the query of a continuous aggregate, and keeps its sealed history';

CREATE OR REPLACE FUNCTION orochi_internal.bind_policy() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    option text := CASE NEW.proc WHEN 'orochi.policy_retention' THEN 'drop_after' WHEN 'orochi.policy_compression' THEN 'compress_after'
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
    PERFORM orochi_internal.old_chunks(hypertable, age);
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

CREATE OR REPLACE FUNCTION orochi_internal.remove_policy(policy text, hypertable regclass, if_exists boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    hypertable := orochi_internal.aggregate_storage(hypertable);
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi_internal.remove_policy(%L, %L, true)', policy, hypertable));
    known := orochi_internal.policy_job(policy, hypertable);
    IF known IS NOT NULL THEN
        PERFORM orochi.delete_job(known);
    ELSIF if_exists IS NOT TRUE THEN
        RAISE undefined_object USING MESSAGE = format('hypertable "%s" has no %s policy', hypertable, policy);
    END IF;
END $$;

-- The refresh policy of a continuous aggregate is a policy of its storage. In a cluster every node has the job, and whichever runs first does the work.

CREATE FUNCTION orochi_internal.owned_aggregate_storage(continuous_aggregate regclass) RETURNS regclass
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.require_owner(continuous_aggregate);
    IF orochi_internal.aggregate_storage(continuous_aggregate) = continuous_aggregate THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is not a continuous aggregate', continuous_aggregate);
    END IF;
    RETURN orochi_internal.aggregate_storage(continuous_aggregate);
END $$;

-- One end of a policy's window, as a literal of the time column; NULL if it is unbounded.
CREATE FUNCTION orochi_internal.refresh_bound(hypertable regclass, age jsonb) RETURNS text
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET DateStyle = ISO AS $$
DECLARE
    is_integer boolean := (SELECT h.time_type = ANY ('{int2, int4, int8}'::regtype[]) FROM orochi.hypertables h WHERE h.hypertable = refresh_bound.hypertable);
BEGIN
    IF age = 'null' THEN
        RETURN NULL;
    ELSIF is_integer AND jsonb_typeof(age) = 'number' THEN
        RETURN orochi_internal.integer_ago(hypertable, age);
    ELSIF NOT is_integer AND jsonb_typeof(age) = 'string' THEN
        RETURN now() - (age #>> '{}')::interval;
    END IF;
    RAISE invalid_parameter_value USING MESSAGE = format('invalid refresh offset %s for hypertable "%s"', age, hypertable),
        HINT = 'Use a number for an integer time column, and an interval for any other.';
END $$;

-- The arguments of refresh_continuous_aggregate for a policy's config; no row if the aggregate is gone.
CREATE FUNCTION orochi_internal.refresh_arguments(config jsonb) RETURNS TABLE (view regclass, window_start text, window_end text, options jsonb)
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT continuous_aggregate, orochi_internal.refresh_bound(hypertable, config -> 'start_offset'), orochi_internal.refresh_bound(hypertable, config -> 'end_offset'),
        config - '{hypertable, start_offset, end_offset, default}'::text[]
    FROM orochi.continuous_aggregates WHERE storage = orochi_internal.policy_hypertable(config);
END;

-- It commits, so it cannot set search_path: every name is qualified.
CREATE PROCEDURE orochi.policy_refresh_continuous_aggregate(job_id int, config jsonb)
    LANGUAGE plpgsql AS $$
DECLARE
    wanted pg_catalog.record;
BEGIN
    SELECT * INTO wanted FROM orochi_internal.refresh_arguments(config);
    IF FOUND THEN
        CALL orochi.refresh_continuous_aggregate(wanted.view, wanted.window_start, wanted.window_end, false, wanted.options);
    END IF;
END $$;
COMMENT ON PROCEDURE orochi.policy_refresh_continuous_aggregate IS 'refreshes the continuous aggregate that is stored in config.hypertable';

CREATE FUNCTION orochi_internal.add_refresh_policy(continuous_aggregate regclass, config jsonb, schedule_interval interval, if_not_exists boolean,
    initial_start timestamptz, timezone text) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    storage regclass := orochi_internal.owned_aggregate_storage(continuous_aggregate);
    known int := orochi_internal.policy_job('refresh_continuous_aggregate', storage);
    bound jsonb := config || jsonb_build_object('hypertable', storage::oid::bigint);
BEGIN
    PERFORM * FROM orochi_internal.refresh_arguments(bound);
    IF (CASE jsonb_typeof(config -> 'start_offset') WHEN 'number' THEN (config ->> 'start_offset')::numeric <= (config ->> 'end_offset')::numeric
        WHEN 'string' THEN (config ->> 'start_offset')::interval <= (config ->> 'end_offset')::interval END)
    THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the refresh window is empty', HINT = 'start_offset must be greater than end_offset.';
    ELSIF least((config ->> 'buckets_per_batch')::int, (config ->> 'max_batches_per_execution')::int) < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'buckets_per_batch and max_batches_per_execution must not be negative';
    END IF;
    PERFORM orochi_internal.run_on_others(storage, format('SELECT orochi_internal.add_refresh_policy(%L, %L, %L, %L, %L, %L)', continuous_aggregate, config,
        schedule_interval, if_not_exists, to_jsonb(initial_start) #>> '{}', timezone));
    IF (SELECT j.config ? 'default' FROM orochi.jobs j WHERE j.job_id = known) THEN
        PERFORM orochi.delete_job(known);
    ELSIF known IS NOT NULL AND if_not_exists THEN
        RETURN known;
    ELSIF known IS NOT NULL THEN
        RAISE duplicate_object USING MESSAGE = format('continuous aggregate "%s" already has a refresh policy', continuous_aggregate),
            HINT = 'Remove it with orochi.remove_continuous_aggregate_policy().';
    END IF;
    RETURN orochi.add_job('orochi.policy_refresh_continuous_aggregate', schedule_interval, bound, initial_start, timezone => timezone);
END $$;

CREATE FUNCTION orochi.add_continuous_aggregate_policy(continuous_aggregate regclass, start_offset "any", end_offset "any", schedule_interval interval,
    if_not_exists boolean DEFAULT false, initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL, include_tiered_data boolean DEFAULT NULL,
    buckets_per_batch int DEFAULT NULL, max_batches_per_execution int DEFAULT NULL, refresh_newest_first boolean DEFAULT NULL) RETURNS int
    LANGUAGE c AS 'MODULE_PATHNAME', 'add_continuous_aggregate_policy_wrapper';
COMMENT ON FUNCTION orochi.add_continuous_aggregate_policy IS 'refreshes a window of a continuous aggregate on a schedule, instead of the default policy';

-- TimescaleDB has both names for the flag.
CREATE FUNCTION orochi.remove_continuous_aggregate_policy(continuous_aggregate regclass, if_not_exists boolean DEFAULT false, if_exists boolean DEFAULT NULL) RETURNS void
    LANGUAGE sql
    RETURN orochi_internal.remove_policy('refresh_continuous_aggregate', orochi_internal.owned_aggregate_storage(continuous_aggregate), COALESCE(if_exists, if_not_exists));
COMMENT ON FUNCTION orochi.remove_continuous_aggregate_policy IS 'removes the refresh policy of a continuous aggregate';

-- Tiers: object verification, and policies by last access.
-- The row counters of each chunk when orochi.chunk_last_access() last saw them change.
CREATE TABLE orochi_internal.chunk_access (
    chunk       oid PRIMARY KEY,
    tuples      numeric NOT NULL,
    accessed_at timestamptz NOT NULL
);

CREATE FUNCTION orochi.verify_objects(table_name regclass DEFAULT NULL, checksums boolean DEFAULT true)
    RETURNS TABLE (chunk regclass, key text, bytes bigint, status text)
    VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'verify_objects_wrapper';
COMMENT ON FUNCTION orochi.verify_objects(regclass, boolean) IS 'checks that the S3 objects of cold chunks exist and are intact';

CREATE FUNCTION orochi.chunk_last_access(chunk regclass) RETURNS timestamptz
    STRICT VOLATILE PARALLEL UNSAFE LANGUAGE c AS 'MODULE_PATHNAME', 'chunk_last_access_wrapper';
COMMENT ON FUNCTION orochi.chunk_last_access(regclass) IS 'when a read or write of the chunk was last observed';

CREATE OR REPLACE FUNCTION orochi_internal.thresholds_problem(thresholds jsonb) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
    RETURN CASE WHEN jsonb_typeof(thresholds) IS DISTINCT FROM 'object' THEN 'invalid thresholds'
        ELSE (SELECT format('invalid %s', t.key) FROM jsonb_each(thresholds) t
            WHERE t.key <> ALL ('{hot_threshold_hours,warm_threshold_days,cold_threshold_days,frozen_threshold_days,min_idle_seconds}') OR jsonb_typeof(t.value) <> 'number'
                OR t.value::numeric <> trunc(t.value::numeric)
                OR t.value::numeric NOT BETWEEN CASE WHEN t.key IN ('cold_threshold_days', 'frozen_threshold_days') THEN -1 ELSE 0 END
                    AND CASE t.key WHEN 'min_idle_seconds' THEN 10000000000 ELSE 1000000 END
            LIMIT 1) END;

-- The chunks that a run of a tiering policy has to move, and where to. Thresholds that the policy does not have are those of the settings. Nothing is moved to a warmer tier.
CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_move(config jsonb) RETURNS TABLE (chunk regclass, tier text)
    LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    tiers text[] := '{hot,warm,cold,frozen}';
    days int[] := ARRAY(SELECT COALESCE((config -> 'thresholds' ->> name)::int, current_setting('orochi.' || name)::int)
        FROM unnest('{warm_threshold_days,cold_threshold_days,frozen_threshold_days}'::text[]) WITH ORDINALITY t (name, place) ORDER BY place);
    hot interval := make_interval(hours => COALESCE((config -> 'thresholds' ->> 'hot_threshold_hours')::int, current_setting('orochi.hot_threshold_hours')::int));
    min_idle interval := make_interval(secs => (config -> 'thresholds' ->> 'min_idle_seconds')::float8);
    active regclass[] := '{}';
BEGIN
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
        RETURN;
    END IF;
    -- Young chunks are observed too, so that their idle time is known when they come of age.
    IF min_idle > interval '0' THEN
        active := ARRAY(SELECT c.chunk FROM orochi.show_chunks(hypertable) c (chunk) WHERE (orochi.chunk_last_access(c.chunk) <= now() - min_idle) IS NOT TRUE);
    END IF;
    RETURN QUERY
        WITH wanted AS (
            SELECT c.chunk, max(p.place) AS place
            FROM generate_subscripts(days, 1) p (place),
                LATERAL orochi.show_chunks(hypertable, older_than => greatest(hot, make_interval(days => days[p.place]))) c (chunk)
            WHERE days[p.place] >= 0 AND c.chunk <> ALL (active) GROUP BY c.chunk)
        SELECT w.chunk, tiers[w.place + 1] FROM wanted w
        WHERE EXISTS (SELECT FROM orochi.tier_status(w.chunk) s WHERE array_position(tiers, s.tier) < w.place + 1
            OR (w.place > 1 AND array_position(tiers, s.tier) = w.place + 1 AND s.stripes > s.cold_stripes))
        ORDER BY w.place, w.chunk;
END $$;

CREATE FUNCTION orochi.set_idle_tiering_policy(hypertable regclass, min_idle interval, hot_threshold_hours int DEFAULT NULL, warm_threshold_days int DEFAULT NULL,
    cold_threshold_days int DEFAULT NULL, frozen_threshold_days int DEFAULT NULL, schedule_interval interval DEFAULT '1 hour',
    initial_start timestamptz DEFAULT NULL, timezone text DEFAULT NULL) RETURNS int
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    idle jsonb := jsonb_build_object('min_idle_seconds', ceil(extract(epoch FROM min_idle)));
    job int;
BEGIN
    IF orochi_internal.thresholds_problem(idle) IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'invalid min_idle', HINT = 'Use an interval between 0 and 300 years.';
    END IF;
    job := orochi.set_tiering_policy(hypertable, hot_threshold_hours, warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval,
        initial_start, timezone);
    PERFORM orochi.alter_job(job, config => jsonb_build_object('thresholds', (j.config -> 'thresholds') || idle)) FROM orochi.jobs j WHERE j.job_id = job;
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi.set_idle_tiering_policy(%L, %L, %L, %L, %L, %L, %L)', hypertable, min_idle,
        hot_threshold_hours, warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval));
    RETURN job;
END $$;
COMMENT ON FUNCTION orochi.set_idle_tiering_policy(regclass, interval, int, int, int, int, interval, timestamptz, text) IS
    'like set_tiering_policy, but moves only chunks that have not been accessed for min_idle';

-- Monitoring.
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

CREATE OR REPLACE FUNCTION orochi_internal.pipeline_to_start(OUT pipeline bigint, OUT role oid) RETURNS record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOOP
        -- One whose process keeps ending is not started all the time.
        UPDATE orochi_internal.pipeline p SET next_start = clock_timestamp() + interval '3 seconds'
            WHERE p.pipeline_id = (SELECT s.pipeline_id FROM orochi_internal.pipeline s
                WHERE s.state = 'running' AND s.missing = '{}' AND s.next_start <= clock_timestamp() AND NOT orochi_internal.pipeline_lives(s.pid, s.started_at)
                ORDER BY s.next_start, s.pipeline_id LIMIT 1 FOR UPDATE SKIP LOCKED)
            RETURNING p.pipeline_id, p.owner::oid INTO pipeline, role;
        EXIT WHEN pipeline IS NULL OR EXISTS (SELECT FROM pg_roles r WHERE r.oid = role AND r.rolcanlogin);
        UPDATE orochi_internal.pipeline p SET trouble = format('pipeline owner "%s" is not permitted to log in', pg_get_userbyid(role)),
            trouble_at = COALESCE(p.trouble_at, clock_timestamp()), waiting = false WHERE p.pipeline_id = pipeline;
    END LOOP;
END $$;

COMMENT ON EXTENSION orochi IS 'HTAP for PostgreSQL: columnar storage, hypertables, sharding with failover, S3 tiering, pipelines and vector search';

ALTER FUNCTION orochi.metrics() PARALLEL UNSAFE;
CREATE FUNCTION orochi.prometheus_metrics() RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'prometheus_metrics_wrapper';
COMMENT ON FUNCTION orochi.prometheus_metrics() IS 'counters and gauges in the Prometheus text format';

-- Reworded messages and comments.
CREATE OR REPLACE PROCEDURE orochi.policy_compression(IN job_id integer, IN config jsonb)
 LANGUAGE plpgsql
AS $procedure$
DECLARE
    chunk pg_catalog.regclass;
    busy pg_catalog.int4 := 0;
BEGIN
    FOR chunk IN SELECT orochi_internal.chunks_to_compress(config) LOOP
        IF NOT orochi_internal.compress_old_chunk(chunk) THEN
            busy := busy OPERATOR(pg_catalog.+) 1;
        END IF;
        COMMIT;
    END LOOP;
    IF busy OPERATOR(pg_catalog.>) 0 THEN
        RAISE lock_not_available USING MESSAGE = pg_catalog.format('could not compress %s chunks of hypertable "%s" because they are in use by other sessions', busy,
            orochi_internal.policy_hypertable(config));
    END IF;
END $procedure$;

CREATE OR REPLACE PROCEDURE orochi.policy_retention(IN job_id integer, IN config jsonb)
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
 SET lock_timeout TO '5s'
AS $procedure$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
    ago bigint;
BEGIN
    PERFORM orochi_internal.check_age('drop_after', config -> 'drop_after');
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
    ELSIF jsonb_typeof(config -> 'drop_after') = 'number' THEN
        ago := orochi_internal.integer_ago(hypertable, config -> 'drop_after');
        IF ago IS NOT NULL THEN
            PERFORM orochi.drop_chunks(hypertable, older_than => ago);
        END IF;
    ELSE
        PERFORM orochi.drop_chunks(hypertable, older_than => (config ->> 'drop_after')::interval);
    END IF;
END $procedure$;

CREATE OR REPLACE PROCEDURE orochi.policy_tiering(IN job_id integer, IN config jsonb)
 LANGUAGE plpgsql
AS $procedure$
DECLARE
    move pg_catalog.record;
    busy pg_catalog.int4 := 0;
BEGIN
    FOR move IN SELECT m.chunk, m.tier FROM orochi_internal.chunks_to_move(config) m LOOP
        IF NOT orochi_internal.move_old_chunk(move.chunk, move.tier) THEN
            busy := busy OPERATOR(pg_catalog.+) 1;
        END IF;
        COMMIT;
    END LOOP;
    IF busy OPERATOR(pg_catalog.>) 0 THEN
        RAISE lock_not_available USING MESSAGE = pg_catalog.format('could not move %s chunks of hypertable "%s" because they are in use by other sessions', busy,
            orochi_internal.policy_hypertable(config));
    END IF;
END $procedure$;

CREATE OR REPLACE FUNCTION orochi.set_tiering_policy(hypertable regclass, hot_threshold_hours integer DEFAULT NULL::integer, warm_threshold_days integer DEFAULT NULL::integer, cold_threshold_days integer DEFAULT NULL::integer, frozen_threshold_days integer DEFAULT NULL::integer, schedule_interval interval DEFAULT '01:00:00'::interval, initial_start timestamp with time zone DEFAULT NULL::timestamp with time zone, timezone text DEFAULT NULL::text)
 RETURNS integer
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    thresholds jsonb := jsonb_strip_nulls(jsonb_build_object('hot_threshold_hours', hot_threshold_hours, 'warm_threshold_days', warm_threshold_days,
        'cold_threshold_days', cold_threshold_days, 'frozen_threshold_days', frozen_threshold_days));
    problem text := orochi_internal.thresholds_problem(thresholds);
    known int;
BEGIN
    PERFORM orochi_internal.require_owner(hypertable);
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem,
            HINT = 'Specify each threshold as a chunk age between 0 and 1000000. Use -1 to disable the cold or frozen tier.';
    END IF;
    -- Says what is wrong with the table before a job finds out.
    PERFORM orochi.show_chunks(hypertable, older_than => interval '0');
    PERFORM orochi_internal.run_on_others(hypertable, format('SELECT orochi.set_tiering_policy(%L, %L, %L, %L, %L, %L, %L, %L)', hypertable, hot_threshold_hours,
        warm_threshold_days, cold_threshold_days, frozen_threshold_days, schedule_interval, to_jsonb(initial_start) #>> '{}', timezone));
    known := orochi_internal.policy_job('tiering', hypertable);
    IF known IS NULL THEN
        RETURN orochi.add_job('orochi.policy_tiering', schedule_interval, jsonb_build_object('thresholds', thresholds, 'hypertable', hypertable::oid::bigint),
            initial_start, timezone => timezone);
    END IF;
    PERFORM orochi.alter_job(known, schedule_interval => schedule_interval, config => jsonb_build_object('thresholds', thresholds));
    RETURN known;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.check_age(option text, age jsonb)
 RETURNS void
 LANGUAGE plpgsql
 STABLE
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    problem text := orochi_internal.age_problem(option, age);
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = problem, HINT = 'Specify the minimum age of a chunk, measured from the end of its time range, such as INTERVAL ''30 days''.';
    END IF;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.chunks_to_compress(config jsonb)
 RETURNS SETOF regclass
 LANGUAGE plpgsql
 STABLE
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    hypertable regclass := orochi_internal.policy_hypertable(config);
BEGIN
    PERFORM orochi_internal.check_age('compress_after', config -> 'compress_after');
    IF hypertable IS NULL THEN
        RAISE NOTICE 'hypertable % does not exist, skipping', config ->> 'hypertable';
        RETURN;
    END IF;
    RETURN QUERY SELECT orochi_internal.old_chunks(hypertable, config -> 'compress_after');
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.end_lost_runs()
 RETURNS void
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    known record;
BEGIN
    FOR known IN SELECT r.*, j.max_runtime, EXISTS (SELECT FROM pg_stat_activity a
            WHERE a.pid = r.pid AND a.backend_type = 'orochi job' AND a.backend_start <= r.started_at) AS alive
        FROM orochi_internal.job_run r JOIN orochi_internal.job j USING (job_id) WHERE r.status IN ('starting', 'running') FOR UPDATE OF j SKIP LOCKED
    LOOP
        IF known.status = 'starting' AND known.started_at < clock_timestamp() - interval '1 minute' THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P03', 'job worker failed to start', 'See the server log for details.');
        ELSIF known.started_at < pg_postmaster_start_time() OR (known.status = 'running' AND NOT known.alive) THEN
            PERFORM orochi_internal.end_run(known.run_id, '57P01', 'job worker exited before the job finished', NULL);
        ELSIF known.status = 'running' AND known.max_runtime > interval '0' AND clock_timestamp() - known.started_at > known.max_runtime THEN
            PERFORM pg_terminate_backend(known.pid);
            PERFORM orochi_internal.end_run(known.run_id, '57014', format('job exceeded max_runtime (%s)', known.max_runtime), NULL);
        END IF;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.integer_ago(hypertable regclass, age jsonb)
 RETURNS bigint
 LANGUAGE plpgsql
 STABLE
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    known record;
    present bigint;
BEGIN
    SELECT h.integer_now_func, h.time_type INTO known FROM orochi.hypertables h WHERE h.hypertable = integer_ago.hypertable;
    IF known.integer_now_func IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('hypertable "%s" has no integer_now function', hypertable),
            HINT = 'Set one with orochi.set_integer_now_func().';
    END IF;
    present := orochi_internal.integer_now(hypertable);
    -- No less than the least number of the type: nothing is older than that.
    RETURN CASE WHEN present IS NOT NULL THEN greatest(present - age::numeric,
        CASE known.time_type WHEN 'smallint'::regtype THEN -32768 WHEN 'integer'::regtype THEN -2147483648 ELSE -9223372036854775808 END) END;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.restore_job_for(dumped jsonb, reader oid)
 RETURNS integer
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    job orochi_internal.job := jsonb_populate_record(NULL::orochi_internal.job, dumped - '{owner,hypertable}'::text[]);
    restored int;
BEGIN
    IF job.proc LIKE 'orochi.policy_%' THEN
        -- It gets the owner of its hypertable, whose rights the role has to have.
        job.owner := reader;
    ELSE
        job.owner := to_regrole(quote_ident(dumped ->> 'owner'));
        IF job.owner IS NULL OR NOT pg_has_role(reader, job.owner, 'USAGE') THEN
            job.owner := reader;
            job.scheduled := false;
            RAISE WARNING 'job % was restored unscheduled because its ownership could not be assigned to role "%"', job.job_id, dumped ->> 'owner';
        END IF;
    END IF;
    INSERT INTO orochi_internal.job SELECT job.* RETURNING job_id INTO restored;
    RETURN restored;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.schedule(OUT run bigint, OUT owner oid)
 RETURNS record
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    due orochi_internal.job;
    may_connect boolean;
BEGIN
    -- Policies go with their hypertable.
    DELETE FROM orochi_internal.job j WHERE j.job_id IN (SELECT g.job_id FROM orochi_internal.job g
        WHERE g.hypertable IS NOT NULL AND pg_table_is_visible(g.hypertable) IS NULL FOR UPDATE SKIP LOCKED);
    PERFORM orochi_internal.end_lost_runs();
    LOOP
        SELECT * INTO due FROM orochi_internal.next_job();
        IF due.job_id IS NULL THEN
            RETURN;
        END IF;
        INSERT INTO orochi_internal.job_run (job_id, status) VALUES (due.job_id, 'starting') RETURNING run_id INTO run;
        owner := orochi_internal.job_owner(due);
        may_connect := (SELECT r.rolcanlogin FROM pg_roles r WHERE r.oid = owner);
        IF may_connect THEN
            RETURN;
        ELSIF due.hypertable IS NOT NULL THEN
            owner := 0;
            RETURN;
        END IF;
        PERFORM orochi_internal.end_run(run, '28000', CASE WHEN may_connect IS NULL THEN 'job owner does not exist'
            ELSE format('job owner "%s" is not permitted to log in', pg_get_userbyid(owner)) END, NULL);
        run := NULL;
    END LOOP;
END $function$;

CREATE OR REPLACE FUNCTION orochi_internal.wait_for_distribution()
 RETURNS trigger
 LANGUAGE plpgsql
 SET search_path TO 'pg_catalog', 'pg_temp'
AS $function$
DECLARE
    other text;
BEGIN
    SELECT k.confrelid::regclass::text INTO other FROM pg_constraint k
        JOIN pg_seclabel l ON l.objoid = k.confrelid AND l.classoid = 'pg_class'::regclass AND l.objsubid = 0 AND l.provider = 'orochi_cluster'
        WHERE k.conrelid = TG_RELID AND k.contype = 'f' AND l.label <> 'reference' LIMIT 1;
    IF other IS NOT NULL AND EXISTS (SELECT FROM orochi_internal.nodes() OFFSET 1) THEN
        RAISE feature_not_supported USING MESSAGE = format('cannot write to local table %s, because it references distributed table %s', TG_RELID::regclass, other),
            HINT = 'Distribute the local table with orochi.create_distributed_table(), or drop the foreign key.';
    END IF;
    RETURN NULL;
END $function$;

COMMENT ON ACCESS METHOD columnar IS
    'columnar table access method with heap semantics';
COMMENT ON AGGREGATE orochi.histogram(double precision, double precision, double precision, integer) IS
    'counts of values below min, in each of nbuckets equal-width buckets, and at or above max';
COMMENT ON AGGREGATE orochi.reservoir_sample(anyelement, integer) IS
    'uniform random sample of the values (reservoir sampling)';
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, bigint, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an integer age, for integer time columns; new chunks are created columnar';
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, interval, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an interval; new chunks are created columnar';
COMMENT ON FUNCTION orochi.add_compression_policy(regclass, text, boolean, interval, timestamptz, text) IS
    'adds a policy that compresses chunks older than an age given as a string literal; new chunks are created columnar';
COMMENT ON FUNCTION orochi.add_job(text, interval, jsonb, timestamptz, boolean, text, boolean) IS
    'schedules a background job and returns its ID';
COMMENT ON FUNCTION orochi.add_node(text, integer) IS
    'adds a server to the cluster as a node; the first call creates the cluster';
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, bigint, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an integer age, for integer time columns';
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, interval, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an interval';
COMMENT ON FUNCTION orochi.add_retention_policy(regclass, text, boolean, interval, timestamptz, text, regclass) IS
    'adds a policy that drops chunks older than an age given as a string literal';
COMMENT ON FUNCTION orochi.alter_job(integer, interval, interval, integer, interval, boolean, jsonb, timestamptz, text, boolean) IS
    'changes the schedule or configuration of a job';
COMMENT ON FUNCTION orochi.approximate_row_count(regclass) IS
    'estimated row count of a table and its partitions, as of the last ANALYZE or VACUUM';
COMMENT ON FUNCTION orochi.by_range(name, bigint) IS
    'specifies the time column and integer chunk interval of a hypertable';
COMMENT ON FUNCTION orochi.by_range(name, interval) IS
    'specifies the time column and chunk interval of a hypertable';
COMMENT ON FUNCTION orochi.chunks_detailed_size(regclass) IS
    'disk usage of each chunk of a hypertable, in bytes';
COMMENT ON FUNCTION orochi.cluster_health() IS
    'Raft leader, quorum and reachability of each node';
COMMENT ON FUNCTION orochi.columnar_check(regclass) IS
    'verifies all stripes of a columnar table and reports corruption';
COMMENT ON FUNCTION orochi.columnar_compact_goal(regclass) IS
    'starts compacting a columnar table and returns the goal to pass to columnar_compact_step';
COMMENT ON FUNCTION orochi.columnar_compact_step(regclass, bigint) IS
    'runs one compaction step on a columnar table; returns true if more work may remain';
COMMENT ON FUNCTION orochi.columnar_handler(internal) IS
    'columnar table access method handler';
COMMENT ON FUNCTION orochi.columnar_salvage(anyelement) IS
    'returns the readable rows of a corrupted columnar table: SELECT * FROM orochi.columnar_salvage(NULL::my_table)';
COMMENT ON FUNCTION orochi.columnar_stats(regclass) IS
    'statistics per stripe and column of a columnar table: null count, distinct values, size and encodings';
COMMENT ON FUNCTION orochi.columnar_stripes(regclass) IS
    'stripes of a columnar table, with row count, deleted row count and size';
COMMENT ON FUNCTION orochi.compress_chunk(regclass, boolean, boolean, regclass) IS
    'converts a chunk to columnar storage, or recompresses a columnar chunk into full, sorted stripes';
COMMENT ON FUNCTION orochi.create_distributed_table(regclass, text, integer, text) IS
    'shards a table across the nodes by the hash of its distribution column';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, orochi.time_range, "any", boolean, boolean, boolean) IS
    'converts a table to a hypertable, with a time dimension from by_range';
COMMENT ON FUNCTION orochi.create_hypertable(regclass, text, "any", boolean, boolean, boolean, text, integer, regclass, text) IS
    'converts a table to a hypertable, which is partitioned by time into automatically created chunks';
COMMENT ON FUNCTION orochi.create_reference_table(regclass) IS
    'converts a table to a reference table, which is replicated to every node';
COMMENT ON FUNCTION orochi.decompress_chunk(regclass, boolean, regclass) IS
    'converts a columnar chunk to heap storage';
COMMENT ON FUNCTION orochi.get_shard_for_value(regclass, "any") IS
    'shard number for a value of the distribution column';
COMMENT ON FUNCTION orochi.hash_value("any") IS
    'distribution hash of a value; the shard number is this hash modulo the shard count';
COMMENT ON FUNCTION orochi.health() IS
    'runs the health checks: one row per finding, with its repair';
COMMENT ON FUNCTION orochi.hypertable_detailed_size(regclass) IS
    'table, index, TOAST and total size of a hypertable and its chunks, in bytes';
COMMENT ON FUNCTION orochi.hypertable_size(regclass) IS
    'total disk usage of a hypertable, including chunks and indexes, in bytes';
COMMENT ON FUNCTION orochi.move_chunk_to_tier(regclass, text) IS
    'moves a chunk to a storage tier: hot (heap), warm (columnar), cold (S3) or frozen (S3, readable only with orochi.read_frozen)';
COMMENT ON FUNCTION orochi.raft_node_status() IS
    'Raft state of this node';
COMMENT ON FUNCTION orochi.raft_step_down() IS
    'transfers Raft leadership to another node if this node is the leader';
COMMENT ON FUNCTION orochi.remove_node(integer) IS
    'removes a node that holds no shards from the cluster';
COMMENT ON FUNCTION orochi.remove_tiering_policy(regclass, boolean) IS
    'removes the tiering policy of a hypertable; chunks stay in their current tiers';
COMMENT ON FUNCTION orochi.set_chunk_time_interval(regclass, "any") IS
    'sets the time interval of new chunks of a hypertable';
COMMENT ON FUNCTION orochi.set_integer_now_func(regclass, text, boolean) IS
    'sets the function that returns the current time for a hypertable with an integer time column';
COMMENT ON FUNCTION orochi.set_tiering_policy(regclass, integer, integer, integer, integer, interval, timestamptz, text) IS
    'sets a policy that moves chunks to colder storage tiers as they age, and returns its job ID';
COMMENT ON FUNCTION orochi.shard_status(regclass) IS
    'node, size and status of each shard of a distributed table';
COMMENT ON FUNCTION orochi.show_chunks(regclass, "any", "any", "any", "any", regclass) IS
    'lists the chunks of a hypertable in time order';
COMMENT ON FUNCTION orochi.simd_level() IS
    'SIMD instruction set that this session uses';
COMMENT ON FUNCTION orochi.start_workers() IS
    'terminates unresponsive workers and starts the worker of this database at commit; CREATE EXTENSION calls it';
COMMENT ON FUNCTION orochi.tier_status(regclass) IS
    'storage tier of each chunk of a table, with its local and object store sizes';
COMMENT ON FUNCTION orochi.time_bucket(bigint, bigint, bigint) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(integer, integer, integer) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, date) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, date, interval) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, date, date) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamptz) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamptz, interval) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamptz, text, timestamptz, interval) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamptz, timestamptz) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamp) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamp, interval) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(interval, timestamp, timestamp) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.time_bucket(smallint, smallint, smallint) IS
    'start of the bucket that contains a timestamp, date or integer';
COMMENT ON FUNCTION orochi.undistribute_table(regclass) IS
    'converts a distributed or reference table to a local table on this node, keeping all rows';
COMMENT ON FUNCTION orochi.workers() IS
    'background workers of Orochi in all databases; error messages are shown to members of pg_monitor';
COMMENT ON PROCEDURE orochi.columnar_compact(regclass) IS
    'compacts a columnar table into full stripes, in short transactions';
COMMENT ON PROCEDURE orochi.policy_tiering(integer, jsonb) IS
    'moves the chunks of config.hypertable between storage tiers according to config.thresholds';
COMMENT ON SCHEMA orochi_internal IS
    'internal tables and support functions of Orochi; not for direct use';
COMMENT ON TABLE orochi_internal.distributed_transaction IS
    'two-phase commit decisions, kept until all participants have applied them';
COMMENT ON TYPE orochi.time_range IS
    'time dimension that by_range builds for create_hypertable';
COMMENT ON VIEW orochi.chunks IS
    'chunks of hypertables with their time ranges (start inclusive, end exclusive)';
COMMENT ON VIEW orochi.distributed_tables IS
    'distributed, single-shard and reference tables, with distribution column, shard count and co-location group';
COMMENT ON VIEW orochi.job_runs IS
    'history of job runs, including runs in progress';
COMMENT ON VIEW orochi.jobs IS
    'background jobs of the database';
COMMENT ON VIEW orochi.nodes IS
    'nodes of the cluster and their shard counts; a standalone server lists only itself';
COMMENT ON VIEW orochi.shards IS
    'shard placements of distributed tables; a standalone server is node 1';
COMMENT ON VIEW orochi.tier_transitions IS
    'history of tier moves for the chunks that the current user owns';

-- Must come last. Fills orochi_internal.node_identity on a cluster node, so that pg_upgrade can follow at once.
SELECT orochi_internal.cluster_request('"SaveRecord"');
