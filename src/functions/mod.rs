//! SQL functions for time series that work on any table.

pub mod bucket_pruning;
mod buckets;
mod clocks;
mod first_last;
mod first_last_state;
pub mod gapfill;
mod grid;
mod histogram;
mod histogram_state;
mod remote_sizes;
mod sizes;
mod time_bucket;

pgrx::extension_sql!(
    r#"
CREATE SCHEMA orochi_internal;
COMMENT ON SCHEMA orochi_internal IS 'internal tables and support functions of Orochi; not for direct use';
"#,
    name = "internal_schema",
    bootstrap
);

// PostgreSQL checks the privileges on support functions for the aggregate's owner, and job workers are superusers.
// docs/reference/public-functions.md lists what stays public.
pgrx::extension_sql!(
    r#"
DO $$
DECLARE
    part regprocedure;
BEGIN
    FOR part IN SELECT p.oid FROM pg_catalog.pg_proc p WHERE p.pronamespace = 'orochi_internal'::regnamespace
        AND (p.prorettype = 'internal'::regtype OR 'internal'::regtype = ANY (p.proargtypes::oid[])
            OR p.proname = ANY ('{first_last_result, histogram_add, histogram_merge, next_start, end_run, schedule, begin_run, job_statement, end_lost_runs, next_job,
                jobs_of, restore_job_for}'))
    LOOP
        EXECUTE format('REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC', part);
    END LOOP;
END $$;
"#,
    name = "parts_for_nobody",
    requires = [
        "first_last",
        "histogram",
        "jobs",
        "dump",
        "hyperloglog_aggregates",
        "tdigest_aggregates",
        "reservoir_sample",
        "vector_indexes"
    ]
);
