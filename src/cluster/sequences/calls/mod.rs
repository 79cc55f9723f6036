//! Sequence functions on a cluster.
//!
//! - [`functions`] replaces the built-in ones, and [`rewrite`] what has no function call: identity columns and scans of sequences.
//! - [`counter`] reaches the counter of a [single-counter sequence](crate::cluster::sequences::home). [`prefetch`] batches that for bulk loads.
//! - [`copy`] covers the defaults of COPY.

pub mod copy;
pub(in crate::cluster) mod counter;
mod functions;
mod prefetch;
pub mod rewrite;

pub use prefetch::abandon;

use super::{home, values};
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, database};
use crate::pg::transaction::sequence_wal;
use pgrx::{PgSqlErrorCode, pg_guard};

/// Called between queries and at the end of a statement. Unguarded: it owns nothing.
#[inline]
pub fn synchronize() {
    #[pg_guard]
    extern "C-unwind" fn run() {
        if server::in_transaction() {
            prefetch::release().or_raise();
            values::report();
        }
    }
    if values::is_used() && (prefetch::is_active() || values::has_unreported()) {
        run();
    }
}

/// A parked copy with CYCLE wraps around instead of failing, so a transaction that has drawn from it must not commit.
#[pg_guard]
pub extern "C-unwind" fn check_parked_copies() {
    if database::current() == Oid::INVALID
        || server::in_recovery()
        || crate::cluster::session::multi_node_map().is_none()
    {
        return;
    }
    for sequence in sequence_wal::cycling_in_use() {
        if home::remote_node_of(sequence).is_some() && !home::is_parked(sequence) {
            not_redirected(sequence).raise();
        }
    }
}

/// The error for a use of a parked copy.
pub fn not_redirected(sequence: Oid) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot use sequence {} in this context on this node", relations::sql_name(sequence)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: format!("Its counter is on node {}.", home::node_of(sequence).unwrap_or_default()),
        hint: Some("Use it in a query or in a PL/pgSQL function, or connect to that node."),
    }
}
