-- What the proxy of the mode "columnstore" calls between the statements of a test, in the test's session and with any role.
CREATE SCHEMA orochi_upstream;
GRANT USAGE ON SCHEMA orochi_upstream TO PUBLIC;

-- The name changes with the number of columns, so that ADD COLUMN leads to a new index.
CREATE FUNCTION orochi_upstream.index_tables() RETURNS void LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET default_tablespace = '' SET session_replication_role = replica SET lock_timeout = '100ms'
    SET enable_hashjoin = on SET enable_seqscan = on SET max_parallel_workers_per_gather = 0 AS $$
DECLARE
    t record;
    outdated regclass;
BEGIN
    FOR t IN
        SELECT c.oid::regclass AS name, index_name, (
            SELECT string_agg(quote_ident(attname), ', ') FROM (
                SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v'
                ORDER BY attnum LIMIT 32) a) AS columns
        FROM pg_class c, LATERAL (SELECT ('columnstore_' || c.oid || '_' || relnatts)::name AS index_name) n
        WHERE c.oid >= 16384 AND relkind IN ('r', 'm') AND relnamespace <> 'orochi'::regnamespace AND NOT pg_is_other_temp_schema(relnamespace)
            AND relam = (SELECT oid FROM pg_am WHERE amname = 'heap') AND NOT EXISTS (SELECT FROM pg_class WHERE relname = index_name)
    LOOP
        CONTINUE WHEN t.columns IS NULL;
        BEGIN
            FOR outdated IN SELECT oid FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid = t.name AND relname ~ '^columnstore_' LOOP
                EXECUTE format('DROP INDEX %s', outdated);
            END LOOP;
            EXECUTE format('CREATE INDEX %I ON %s USING columnstore (%s)', t.index_name, t.name, t.columns);
            RAISE LOG 'columnstore mode: indexed %', t.name;
        EXCEPTION WHEN object_in_use OR lock_not_available OR read_only_sql_transaction THEN
            -- The table has open cursors or pending trigger events. A later call tries again.
            NULL;
        END;
    END LOOP;
END
$$;

-- The indexed tables with one of these names, and their descendants.
CREATE FUNCTION orochi_upstream.indexed_tables(names name[]) RETURNS SETOF text LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET max_parallel_workers_per_gather = 0 AS $$
BEGIN
    RETURN QUERY WITH RECURSIVE family(oid) AS (
            SELECT oid FROM pg_class WHERE relname = ANY (names) AND NOT pg_is_other_temp_schema(relnamespace)
            UNION SELECT inhrelid FROM pg_inherits, family WHERE inhparent = family.oid)
        SELECT DISTINCT indrelid::regclass::text FROM family JOIN pg_index ON indrelid = family.oid JOIN pg_class i ON i.oid = indexrelid
        WHERE relname ~ '^columnstore_' AND NOT pg_is_other_temp_schema(relnamespace);
END
$$;

CREATE FUNCTION orochi_upstream.refresh(tables text[]) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
    SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    t regclass;
    finding record;
BEGIN
    FOREACH t IN ARRAY tables LOOP
        -- A refresh would repair a block that has missed a change.
        FOR finding IN SELECT * FROM orochi.columnstore_check(t) LOOP
            RAISE 'columnstore index differs from its table: %', finding;
        END LOOP;
        PERFORM orochi.columnstore_refresh(t);
    END LOOP;
END
$$;
