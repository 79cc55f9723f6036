\echo Use "ALTER EXTENSION orochi UPDATE" to load this file. \quit

CREATE FUNCTION orochi.set_part_schema(table_name regclass, schema_name text) RETURNS void
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'set_part_schema_wrapper';
COMMENT ON FUNCTION orochi.set_part_schema(regclass, text) IS 'keeps the chunks and shards of a table in another schema, or with NULL in its own';

CREATE FUNCTION orochi_internal.table_lock_request(request text) RETURNS text
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'table_lock_request_wrapper';

CREATE FUNCTION orochi.columnstore_handler(internal) RETURNS index_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'columnstore_handler_wrapper';
COMMENT ON FUNCTION orochi.columnstore_handler(internal) IS 'columnstore index access method handler';

CREATE FUNCTION orochi.columnstore_status(relation regclass)
    RETURNS TABLE (index_name regclass, table_name regclass, coverage double precision, blocks bigint, covered_blocks bigint,
        refreshable_blocks bigint, unvacuumed_blocks bigint, index_bytes bigint)
    LANGUAGE c VOLATILE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'columnstore_status_wrapper';
COMMENT ON FUNCTION orochi.columnstore_status(regclass) IS 'how much of its table each columnstore index covers';

CREATE FUNCTION orochi.columnstore_refresh(relation regclass) RETURNS bigint
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'columnstore_refresh_wrapper';
COMMENT ON FUNCTION orochi.columnstore_refresh(regclass) IS 'adds all vacuumed blocks to columnstore indexes, and returns the number of refreshed segments';

CREATE FUNCTION orochi.columnstore_check(relation regclass) RETURNS TABLE (index_name regclass, block bigint, problem text)
    LANGUAGE c VOLATILE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'columnstore_check_wrapper';
COMMENT ON FUNCTION orochi.columnstore_check(regclass) IS 'compares columnstore indexes with their tables, and returns the blocks that differ';

CREATE ACCESS METHOD columnstore TYPE INDEX HANDLER orochi.columnstore_handler;
COMMENT ON ACCESS METHOD columnstore IS 'columnar cache of a heap table, for analytical queries';
CREATE OPERATOR CLASS orochi.columnstore_ops DEFAULT FOR TYPE anyelement USING columnstore AS STORAGE anyelement;

CREATE FUNCTION orochi.columnstore_columns(table_name regclass) RETURNS name[]
    LANGUAGE sql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    -- Documents, arrays and other long values compress badly and are rarely aggregated. The narrowest columns fit first.
    SELECT array_agg(attname ORDER BY attnum) FROM (
        SELECT a.attname, a.attnum
        FROM pg_attribute a
        JOIN pg_class c ON c.oid = a.attrelid
        JOIN pg_namespace n ON n.oid = c.relnamespace
        JOIN pg_type t ON t.oid = a.atttypid,
        LATERAL (SELECT max(avg_width) AS width FROM pg_stats s
                 WHERE (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, a.attname)) s
        WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v'
          AND (a.attlen > 0 OR t.typcategory IN ('N', 'I', 'V') OR t.typcategory = 'S' AND coalesce(s.width, 0) <= 256)
        ORDER BY coalesce(nullif(a.attlen, -1), s.width, CASE t.typcategory WHEN 'N' THEN 8 ELSE 32 END), a.attnum
        LIMIT current_setting('max_index_keys')::integer) suitable
$$;
COMMENT ON FUNCTION orochi.columnstore_columns(regclass) IS 'the columns of a table that suit a columnstore index';

CREATE FUNCTION orochi.columnstore_definition(table_name regclass, is_concurrent boolean DEFAULT true) RETURNS text
    LANGUAGE plpgsql STABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    columns text := (SELECT string_agg(quote_ident(c), ', ' ORDER BY n)
                     FROM unnest(orochi.columnstore_columns(table_name)) WITH ORDINALITY AS u(c, n));
