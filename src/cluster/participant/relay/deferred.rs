//! Fires the deferred triggers of participants before the commit begins, while every node can still be written.

use crate::cluster::participant::protocol::Message;
use crate::cluster::transport::link::Link;
use crate::cluster::transport::pool;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys;
use crate::pg::transaction::callbacks::{self, Event};
use std::cell::Cell;

thread_local! {
    static IS_EXPECTED: Cell<bool> = const { Cell::new(false) };
}

/// The participant is about to run a statement that may queue deferred triggers.
pub fn expect_on(link: &Link) {
    link.may_have_written.set(true);
    link.may_have_deferred.set(true);
    if link.route.is_none() && !IS_EXPECTED.replace(true) {
        // The newest callback runs first. The others, such as the one that flushes columnar tables, must see what the triggers write here.
        // SAFETY: the only list entry that this frees is that of `at_transaction_event`, which is not running, because the flag was clear.
        unsafe { callbacks::register_first(at_transaction_event) };
    }
}

/// Unguarded: it owns nothing.
extern "C-unwind" fn at_transaction_event(event: Event) {
    match event {
        Event::PreCommit | Event::PrePrepare if IS_EXPECTED.get() => fire_all(event == Event::PrePrepare),
        _ => IS_EXPECTED.set(false),
    }
}

/// Triggers may queue further ones on any node.
#[pgrx::pg_guard]
extern "C-unwind" fn fire_all(is_prepare: bool) {
    while let Some(link) = pool::in_transaction().into_iter().find(|link| link.may_have_deferred.take()) {
        link.require_current().and_then(|()| link.run_pending(Some(Message::FireDeferred))).or_raise();
        fire_here();
        // SAFETY: repeats the loop that PostgreSQL has run just before the callbacks.
        while unsafe { pg_sys::PreCommit_Portals(is_prepare) } {
            fire_here();
        }
    }
}

/// Only between statements.
pub fn fire_here() {
    // SAFETY: within a transaction, with no level of the trigger queue open. The function takes its own snapshot.
    unsafe { pg_sys::AfterTriggerFireDeferred() };
}
