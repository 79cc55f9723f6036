//! Tells Orochi's own statements from those of users in `pg_stat_statements`, by their query IDs.
//!
//! The protocol gets no ID, and so no entry. Fragments and the queries of background workers keep an entry, because it has the
//! buffer and WAL usage of this server. Their IDs are marked, so that `orochi.stat_statements` can leave them out.

use super::is_internal;
use crate::cluster::failover::fence::ADMITTED_APPLICATIONS;
use crate::pg::node::{Ref, child, set};
use crate::pg::pg_sys::{NodeTag, Query};
use crate::pg::server::{session_settings, worker};
use crate::pg::statement;
use std::ffi::CStr;

/// How the requests of a coordinator begin, as opposed to the fragments of a user's statement.
const REQUEST_PREFIX: &[u8] = b"SELECT orochi_internal.";
/// The upper 24 bits of a marked ID. One in 16 million statements of users has them by chance.
pub const INTERNAL_MARK: i64 = 0x4F_52_4F;
pub const MARK_SHIFT: u32 = 40;

/// For an analyzed statement that has an ID. `received` is its text, if this participant has received that from a coordinator. Raises nothing.
pub fn classify(query: Ref<Query>, received: Option<&CStr>) {
    if received.is_some_and(|text| is_protocol(query, text)) {
        set!(query, queryId = 0);
    } else if received.is_some() || is_own(query) {
        let hash = i64::from_ne_bytes(query.queryId.to_ne_bytes()) & ((1 << MARK_SHIFT) - 1);
        let marked = INTERNAL_MARK << MARK_SHIFT | hash;
        // The field is unsigned before PostgreSQL 18.
        set!(query, queryId = bytemuck::cast::<i64, QueryId>(marked));
    }
}

#[cfg(feature = "pg18")]
type QueryId = i64;
#[cfg(not(feature = "pg18"))]
type QueryId = u64;

/// Before PostgreSQL 17, each PREPARE TRANSACTION and COMMIT PREPARED would get its own entry, and evict those of users.
fn is_protocol(query: Ref<Query>, text: &CStr) -> bool {
    let is_transaction_control = child!(query.utilityStmt).is_some_and(|it| it.tag() == NodeTag::T_TransactionStmt);
    let start = usize::try_from(query.stmt_location).unwrap_or(0);
    let own_text = text.to_bytes().get(start..).unwrap_or_default().trim_ascii_start();
    is_transaction_control || own_text.starts_with(REQUEST_PREFIX)
}

/// The statements of a user's function are the user's, on whichever node it runs. So are those of a job.
fn is_own(query: Ref<Query>) -> bool {
    statement::is_deparsed(query.stmt_location) || worker::is_own() || is_internal() || is_administrative_session()
}

/// Whether this is a session of Raft, `health()` or `orochi_ctl`.
fn is_administrative_session() -> bool {
    ADMITTED_APPLICATIONS.iter().any(|name| session_settings::equals(c"application_name", name))
        && session_settings::equals(c"is_superuser", c"on")
}