BEGIN
    IF columns IS NULL THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('table %s has no column that suits a columnstore index', table_name),
            HINT = 'Name the columns in CREATE INDEX.';
    END IF;
    RETURN format('CREATE INDEX %sON %s USING columnstore (%s)', CASE WHEN is_concurrent THEN 'CONCURRENTLY ' END, table_name, columns);
END
$$;
COMMENT ON FUNCTION orochi.columnstore_definition(regclass, boolean) IS 'the CREATE INDEX statement for a columnstore index on all suitable columns of a table';

CREATE FUNCTION orochi.create_columnstore_index(table_name regclass) RETURNS regclass
    LANGUAGE plpgsql VOLATILE STRICT PARALLEL UNSAFE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    existing oid[] := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = table_name);
BEGIN
    EXECUTE orochi.columnstore_definition(table_name, false);
    RETURN (SELECT max(indexrelid) FROM pg_index WHERE indrelid = table_name AND indexrelid <> ALL (existing));
END
$$;
COMMENT ON FUNCTION orochi.create_columnstore_index(regclass) IS 'creates a columnstore index on all suitable columns of a table';

CREATE FUNCTION orochi.explain_rebalance_plan(strategy text DEFAULT 'by_size', threshold float8 DEFAULT 0)
    RETURNS TABLE (colocation_group text, shard int, source_node int, target_node int, size_share float8, load_share float8, effect text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'explain_rebalance_plan_wrapper';
COMMENT ON FUNCTION orochi.explain_rebalance_plan IS 'the moves that rebalance_shards would make, and how they change the size and load of nodes';
REVOKE EXECUTE ON FUNCTION orochi.explain_rebalance_plan FROM PUBLIC;

CREATE FUNCTION orochi_internal.load_request(name text, member bigint) RETURNS bytea
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'load_request_wrapper';
CREATE FUNCTION orochi_internal.load_rows(name text) RETURNS bytea
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'load_rows_wrapper';

CREATE VIEW orochi.stat_statements AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('statements'), 'UTF8')::json)
        AS r (role_name name, toplevel boolean, query text, calls bigint, rows bigint, total_exec_time float8, mean_exec_time float8,
            min_exec_time float8, max_exec_time float8, stddev_exec_time float8, plans bigint, total_plan_time float8);
COMMENT ON VIEW orochi.stat_statements IS 'pg_stat_statements of all servers, without the statements that nodes send each other';

CREATE VIEW orochi.stat_shards AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('shards'), 'UTF8')::json)
        AS r (colocation_group text, shard int, node int, reads bigint, writes bigint, exec_time float8, share float8, average_load float8);
COMMENT ON VIEW orochi.stat_shards IS 'statements and execution time of each shard in the last minute';

CREATE VIEW orochi.stat_tenants AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('tenants'), 'UTF8')::json)
        AS r (colocation_group text, key text, tables regclass[], shard int, node int, reads bigint, writes bigint, exec_time float8, share float8);
COMMENT ON VIEW orochi.stat_tenants IS 'statements and execution time of the busiest distribution keys in the last minute';

CREATE FUNCTION orochi.reset_load_stats(statements boolean DEFAULT false) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'reset_load_stats_wrapper';
COMMENT ON FUNCTION orochi.reset_load_stats IS 'discards the statistics of shards and tenants on all servers, and optionally those of statements';

REVOKE EXECUTE ON FUNCTION orochi_internal.load_request, orochi.reset_load_stats FROM PUBLIC;
GRANT SELECT ON orochi.stat_statements, orochi.stat_shards, orochi.stat_tenants TO PUBLIC;
-- The rehearsal of a mirror's cutover.
ALTER TABLE orochi_internal.mirror_request DROP CONSTRAINT mirror_request_kind_check,
    ADD CONSTRAINT mirror_request_kind_check CHECK (kind IN ('wait', 'verify', 'cutover', 'unverified_cutover', 'rehearsal'));
