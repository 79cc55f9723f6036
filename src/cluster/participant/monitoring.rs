//! Keeps the nodes' own statements out of `pg_stat_statements`, which ignores a statement without a query ID.

use crate::pg::node::{Ref, child, set};
use crate::pg::pg_sys::{NodeTag, Query};
use std::ffi::CStr;

/// How the requests of a coordinator begin, as opposed to the fragments of a user's statement.
const REQUEST_PREFIX: &[u8] = b"SELECT orochi_internal.";

/// For a statement in the `text` that this participant has received. Raises nothing.
///
/// Before PostgreSQL 17, each PREPARE TRANSACTION and COMMIT PREPARED would get its own entry, and evict those of users.
pub fn hide_protocol(query: Ref<Query>, text: &CStr) {
    let is_transaction_control = child!(query.utilityStmt).is_some_and(|it| it.tag() == NodeTag::T_TransactionStmt);
    let start = usize::try_from(query.stmt_location).unwrap_or(0);
    let own_text = text.to_bytes().get(start..).unwrap_or_default().trim_ascii_start();
    if is_transaction_control || own_text.starts_with(REQUEST_PREFIX) {
        set!(query, queryId = 0);
    }
}
