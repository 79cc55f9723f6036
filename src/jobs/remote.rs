//! The jobs of other nodes.

use super::as_catalog_owner;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::session::hosted::directory::Directory;
use crate::cluster::session::hosted::rows;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, identity};
use crate::pg::spi;
use const_format::formatcp;
use pgrx::prelude::*;
use std::cell::Cell;

pub const JOBS: Directory = Directory {
    noun: "job",
    sequence: "orochi_internal.job_job_id_seq",
    lookup: formatcp!("SELECT concat((SELECT proc || ' ' || hypertable::text FROM {CLUSTER_TABLES} d WHERE objoid = hypertable))
        FROM orochi_internal.job WHERE job_id = $1::bigint AND (hypertable IS NULL OR pg_table_is_visible(hypertable) IS NOT NULL)"),
};

/// The jobs of which other nodes have no copy.
const UNSHARED: &str = formatcp!(
    "SELECT ARRAY(SELECT job_id FROM orochi_internal.job
    WHERE NOT EXISTS (SELECT FROM {CLUSTER_TABLES} d WHERE objoid = hypertable))"
);

thread_local! {
    /// The job that this worker runs. It can alter or delete itself even if its ID is ambiguous.
    pub static RUNNING_JOB: Cell<Option<i32>> = const { Cell::new(None) };
}

pub enum Location {
    /// With the ID of this node's copy, which differs for a policy from version 0.3.0.
    Here(i32),
    Remote(NodeId),
}

pub fn locate(job: i32) -> Location {
    if RUNNING_JOB.get() == Some(job) {
        return Location::Here(job);
    }
    let Some(host) = JOBS.remote_host(job.into()) else { return Location::Here(job) };
    let query = "SELECT job_id FROM orochi_internal.job WHERE proc || ' ' || hypertable::text = $1";
    as_catalog_owner(|| spi::one(query, &[host.copy_of.into()])).map_or(Location::Remote(host.node), Location::Here)
}

/// The owner and the statement of another node's job, which the current user wants to run.
pub fn statement(node: NodeId, job: i32) -> (Oid, String) {
    let query = "SELECT unnest(ARRAY[pg_get_userbyid(owner)::text, orochi_internal.job_statement(j)]) FROM orochi_internal.job j WHERE job_id = $1 AND hypertable IS NULL";
    let found = as_catalog_owner(|| Vec::from_iter(rows::read(node, query, &[&job.to_string()]).or_raise()));
    let Ok([owner, statement]) = <[_; 2]>::try_from(found) else {
        OrochiError::Unsupported {
            what: format!("cannot run job {job} here, because it is a policy that only node {node} has"),
            hint: Some("Use orochi.alter_job() with next_start => now()."),
        }
        .raise()
    };
    let owner = identity::role_oid(Some(&owner));
    if !server::has_privileges_of(owner) {
        OrochiError::Forbidden { what: format!("must be owner of job {job}") }.raise();
    }
    (owner, statement)
}

/// The rows that other nodes add to a view, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_job_rows(view_name text) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 10 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_job_rows(view_name: &str) -> SetOfIterator<'static, String> {
    match view_name {
        "jobs" => SetOfIterator::new(rows::of_view("jobs", |node| {
            let ids: String = as_catalog_owner(|| rows::read(node, UNSHARED, &[]).map(Iterator::collect))?;
            let query = "SELECT to_json(j) FROM (SELECT *, pg_get_userbyid(owner) AS owner_name FROM orochi.jobs WHERE job_id = ANY ($1)) j";
            rows::read(node, query, &[&ids])
        })),
        "job_runs" => SetOfIterator::new(rows::of_view("job_runs", |node| {
            rows::read(node, "SELECT to_json(r) FROM orochi.job_runs r", &[])
        })),
        other => rows::unknown_view(other).raise(),
    }
}
