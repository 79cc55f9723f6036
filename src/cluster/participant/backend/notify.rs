//! NOTIFY on a participant is issued by the coordinator instead, in the client's transaction.
//!
//! So it reaches the coordinator's listeners if and only if that transaction commits, and the participant can still PREPARE. Notifications travel as INFO messages.
//! Those from a subtransaction that the coordinator does not know, such as an EXCEPTION block in a trigger, wait here until it commits.

use crate::cluster::participant::protocol::{NOTIFICATION_SQLSTATE, Notification};
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::ffi::externs::guarded;
use crate::pg::node::{Ref, c_string};
use crate::pg::pg_sys;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, authentication};
use pgrx::prelude::*;
use std::cell::RefCell;
use std::ffi::{CString, c_char};
use std::sync::OnceLock;

guarded! {
    /// Validates a notification and queues it until commit (commands/async.h).
    fn Async_Notify(channel: *const c_char, payload: *const c_char);
}

// PRIVATE: [layout] Copies the size limit of a notification's payload.
// Check: `NOTIFY_PAYLOAD_MAX_LENGTH`.
/// `NOTIFY_PAYLOAD_MAX_LENGTH` of commands/async.c.
const PAYLOAD_LIMIT: usize = (pg_sys::BLCKSZ - pg_sys::NAMEDATALEN - 128) as usize;
const PG_NOTIFY: Oid = Oid::from_u32(pg_sys::F_PG_NOTIFY);

/// Called for each notification that [`issue`] has queued in this session.
pub static ON_ISSUE: OnceLock<fn(&str, &str)> = OnceLock::new();

thread_local! {
    /// In ascending order of level. Like PostgreSQL's own list, it grows with the notifications of the open subtransactions.
    static PENDING: RefCell<Vec<Notification>> = const { RefCell::new(Vec::new()) };
}

/// Issues a notification in the client's session, whichever node that is on.
pub fn issue(channel: &str, payload: &str) {
    let is_valid = (1..pg_sys::NAMEDATALEN as usize).contains(&channel.len()) && payload.len() < PAYLOAD_LIMIT;
    if super::is_active() && !super::owns_transactions() && is_valid {
        super::NEEDS_COORDINATOR.set(true);
        return forward(Notification {
            level: server::transaction_level(),
            channel: channel.into(),
            payload: payload.into(),
        });
    }
    issue_here(channel, payload);
    ON_ISSUE.get().inspect(|callback| callback(channel, payload));
}

/// Issues a notification for this server's listeners only.
pub fn issue_here(channel: &str, payload: &str) {
    let [channel, payload] = [channel, payload].map(|text| CString::new(text).unwrap_or_default());
    // SAFETY: within a transaction; the strings are copied. Invalid ones get PostgreSQL's own error.
    unsafe { Async_Notify(channel.as_ptr(), payload.as_ptr()) };
}

fn forward(notification: Notification) {
    if notification.level > super::statement_level() {
        return PENDING.with_borrow_mut(|pending| pending.push(notification));
    }
    let message = serde_json::to_string(&notification).unwrap_or_default();
    Report { sqlstate: NOTIFICATION_SQLSTATE.into(), message, ..Report::default() }.emit(PgLogLevel::INFO);
}

/// Hands the notifications of the subtransaction that ends to its parent, or drops them.
#[pg_guard]
pub extern "C-unwind" fn end_subtransaction(is_committed: bool) {
    let level = server::transaction_level();
    let ended = PENDING.with_borrow_mut(|pending| pending.split_off(pending.partition_point(|it| it.level < level)));
    if is_committed {
        ended.into_iter().for_each(|notification| forward(Notification { level: level - 1, ..notification }));
    }
}

/// Executes a NOTIFY statement.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
pub unsafe extern "C-unwind" fn execute(statement: *const pg_sys::NotifyStmt) {
    // SAFETY: the parse tree lives until ProcessUtility returns.
    let statement = unsafe { Ref::of(statement.cast_mut()) };
    let [channel, payload] = [c_string!(statement.conditionname), c_string!(statement.payload)]
        .map(|text| text.unwrap_or_default().to_string_lossy());
    issue(&channel, &payload);
}

/// Replaces `pg_notify` on participants with extension version 0.3.0.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.notify(channel text, payload text) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn notify_coordinator(channel: Option<&str>, payload: Option<&str>) {
    server::forbid_in_recovery(c"NOTIFY");
    if !authentication::may_execute(PG_NOTIFY) {
        OrochiError::Forbidden { what: "permission denied for function pg_notify".into() }.raise();
    }
    issue(channel.unwrap_or_default(), payload.unwrap_or_default());
}
