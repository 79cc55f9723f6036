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
