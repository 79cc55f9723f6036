//! The requests that the coordinator sends to every node, itself included.

use super::gates;
use super::targets::Target;
use crate::cluster::metadata::map::Version;
use crate::cluster::participant;
use crate::cluster::transport::rpc::{Mode, Rpc};
use crate::pg::LockMode;
use crate::pg::catalog::{invalidation, lookup, names};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server;
use crate::pg::storage::locks::try_lock_relation;
use pgrx::pg_extern;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::ffi::CString;
use std::time::Duration;

/// A [`Target`] by its name, because OIDs differ between nodes.
#[derive(Serialize, Deserialize)]
pub struct Table {
    schema: CString,
    name: CString,
    mode: i32,
}

impl Table {
    pub fn of(target: &Target) -> Self {
        Self {
            schema: names::schema(lookup::relation_schema(target.relation)).unwrap_or_default(),
            name: names::relation(target.relation).unwrap_or_default(),
            mode: target.mode.raw(),
        }
    }

    /// `None` if this node has no such relation. The statement itself deals with that.
    fn find(&self) -> Option<Target> {
        let modes = [LockMode::Share, LockMode::ShareRowExclusive, LockMode::Exclusive, LockMode::AccessExclusive];
        let mode = modes.into_iter().find(|mode| mode.raw() == self.mode)?;
        Some(Target { relation: lookup::relation(&self.schema, &self.name)?, mode })
    }
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Takes the locks that are free. The answer has the positions of the others.
    Try(Vec<Table>),
    /// Begins a wait for these locks, which lasts until [`Self::End`] or the rollback of the subtransaction.
    Begin(Vec<Table>),
    /// Closes the gates, and lets these processes pass. The answer is a report.
    Poll {
        admit: Vec<i32>,
    },
    /// Takes the locks ahead of the gates. The answer is false after a timeout.
    Lock {
        timeout: Duration,
    },
    End,
}

impl Rpc for Request {
    const CALL: &str = "SELECT orochi_internal.table_lock_request($1)";

    fn mode(&self) -> Mode {
        Mode::Writing
    }

    fn since(&self) -> Version {
        Version::V4
    }

    /// The coordinator has checked the user's privileges.
    fn check_privilege(_: Option<&Self>) -> Result<(), OrochiError> {
        participant::require_coordinator("function table_lock_request")
    }

    fn execute(&self) -> Result<serde_json::Value, OrochiError> {
        invalidation::accept_messages();
        match self {
            Self::Try(tables) => return Ok(json!(try_lock(tables))),
            Self::Poll { admit } => return Ok(json!(gates::poll(admit))),
            Self::Lock { timeout } => return Ok(json!(gates::lock(*timeout))),
            Self::Begin(tables) => gates::begin(tables.iter().filter_map(Table::find).collect())?,
            Self::End => gates::end(),
        }
        Ok(serde_json::Value::Null)
    }
}

fn try_lock(tables: &[Table]) -> Vec<usize> {
    let is_contended =
        |table: &Table| table.find().is_some_and(|target| !try_lock_relation(target.relation, target.mode));
    tables.iter().enumerate().filter(|(_, table)| is_contended(table)).map(|(position, _)| position).collect()
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.table_lock_request(request text) RETURNS text
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn table_lock_request(request: &str) -> String {
    server::forbid_in_recovery(c"orochi_internal.table_lock_request()");
    Request::accept(request).and_then(|request| request.execute()).or_raise().to_string()
}
