//! SQL functions for time series that work on any table.

pub mod bucket_pruning;
mod buckets;
mod clocks;
pub mod enum_renames;
mod first_last;
mod first_last_state;
pub mod gapfill;
mod grid;
mod histogram;
mod histogram_state;
mod other_nodes;
mod sizes;
mod time_bucket;

use crate::pg::server;

pgrx::extension_sql!(
    r#"
CREATE SCHEMA orochi_internal;
COMMENT ON SCHEMA orochi_internal IS 'internal tables and support functions of Orochi; not for direct use';
CREATE FUNCTION orochi_internal.fix_script_settings() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'fix_script_settings_wrapper';
SELECT orochi_internal.fix_script_settings();
DROP FUNCTION orochi_internal.fix_script_settings();
"#,
    name = "internal_schema",
    bootstrap
);

/// For a script that the utility hook has not seen coming: without preloading, or under another extension's CASCADE.
/// The script is already parsed, so its backslashes must be in `E''` strings. Scripts declare this function only while they call it.
#[pgrx::pg_extern(sql = false)]
fn fix_script_settings() {
    if server::in_extension_script() {
        server::extension_script::fix_settings();
    }
}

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
