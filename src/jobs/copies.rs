//! The policy of a distributed hypertable has a job on every node. These copies change together.

use super::as_catalog_owner;
use crate::cluster::ddl::{self, call_propagation};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::{map, settings};
use crate::cluster::session::hosted;
use crate::partitioning::parts::{self, Conversion};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{server, spi};
use const_format::formatcp;
use pgrx::PgSqlErrorCode;
use pgrx::datum::DatumWithOid;

const RETENTION: &str = "orochi.policy_retention";

/// A node's job of procedure `$2` for the hypertable `$1`.
const COPY: &str =
    "FROM orochi.jobs WHERE proc = $2 AND orochi_internal.policy_hypertable(config) = pg_catalog.to_regclass($1)";

/// The arguments `$2` to `$10` of `alter_job` for job `$1` as text. The config names its hypertable, whose OID differs between nodes.
const ARGUMENTS: &str = "SELECT ARRAY[$2::text, $3::text, $4::text, $5::text, $6::text, CASE WHEN $7 IS NOT NULL THEN config::text END, $8::text, $9::text, $10::text]
    FROM orochi.jobs WHERE job_id = $1";

pub struct Copies {
    table: Oid,
    procedure: String,
    /// Whether it is the refresh policy that a continuous aggregate is created with.
    is_default: bool,
}

impl Copies {
    /// `None` unless the job is a policy that other nodes have too.
    fn find(job: i32) -> Option<Self> {
        let query = "SELECT hypertable::oid, proc, coalesce(config ? 'default', false) FROM orochi_internal.job WHERE job_id = $1 AND hypertable IS NOT NULL";
        let read =
            |row: &spi::Row| Some(Self { table: row.value(1), procedure: row.value(2), is_default: row.value(3) });
        map::current().ok()??;
        as_catalog_owner(|| spi::first(query, &[job.into()], read))
            .filter(|found| Distribution::of(found.table).is_some())
    }

    /// The copies that have to follow a change of this job. Takes the DDL lock, so call it before the job is locked.
    pub fn to_change(job: i32) -> Option<Self> {
        let copies = (settings::ddl_propagation() && !ddl::is_here()).then(|| Self::find(job))??;
        call_propagation::lock_ddl(copies.table);
        Some(copies)
    }

    fn run(&self, call: &str, parameters: Vec<Option<String>>) {
        let parameters: Vec<_> = [Some(self.procedure.clone())].into_iter().chain(parameters).collect();
        // The other nodes must not pass the change on.
        let statement = format!("SELECT orochi_internal.run_here({call}, 'pg_catalog') {COPY}");
        call_propagation::ask(self.table, &statement, &parameters);
    }

    /// `arguments` are those of `alter_job`, which this node has already applied.
    pub fn alter(&self, arguments: &[DatumWithOid]) {
        let texts = as_catalog_owner(|| server::with_portable_text(|| spi::one(ARGUMENTS, arguments)));
        let call = "format('SELECT orochi.alter_job(%s, %L, %L, %L, %L, %L, %L, %L, %L, %L)', job_id,
            $3::text, $4::text, $5::text, $6::text, $7::text, $8::text, $9::text, $10::text, $11::text)";
        self.run(call, texts.unwrap_or_default());
    }

    /// A default policy is deleted when it is replaced, and the other nodes have their new one by then.
    pub fn delete(&self) {
        let call =
            "CASE WHEN config ? 'default' OR NOT $3::bool THEN format('SELECT orochi.delete_job(%s)', job_id) END";
        self.run(call, vec![Some(self.is_default.to_string())]);
    }
}

/// Gives the new copies of a policy the ID that it has on this node.
pub fn share_id(job: i32) {
    let Some(Copies { table, procedure, .. }) = hosted::cluster().and_then(|_| Copies::find(job)) else { return };
    let statement = "UPDATE orochi_internal.job j SET job_id = $3 WHERE hypertable = to_regclass($1) AND proc = $2
        AND NOT EXISTS (SELECT FROM orochi_internal.job WHERE job_id = $3) AND NOT EXISTS (SELECT FROM orochi_internal.job_run WHERE job_id = j.job_id)";
    as_catalog_owner(|| call_propagation::ask(table, statement, &[Some(procedure), Some(job.to_string())]));
}

/// Distributing a hypertable copies its policies, and those of its continuous aggregates.
pub fn around_conversion(kind: Conversion, table: Oid, convert: &mut dyn FnMut()) {
    if kind != Conversion::Distribution || hosted::cluster().is_none() {
        return convert();
    }
    let query = formatcp!(
        "SELECT array_agg(job_id) FROM orochi_internal.job
        WHERE hypertable IS NOT NULL AND NOT EXISTS (SELECT FROM {CLUSTER_TABLES} d WHERE objoid = hypertable)"
    );
    let local_policies = as_catalog_owner(|| spi::one::<Vec<i32>>(query, &[]));
    convert();
    local_policies.into_iter().flatten().for_each(share_id);
    // The copies of a table that has become local would clash with new ones.
    if parts::is_hypertable(table)
        && Distribution::of(table).is_none()
        && let Some(nodes) = ddl::AllNodes::connect().or_raise()
    {
        as_catalog_owner(|| nodes.run(super::dump::DELETE_ORPHANS, "pg_catalog, pg_temp")).or_raise();
    }
}

/// Retention drops the chunks of all nodes, so it runs only if every copy agrees. Version 0.3.0 let them diverge.
pub fn require_agreement(job: i32) -> Result<(), OrochiError> {
    let Some(Copies { table, procedure, .. }) = Copies::find(job).filter(|copies| copies.procedure == RETENTION) else {
        return Ok(());
    };
    let query =
        format!("SELECT coalesce((SELECT (config - 'hypertable')::text {COPY} AND scheduled), 'no scheduled policy')");
    let name = relations::sql_name(table);
    let theirs = server::with_setting(c"lock_timeout", Some(c"5s"), || {
        call_propagation::ask(table, &query, &[Some(procedure.clone())])
    });
    let own = spi::one::<String>(&query, &[name.as_str().into(), procedure.into()]).unwrap_or_default();
    theirs.into_iter().find(|config| *config != own).map_or(Ok(()), |other| {
        Err(OrochiError::OperationFailed {
            what: format!("retention of hypertable {name} is suspended, because its policy differs between nodes"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!(
                "This node has {own}, and another has {other}. Remove the policy, and add it again if it is wanted."
            ),
            hint: None,
        })
    })
}
