//! Jobs in dumps. `dump.sql` has the table that pg_dump reads and writes; these functions know who asks.

use super::as_keeper;
use super::sql::{check, done};
use crate::pg::server;
use crate::workers;
use pgrx::prelude::*;

/// The jobs of whom the current user has the rights, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.jobs_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn jobs_to_dump() -> SetOfIterator<'static, String> {
    let reader = server::current_user();
    let query = "SELECT orochi_internal.jobs_of($1)";
    let jobs = as_keeper(|| {
        Spi::connect(|client| {
            let found = client.select(query, None, &[reader.into()])?;
            found.filter_map(|row| row.get::<String>(1).transpose()).collect::<Result<Vec<_>, spi::Error>>()
        })
    });
    SetOfIterator::new(done(jobs))
}

/// Makes a job of what [`jobs_to_dump`] has returned.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.restore_job(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn restore_job(dumped: &str) {
    server::forbid_if_read_only(c"orochi_internal.restore_job()");
    let reader = server::current_user();
    let statement = "SELECT orochi_internal.restore_job_for($1::jsonb, $2)";
    let restored = as_keeper(|| Spi::get_one_with_args::<i32>(statement, &[dumped.into(), reader.into()]));
    // A policy whose hypertable is not there is left out.
    if let Some(job) = done(restored) {
        check(job);
        workers::ask_at_commit();
    }
}

extension_sql_file!("dump.sql", name = "dump", requires = ["policies", jobs_to_dump, restore_job]);
