-- The conventions of timescaledb--2.8.99.sql apply.

\echo Use "ALTER EXTENSION timescaledb UPDATE" to load this file. \quit

SET LOCAL search_path = pg_catalog, pg_temp;

CREATE OR REPLACE FUNCTION _timescaledb_internal.create_hypertable(relation regclass, time_column text, partitioning_column text = NULL, number_partitions int = NULL,
    chunk_schema name = NULL, chunk_prefix name = NULL, chunk_interval text = NULL, default_indexes boolean = true, if_not_exists boolean = false,
    partitioning_func regproc = NULL, migrate_data boolean = false, chunk_target_size text = NULL, chunk_sizing_func regproc = NULL, time_function regproc = NULL,
    replication_factor int = NULL, OUT hypertable_id int, OUT schema_name name, OUT table_name name, OUT created boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.require_owner(relation),
        _timescaledb_internal.refuse('replication_factor', replication_factor IS NOT NULL, 'Use orochi.create_distributed_table().'),
        _timescaledb_internal.refuse('adaptive chunking', chunk_target_size NOT IN ('off', 'disable') OR chunk_sizing_func IS NOT NULL, 'Use chunk_time_interval.');
    IF time_function IS NOT NULL AND time_column IS NOT NULL THEN
        PERFORM _timescaledb_internal.require_cuid(relation, time_column, time_function);
        created := _timescaledb_internal.create_cuid_hypertable(relation, time_column, chunk_interval::bigint, default_indexes, if_not_exists, migrate_data);
    ELSIF jsonb_typeof(orochi_internal.literal_age(chunk_interval)) = 'number' THEN
        created := orochi.create_hypertable(relation, time_column, chunk_interval::bigint, default_indexes, if_not_exists, migrate_data);
    ELSE
        created := orochi.create_hypertable(relation, time_column, COALESCE(chunk_interval, _timescaledb_internal.default_interval(relation, time_column)),
            default_indexes, if_not_exists, migrate_data);
    END IF;
    IF created AND num_nonnulls(partitioning_column, number_partitions, partitioning_func) > 0 THEN
        PERFORM _timescaledb_internal.skip_dimension(relation, partitioning_column, number_partitions, false);
    END IF;
    -- TimescaleDB's default schema belongs to this extension, so it stands for Orochi's default.
    IF created AND chunk_schema <> '_timescaledb_internal' THEN
        PERFORM orochi.set_part_schema(relation, chunk_schema);
    ELSIF created AND chunk_schema IS NOT NULL THEN
        RAISE NOTICE 'schema "%" cannot hold the chunks of hypertable "%", skipping the associated schema', chunk_schema, relation;
    END IF;
    IF created AND chunk_prefix IS NOT NULL THEN
        RAISE NOTICE 'chunks have the name of hypertable "%", skipping the associated prefix', relation;
    END IF;
    SELECT r.id, r.schema_name, r.name INTO hypertable_id, schema_name, table_name FROM _timescaledb_internal.relations r WHERE r.oid = relation;
END $$;

CREATE OR REPLACE VIEW _timescaledb_catalog.hypertable AS
    SELECT id, schema_name, name AS table_name,
        COALESCE((SELECT l.label::name FROM pg_seclabel l WHERE l.objoid = h.oid AND l.provider = 'orochi_part_schema'), schema_name) AS associated_schema_name,
        name AS associated_table_prefix, 1::smallint AS num_dimensions, compression_enabled::int::smallint AS compression_state
    FROM _timescaledb_internal.hypertables h;
