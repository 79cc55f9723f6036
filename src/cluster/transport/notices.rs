//! Passes notices and notifications from other nodes on to the client and to listeners.
//!
//! libpq reports them in a callback that must not raise errors, so they are queued. The queues are drained whenever the session waits for a node or reads its result.

use super::conversation::{self, Envelope, Step};
use super::{pool, remote_settings};
use crate::cluster::participant::backend::notify;
use crate::cluster::participant::callback;
use crate::cluster::participant::protocol::{
    CALLBACK_SQLSTATE, NOTIFICATION_SQLSTATE, Notification, RELAY_SQLSTATE, SETTINGS_SQLSTATE,
};
use crate::cluster::sequences;
use crate::cluster::sys::client::libpq::{NoticeHandler, QueryResult};
use crate::pg::error::report::Report;
use crate::pg::server;
use base64::prelude::{BASE64_STANDARD, Engine};
use pgrx::PgLogLevel;
use std::cell::{Cell, RefCell};

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
    static NOTICES: RefCell<Vec<(PgLogLevel, Report)>> = const { RefCell::new(Vec::new()) };
    static RECEIVED: RefCell<Vec<Notification>> = const { RefCell::new(Vec::new()) };
}

pub static ALL: NoticeHandler = |notice| receive(notice, true);
/// For statements such as propagated DDL, whose notices the coordinator raises itself.
pub static NOTIFICATIONS: NoticeHandler = |notice| receive(notice, false);

fn receive(notice: &QueryResult, forwards_notices: bool) {
    let level = match notice.error_field(b'V').as_deref() {
        Some("WARNING") => PgLogLevel::WARNING,
        Some("NOTICE") => PgLogLevel::NOTICE,
        Some("INFO") => PgLogLevel::INFO,
        _ => return,
    };
    let report = notice.report();
    if report.sqlstate == NOTIFICATION_SQLSTATE {
        RECEIVED.with_borrow_mut(|received| received.extend(serde_json::from_str::<Notification>(&report.message)));
    } else if report.sqlstate == CALLBACK_SQLSTATE {
        // RAISE can choose the SQLSTATE, but not the source file.
        if notice.error_field(b'F').as_deref() == Some("orochi") {
            callback::receive(&report.message);
        }
    } else if report.sqlstate == sequences::values::SQLSTATE && notice.error_field(b'F').as_deref() == Some("orochi") {
        sequences::values::receive(&report.message);
    } else if report.sqlstate == SETTINGS_SQLSTATE {
        if level == PgLogLevel::INFO && notice.error_field(b'F').as_deref() == Some("orochi") {
            remote_settings::receive(&report.message);
        }
    } else if report.sqlstate == RELAY_SQLSTATE {
        if level == PgLogLevel::INFO && notice.error_field(b'F').as_deref() == Some("orochi") {
            receive_steps(report);
        }
    } else if (forwards_notices || concerns_rows(notice, level, &report)) && !report.sqlstate.starts_with("57P") {
        NOTICES.with_borrow_mut(|notices| notices.push((level, report)));
    } else {
        return;
    }
    COUNT.set(COUNT.get() + 1);
}

/// Whether a notice of a propagated statement comes from its work on that node's rows: VERBOSE output, or RAISE in a user's function.
fn concerns_rows(notice: &QueryResult, level: PgLogLevel, report: &Report) -> bool {
    match notice.error_field(b'F').as_deref() {
        Some("pl_exec.c") => report
            .context
            .as_ref()
            .and_then(|context| context.lines().next())
            .is_some_and(|frame| !frame.contains(" orochi")),
        Some("extended_stats.c") => true,
        Some("analyze.c" | "cluster.c" | "vacuumlazy.c") => level == PgLogLevel::INFO,
        _ => false,
    }
}

/// How many notices and notifications this session has queued so far.
pub fn count() -> u64 {
    COUNT.get()
}

/// Applies received sequence values and raises the queued notices.
pub fn forward() {
    sequences::values::apply_received();
    for (level, report) in NOTICES.take() {
        report.emit(level);
    }
}

/// The same, and issues the notifications that no deeper subtransaction could roll back by mistake. Serves callbacks.
pub fn deliver() {
    if COUNT.get() == 0 {
        return;
    }
    forward();
    // What follows the end of a mirrored subtransaction does not belong to it.
    if (callback::is_due() || remote_settings::is_pending() || RECEIVED.with_borrow(|received| !received.is_empty()))
        && pool::has_pending_end()
    {
        return;
    }
    remote_settings::apply();
    let is_due = |notification: &mut Notification| notification.level >= server::transaction_level();
    for notification in RECEIVED.with_borrow_mut(|received| received.extract_if(.., is_due).collect::<Vec<_>>()) {
        notify::issue(&notification.channel, &notification.payload);
    }
    callback::serve();
}

/// The (sub)transaction at `level` has been rolled back.
pub fn discard(level: i32) {
    NOTICES.take();
    sequences::values::apply_received();
    callback::discard(level);
    remote_settings::discard(level);
    RECEIVED.with_borrow_mut(|received| received.retain(|notification| notification.level < level));
}

/// Queues a participant's message on its link. Raises nothing.
fn receive_steps(mut report: Report) {
    let bytes = BASE64_STANDARD.decode(&report.message).unwrap_or_default();
    let Ok((Envelope { sender, token, mut steps }, trailer)) = postcard::take_from_bytes(&bytes) else { return };
    conversation::apply_trailer(&mut steps, trailer);
    if let Some(Step::Execute(request)) = steps.last_mut() {
        request.context = report.context.take();
    }
    if let Some(link) = pool::existing(sender) {
        link.conversation.borrow_mut().receive(token, steps);
    }
}