CREATE PROCEDURE orochi.rehearse_cutover(name text, timeout interval DEFAULT NULL)
    LANGUAGE plpgsql AS $$ BEGIN CALL orochi_internal.await_mirror(name, 'rehearsal', timeout); END $$;
COMMENT ON PROCEDURE orochi.rehearse_cutover IS 'lists all that the cutover of a mirror would refuse, and changes nothing';
CREATE FUNCTION orochi.ignore_mirror_definition(name text, pattern text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ignore_mirror_definition_wrapper';
COMMENT ON FUNCTION orochi.ignore_mirror_definition IS 'adds to the definitions that may differ between a mirror and its source';
-- Pipelines: unmatched fields and empty columns.
ALTER TABLE orochi_internal.pipeline_warning ALTER message DROP NOT NULL, ADD field text, ADD field_type text, ADD empty_column text;

CREATE VIEW orochi_internal.pipeline_coverage WITH (security_barrier) AS
    SELECT p.pipeline_id, CASE WHEN w.field IS NULL THEN 'column' ELSE 'field' END AS kind, COALESCE(w.field, w.empty_column) AS name,
        CASE WHEN pg_catalog.starts_with(w.subject, 'match field ') AND c.relkind IN ('r', 'p', 'f') AND pg_catalog.octet_length(w.field) BETWEEN 1 AND 63
                AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attname = w.field)
                AND (pg_catalog.getdatabaseencoding() = 'UTF8' OR pg_catalog.strpos(w.field, '?') = 0)
            THEN pg_catalog.format('ALTER TABLE %I.%I ADD COLUMN %I %s', n.nspname, c.relname, w.field, pg_catalog.to_regtype(COALESCE(w.field_type, 'text'))) END AS statement
    FROM orochi_internal.pipeline p JOIN orochi_internal.pipeline_warning w USING (pipeline_id)
    JOIN pg_catalog.pg_class c ON c.oid = p.target JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    WHERE COALESCE(w.field, w.empty_column) IS NOT NULL AND pg_catalog.pg_has_role(p.owner, 'USAGE');
GRANT SELECT ON orochi_internal.pipeline_coverage TO PUBLIC;

CREATE FUNCTION orochi.pipeline_unmatched(pipeline_id bigint, OUT kind text, OUT name text, OUT statement text) RETURNS SETOF record
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT c.kind, c.name, c.statement FROM orochi_internal.pipeline_coverage c WHERE c.pipeline_id = pipeline_unmatched.pipeline_id
    UNION ALL SELECT r.* FROM orochi_internal.remote_pipeline_rows('pipeline_unmatched', pipeline_unmatched.pipeline_id) remote,
        json_to_record(remote) r (kind text, name text, statement text)
    ORDER BY 1, 2;
END;
COMMENT ON FUNCTION orochi.pipeline_unmatched(bigint) IS 'fields of a pipeline that match no column, and columns that have received no value';

CREATE FUNCTION orochi.infer_table(table_name text, location text, options jsonb DEFAULT '{}')
    RETURNS TABLE (definition text, source_type text, format text, pipeline_options jsonb)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'infer_table_wrapper';
COMMENT ON FUNCTION orochi.infer_table(text, text, jsonb) IS 'the CREATE TABLE statement and the pipeline options for the data files at a location';

CREATE FUNCTION orochi.create_table_from(table_name text, location text, options jsonb DEFAULT '{}', pipeline text DEFAULT NULL)
    RETURNS TABLE (rows bigint, pipeline_id bigint)
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_table_from_wrapper';
COMMENT ON FUNCTION orochi.create_table_from(text, text, jsonb, text) IS 'creates a table for the data files at a location, and loads them or starts a pipeline';

CREATE FUNCTION orochi_internal.has_single_row(row_count bigint) RETURNS boolean
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'has_single_row_wrapper';
