//! Transaction callbacks. Savepoints of the session are savepoints on every node that it has used since.

use super::link::Link;
use super::nesting::savepoint;
use super::wait::WaitLimit;
use super::{backend, notices, pool, relay};
use crate::pg::client::libpq::TransactionState;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::exhaustion;
use crate::pg::server;
use crate::pg::server::identity::CurrentUser;
use crate::pg::statement::analysis;
use crate::pg::transaction::callbacks::{self, Event, SubEvent};
use crate::pg::transaction::ids::SubXid;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The timeout of a remote ROLLBACK TO SAVEPOINT.
const UNDO_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn register() {
    callbacks::register(at_transaction_event);
    callbacks::register_sub(at_subtransaction_event);
}

/// Not guarded: it owns nothing.
extern "C-unwind" fn at_transaction_event(event: Event) {
    match event {
        _ if exhaustion::is_exiting() => {}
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
    let is_sent = |link: &Rc<Link>| link.cancel_and_drain(deadline) && link.start_script(&script, wait_limit).is_ok();
    let sent: Vec<_> = links.iter().map(is_sent).collect();
    for (link, is_sent) in links.iter().zip(sent) {
        let is_done = is_sent && matches!(link.end_script(wait_limit), Ok(Ok(_)));
        if !is_done || link.connection.transaction() != TransactionState::Open {
            link.connection.close();
        }
    }
    notices::discard(level);
}
