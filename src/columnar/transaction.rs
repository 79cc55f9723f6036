//! Transaction and subtransaction callbacks that flush or discard write buffers.

use super::read::{last_found, superseded};
use super::store::activity;
use super::write::{pressure, route, write_buffer};
use super::{bulk, reindex, rewrites};
use crate::pg::memory::exhaustion;
use crate::pg::{compat, pg_sys};
use crate::workers;

/// Registers the callbacks of this process.
pub fn register() {
    // SAFETY: the callbacks live as long as the process.
    unsafe {
        pg_sys::RegisterXactCallback(Some(at_transaction_event), std::ptr::null_mut());
        pg_sys::RegisterSubXactCallback(Some(at_subtransaction_event), std::ptr::null_mut());
    }
}

/// Not guarded: it owns nothing, and what it calls is.
unsafe extern "C-unwind" fn at_transaction_event(event: pg_sys::XactEvent::Type, argument: *mut std::ffi::c_void) {
    if exhaustion::is_exiting() {
        return;
    }
    if event == pg_sys::XactEvent::XACT_EVENT_ABORT {
        compat::restore_prefetch();
        last_found::forget();
        reindex::end();
    } else if reindex::is_under_way() && event == pg_sys::XactEvent::XACT_EVENT_PRE_COMMIT {
        reindex::before_commit();
    }
    if activity::is_touched() {
        // SAFETY: core's arguments.
        unsafe { end_transaction(event, argument) };
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn end_transaction(event: pg_sys::XactEvent::Type, _argument: *mut std::ffi::c_void) {
    use pg_sys::XactEvent::*;
    match event {
        XACT_EVENT_PRE_COMMIT | XACT_EVENT_PRE_PREPARE => {
            write_buffer::flush_current();
            rewrites::tell();
        }
        XACT_EVENT_COMMIT | XACT_EVENT_ABORT | XACT_EVENT_PREPARE => {
            write_buffer::discard_all();
            bulk::forget();
            superseded::forget_own();
            route::forget_progress();
            pressure::forget_statement();
            rewrites::forget();
            if activity::forget() && event == XACT_EVENT_COMMIT {
                workers::ask();
            }
        }
        _ => {}
    }
}

/// Not guarded: it owns nothing, and what it calls is.
unsafe extern "C-unwind" fn at_subtransaction_event(
    event: pg_sys::SubXactEvent::Type,
    id: pg_sys::SubTransactionId,
    parent: pg_sys::SubTransactionId,
    argument: *mut std::ffi::c_void,
) {
    if exhaustion::is_exiting() {
        return;
    }
    if event == pg_sys::SubXactEvent::SUBXACT_EVENT_ABORT_SUB {
        last_found::forget();
    }
    if !write_buffer::is_empty() || bulk::is_active() || bulk::has_deleted() {
        // SAFETY: core's arguments.
        unsafe { end_subtransaction(event, id, parent, argument) };
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn end_subtransaction(
    event: pg_sys::SubXactEvent::Type,
    id: pg_sys::SubTransactionId,
    parent: pg_sys::SubTransactionId,
    _argument: *mut std::ffi::c_void,
) {
    use pg_sys::SubXactEvent::*;
    match event {
        SUBXACT_EVENT_PRE_COMMIT_SUB => write_buffer::flush_current(),
        SUBXACT_EVENT_COMMIT_SUB => write_buffer::subtransaction_committed(id, parent),
        SUBXACT_EVENT_ABORT_SUB => {
            bulk::forget();
            write_buffer::subtransaction_aborted(id);
        }
        _ => {}
    }
}
