//! Transaction callbacks. Savepoints of the session are savepoints on every node that it has used since.

use crate::cluster::participant::{backend, relay};
use crate::cluster::sys::analysis;
use crate::cluster::sys::client::libpq::TransactionState;
use crate::cluster::transport::link::Link;
use crate::cluster::transport::wait::WaitLimit;
use crate::cluster::transport::{notices, pool, remote_settings};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::exhaustion;
use crate::pg::server::identity::CurrentUser;
use crate::pg::server::{self, setting_changes, timestamps};
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The timeout of a remote ROLLBACK TO SAVEPOINT.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

pub fn register() {
    callbacks::register(at_transaction_event);
    callbacks::register_sub(at_subtransaction_event);
}

/// Not guarded: it owns nothing.
extern "C-unwind" fn at_transaction_event(event: Event) {
    #[pgrx::pg_guard]
    extern "C-unwind" fn report_settings() {
        setting_changes::report_committed(remote_settings::report);
    }
    if event.is_end() && backend::owns_transactions() {
        timestamps::forget();
    }
    match event {
        _ if exhaustion::is_exiting() => {}
        Event::PreCommit if backend::owns_transactions() => report_settings(),
        Event::Abort if analysis::is_active() => analysis::abort(),
        Event::Commit | Event::Prepare if backend::is_active() => {
            CurrentUser::clear_context();
        }
        _ => {}
    }
}

/// Not guarded: it owns nothing, and what it calls is.
extern "C-unwind" fn at_subtransaction_event(event: SubEvent, _id: SubXid, _parent: SubXid) {
    if exhaustion::is_exiting() {
        return;
    }
    if event == SubEvent::Abort {
        server::placeholders::before_reset();
    }
    if [SubEvent::PreCommit, SubEvent::Abort].contains(&event) && !pool::is_unused() {
        end_subtransaction(event == SubEvent::Abort);
    }
    if event == SubEvent::Abort && analysis::is_active() {
        analysis::abort();
    }
    if [SubEvent::Commit, SubEvent::Abort].contains(&event) && (backend::is_active() || !pool::is_unused()) {
        relay::end_subtransaction(event == SubEvent::Commit);
    }
    if [SubEvent::Commit, SubEvent::Abort].contains(&event) && backend::is_active() {
        backend::notify::end_subtransaction(event == SubEvent::Commit);
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn end_subtransaction(is_rolled_back: bool) {
    let level = server::transaction_level();
    let links = pool::in_transaction().into_iter().filter(|link| link.level.get() >= level).collect::<Vec<_>>();
    match is_rolled_back {
        true => roll_back(&links, level),
        false => release(&links).or_raise(),
    }
    for link in links {
        link.level.set(level - 1);
        link.levels.borrow_mut().leave(is_rolled_back);
    }
}

/// RELEASE needs no answer, so it travels with the next statement.
fn release(links: &[Rc<Link>]) -> Result<(), OrochiError> {
    links.iter().try_for_each(|link| link.drain())?;
    for link in links {
        link.unsent.borrow_mut().push(format!("RELEASE SAVEPOINT {}", link.levels.borrow().savepoint()));
    }
    Ok(())
}

/// Nothing may be raised here. A link that has not come back to the savepoint is closed, and the transaction cannot use that node again, nor commit.
fn roll_back(links: &[Rc<Link>], level: i32) {
    let deadline = Instant::now() + UNDO_TIMEOUT;
    let wait_limit = WaitLimit::Until(deadline);
    let is_sent = |link: &Rc<Link>| {
        let script = format!("ROLLBACK TO SAVEPOINT {0}; RELEASE SAVEPOINT {0}", link.levels.borrow().savepoint());
        link.cancel_and_drain(deadline) && link.start_script(&script, wait_limit).is_ok()
    };
    let sent: Vec<_> = links.iter().map(is_sent).collect();
    for (link, is_sent) in links.iter().zip(sent) {
        let is_done = is_sent && matches!(link.end_script(wait_limit), Ok(Ok(_)));
        if !is_done || link.connection.transaction() != TransactionState::Open {
            link.connection.close();
        }
    }
    notices::discard(level);
}
