-- What pg_dump keeps of jobs. The roles who call it must not see what others tell their jobs, and tables with row security it refuses to dump. So this table is always empty:
-- its data is what a function tells the role that asks, and a row that is written to it becomes a job. Dumps by version 0.1.0 have rows of orochi_internal.job instead.
CREATE TABLE orochi_internal.dumped_job (job text);
ALTER TABLE orochi_internal.dumped_job REPLICA IDENTITY FULL;
GRANT SELECT, INSERT ON orochi_internal.dumped_job TO PUBLIC;
SELECT pg_catalog.pg_extension_config_dump('orochi_internal.dumped_job', 'WHERE false UNION ALL SELECT orochi_internal.jobs_to_dump()');

-- The jobs of whom a role has the rights, or all if it may read everything.
CREATE FUNCTION orochi_internal.jobs_of(reader oid) RETURNS SETOF text
    LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT (to_jsonb(j) || jsonb_build_object('owner', pg_get_userbyid(orochi_internal.job_owner(j)), 'config', orochi_internal.job_config(j)))::text
        FROM orochi_internal.job j
        WHERE (pg_has_role(reader, orochi_internal.job_owner(j), 'USAGE') OR pg_has_role(reader, 'pg_read_all_data', 'USAGE'))
            AND (j.hypertable IS NULL OR pg_table_is_visible(j.hypertable) IS NOT NULL)
        ORDER BY j.job_id;
END;

-- Makes a job again for a role, and returns its number. What that may not do in the name of the owner it gets for itself, to look at.
CREATE FUNCTION orochi_internal.restore_job_for(dumped jsonb, reader oid) RETURNS int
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

CREATE FUNCTION orochi_internal.restore_dumped_job() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM orochi_internal.restore_job(NEW.job);
    RETURN NULL;
END $$;
CREATE TRIGGER restore BEFORE INSERT ON orochi_internal.dumped_job FOR EACH ROW EXECUTE FUNCTION orochi_internal.restore_dumped_job();
ALTER TABLE orochi_internal.dumped_job ENABLE ALWAYS TRIGGER restore;
