//! Dump and restore of jobs. `dump.sql` defines the table that pg_dump uses, and these functions identify the calling
//! role.

use super::remote::JOBS;
use super::sql::check;
use super::{as_catalog_owner, copies};
use crate::cluster::session::hosted::{self, rows};
use crate::cluster::transport::node_query;
use crate::pg::error::OrRaise;
use crate::pg::{server, spi};
use crate::workers;
use pgrx::prelude::*;
use std::collections::BTreeSet;

/// If job `$1`, dumped as `$2`, is a policy of a distributed hypertable, restores it on the other nodes with a number that is free there.
const COPY_POLICY: &str = "SELECT orochi_internal.run_on_others(orochi_internal.policy_hypertable(config), format(
        $$SELECT orochi_internal.restore_job((%L::jsonb || jsonb_build_object('job_id', (SELECT greatest(max(job_id) + 1, 1000) FROM orochi.jobs)))::text)$$, $2))
    FROM orochi.jobs WHERE job_id = $1 AND proc IN ('orochi.policy_retention', 'orochi.policy_compression', 'orochi.policy_merge', 'orochi.policy_tiering', 'orochi.policy_refresh_continuous_aggregate')";

/// The policies of dropped tables would keep their IDs until the scheduler's next round.
pub(super) const DELETE_ORPHANS: &str = "DELETE FROM orochi_internal.job WHERE hypertable IS NOT NULL AND NOT EXISTS (SELECT FROM pg_class WHERE oid = hypertable)";

/// The jobs of roles whose privileges the current user has, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.jobs_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn jobs_to_dump() -> SetOfIterator<'static, String> {
    let reader = server::current_user();
    let query = "SELECT orochi_internal.jobs_of($1)";
    let mut jobs: Vec<String> = as_catalog_owner(|| spi::column(query, &[reader.into()]));
    for node in rows::dumped_nodes() {
        // Other nodes' policies are copies, or belong to tables that are not dumped.
        let query = "SELECT job FROM orochi_internal.jobs_to_dump() job WHERE job::jsonb ->> 'hypertable' IS NULL";
        jobs.extend(rows::read(node, query, &[]).or_raise());
    }
    let ids = Vec::from_iter(jobs.iter().map(|job| id_of(job)));
    let (mut last, mut seen) = (ids.iter().copied().max().unwrap_or_default(), BTreeSet::new());
    for (job, id) in jobs.iter_mut().zip(ids).filter(|(_, id)| !seen.insert(*id)) {
        last += 1;
        warning!("several nodes have a job {id}, so one is dumped as job {last}");
        *job = with_id(job, last);
    }
    SetOfIterator::new(jobs)
}

fn id_of(dumped: &str) -> i64 {
    as_catalog_owner(|| spi::one("SELECT ($1::jsonb ->> 'job_id')::bigint", &[dumped.into()])).unwrap_or_default()
}

fn with_id(dumped: &str, id: i64) -> String {
    let query = "SELECT ($1::jsonb || jsonb_build_object('job_id', $2))::text";
    as_catalog_owner(|| spi::one(query, &[dumped.into(), id.into()])).unwrap_or_default()
}

/// Gives a job a new ID if any node uses its own. A job that has already been restored is an error.
fn renumbered(dumped: &str) -> Option<String> {
    let (map, id) = (hosted::in_scope()?, id_of(dumped));
    let hosts = JOBS.hosts(id).found;
    let query = "SELECT '' FROM orochi_internal.job WHERE job_id = $1::bigint AND hypertable IS NULL AND proc = $2::jsonb ->> 'proc'";
    for host in &hosts {
        if !as_catalog_owner(|| node_query::run(&map, host.node, query, &[&id.to_string(), dumped]))
            .or_raise()
            .is_empty()
        {
            JOBS.duplicate(id, host.node).raise();
        }
    }
    (!hosts.is_empty()).then(|| with_id(dumped, JOBS.allocate()))
}

/// Restores a job from the output of [`jobs_to_dump`].
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.restore_job(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn restore_job(dumped: &str) {
    server::forbid_if_read_only(c"orochi_internal.restore_job()");
    let reader = server::current_user();
    as_catalog_owner(|| spi::run(DELETE_ORPHANS));
    let renumbered = renumbered(dumped);
    let dumped = renumbered.as_deref().unwrap_or(dumped);
    let statement = "SELECT orochi_internal.restore_job_for($1::jsonb, $2)";
    let restored = as_catalog_owner(|| spi::execute_one::<i32>(statement, &[dumped.into(), reader.into()]));
    // A policy whose hypertable is missing is skipped.
    if let Some(job) = restored {
        check(job);
        hold_back(job, dumped);
        workers::ask_at_commit();
        let copy = || spi::run_with(COPY_POLICY, &[job.into(), dumped.into()]);
        server::with_system_names(|| hosted::locally(copy));
        copies::share_id(job);
    }
}

/// Keeps the jobs of a job's owner from starting until this session ends, since the rest of the dump is still to come.
///
/// `add_node` marks the policies that it copies as `live`.
fn hold_back(job: i32, dumped: &str) {
    let query = "SELECT (SELECT owner::oid FROM orochi.jobs WHERE job_id = $1 AND NOT $2::jsonb ? 'live')";
    if let Some(owner) = as_catalog_owner(|| spi::execute_one(query, &[job.into(), dumped.into()])) {
        server::restored::hold_back_jobs(owner);
    }
}

extension_sql_file!("dump.sql", name = "dump", requires = ["policies", jobs_to_dump, restore_job]);
