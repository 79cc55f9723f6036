//! Transaction callbacks. Savepoints of the session are savepoints on every node that it has used since.

use super::link::Link;
use super::nesting::savepoint;
use super::wait::WaitLimit;
use super::{backend, notices, pool, relay};
use crate::pg::client::libpq::TransactionState;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::exhaustion;
use crate::pg::pg_sys;
use crate::pg::server::identity::CurrentUser;
use crate::pg::statement::analysis;
use std::ffi::c_void;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Nodes have this long to undo what was done behind a savepoint.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn register() {
    // SAFETY: the callbacks live as long as the process.
    unsafe {
        pg_sys::RegisterXactCallback(Some(at_transaction_event), std::ptr::null_mut());
        pg_sys::RegisterSubXactCallback(Some(at_subtransaction_event), std::ptr::null_mut());
    }
}

/// Not guarded: it owns nothing.
unsafe extern "C-unwind" fn at_transaction_event(event: pg_sys::XactEvent::Type, _argument: *mut c_void) {
    use pg_sys::XactEvent::*;
    match event {
        _ if exhaustion::is_exiting() => {}
        XACT_EVENT_ABORT if analysis::is_active() => analysis::abort(),
        XACT_EVENT_COMMIT | XACT_EVENT_PREPARE if backend::is_active() => {
            CurrentUser::clear_context();
        }
        _ => {}
    }
}

/// Not guarded: it owns nothing, and what it calls is.
unsafe extern "C-unwind" fn at_subtransaction_event(
    event: pg_sys::SubXactEvent::Type,
    _id: pg_sys::SubTransactionId,
    _parent: pg_sys::SubTransactionId,
    _argument: *mut c_void,
) {
    use pg_sys::SubXactEvent::*;
    if exhaustion::is_exiting() {
        return;
    }
    if [SUBXACT_EVENT_PRE_COMMIT_SUB, SUBXACT_EVENT_ABORT_SUB].contains(&event) && !pool::is_unused() {
        end_subtransaction(event == SUBXACT_EVENT_ABORT_SUB);
    }
    if event == SUBXACT_EVENT_ABORT_SUB && analysis::is_active() {
        analysis::abort();
    }
    if [SUBXACT_EVENT_COMMIT_SUB, SUBXACT_EVENT_ABORT_SUB].contains(&event)
        && (backend::is_active() || !pool::is_unused())
    {
        relay::end_subtransaction(event == SUBXACT_EVENT_COMMIT_SUB);
    }
    if [SUBXACT_EVENT_COMMIT_SUB, SUBXACT_EVENT_ABORT_SUB].contains(&event) && backend::is_active() {
        backend::notify::end_subtransaction(event == SUBXACT_EVENT_COMMIT_SUB);
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn end_subtransaction(is_rolled_back: bool) {
    // SAFETY: the level that ends.
    let level = unsafe { pg_sys::GetCurrentTransactionNestLevel() };
    let links = pool::in_transaction().into_iter().filter(|link| link.level.get() >= level).collect::<Vec<_>>();
    match is_rolled_back {
        true => roll_back(&links, level),
        false => error_fields::keep(|| release(&links, level).or_raise()),
    }
    for link in links {
        link.level.set(level - 1);
        link.levels.borrow_mut().leave(is_rolled_back);
    }
}

fn release(links: &[Rc<Link>], level: i32) -> Result<(), OrochiError> {
    links.iter().try_for_each(|link| link.run(&format!("RELEASE SAVEPOINT {}", savepoint(level))).map(drop))
}

/// Nothing may be raised here. A link that has not come back to the savepoint is closed, and the transaction cannot use that node again, nor commit.
fn roll_back(links: &[Rc<Link>], level: i32) {
    let deadline = Instant::now() + UNDO_TIMEOUT;
    let wait_limit = WaitLimit::Until(deadline);
    let name = savepoint(level);
    let script = format!("ROLLBACK TO SAVEPOINT {name}; RELEASE SAVEPOINT {name}");
    let is_sent = |link: &Rc<Link>| link.calm(deadline) && link.start_script(&script, wait_limit).is_ok();
    let sent: Vec<_> = links.iter().map(is_sent).collect();
    for (link, is_sent) in links.iter().zip(sent) {
        let is_done = is_sent && matches!(link.end_script(wait_limit), Ok(Ok(_)));
        if !is_done || link.connection.transaction() != TransactionState::Open {
            link.connection.close();
        }
    }
    notices::discard(level);
}
