//! Transaction and subtransaction callbacks that flush or discard write buffers.

use super::btree::known_readers;
use super::read::{last_found, superseded};
use super::store::activity;
use super::write::{pressure, route, write_buffer};
use super::{bulk, foreign_writes, reindex, rewrites, stripe};
use crate::pg::memory::exhaustion;
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use crate::workers;

/// Registers the callbacks of this process.
pub fn register() {
    callbacks::register(at_transaction_event);
    callbacks::register_sub(at_subtransaction_event);
}

/// It needs no guard, because it owns nothing and its fallible callees are guarded.
extern "C-unwind" fn at_transaction_event(event: Event) {
    if exhaustion::is_exiting() {
        return;
    }
    if event == Event::Abort {
        last_found::forget();
        known_readers::forget_since(SubXid::default());
        reindex::end();
    } else if reindex::is_under_way() && event == Event::PreCommit {
        reindex::before_commit();
    }
    if activity::is_touched() {
        end_transaction(event);
    }
    foreign_writes::at_transaction_event(event);
    if event.is_end() {
        stripe::idle::at_transaction_end();
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn end_transaction(event: Event) {
    match event {
        Event::PreCommit | Event::PrePrepare => {
            write_buffer::flush_current();
            rewrites::log_conflicts();
        }
        Event::Commit | Event::Abort | Event::Prepare => {
            write_buffer::discard_all();
            bulk::forget();
            superseded::forget_own();
            route::forget_progress();
            pressure::forget_statement();
            if activity::forget() && event != Event::Abort {
                workers::ask();
            }
        }
        _ => {}
    }
}

/// It needs no guard, because it owns nothing and its fallible callees are guarded.
extern "C-unwind" fn at_subtransaction_event(event: SubEvent, id: SubXid, parent: SubXid) {
    if exhaustion::is_exiting() {
        return;
    }
    if event == SubEvent::Abort {
        last_found::forget();
        known_readers::forget_since(id);
    }
    if !write_buffer::is_empty() || bulk::is_active() || bulk::has_deleted() {
        end_subtransaction(event, id, parent);
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn end_subtransaction(event: SubEvent, id: SubXid, parent: SubXid) {
    match event {
        SubEvent::PreCommit => write_buffer::flush_current(),
        SubEvent::Commit => write_buffer::subtransaction_committed(id, parent),
        SubEvent::Abort => {
            bulk::forget();
            write_buffer::subtransaction_aborted(id);
        }
        _ => {}
    }
}
