//! Two-phase commit, which makes multi-node transactions atomic.
//!
//! A transaction that wrote on one node commits there directly. Otherwise every participant prepares. The decision is a
//! row that the coordinator inserts in the session's own transaction, so it exists if and only if that transaction
//! committed. The participants then commit. A participant that gets no decision within a few seconds asks for it
//! ([`recovery`]).
//!
//! The row is inserted before any participant prepares. Recovery can therefore insert a row with the same name. Either
//! it waits for the transaction and finds its row, or the transaction has aborted and can never commit, because names
//! are not reused.
//!
//! - [`durability`]: commits and standbys. [`supervisor`]: recovery after a failover. [`settle`]: transactions of a
//!   lost node. [`stamps`]: commit timestamps.
//! - [`restore_point`]: consistent physical backups. [`ddl_lock`]: one schema change at a time.
//! - [`snapshot`]: consistent reads across nodes, by the [`commit_order`]. [`serializable`]: certification at commit.
//! - [`events`]: savepoints. [`constraints`]: SET CONSTRAINTS. [`unseen`]: writes that a backend of the transaction cannot see.
//! - [`deadlock`], [`waits`]: distributed deadlock detection.

pub(super) mod commit_order;
pub mod constraints;
pub(super) mod ddl_lock;
pub(super) mod deadlock;
mod decision;
mod durability;
pub(super) mod events;
mod health;
mod name;
mod recovery;
mod restore_point;
pub mod serializable;
mod settle;
pub mod snapshot;
mod stamps;
mod supervisor;
pub mod unseen;
pub(super) mod waits;

pub use settle::require_settled;
pub use supervisor::supervise;

use super::metadata::map;
use super::sys::client::libpq::TransactionState;
use super::transport::wait::{WaitError, WaitLimit};
use super::transport::{self, Link};
use super::{participant, sequences, session};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::exhaustion;
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::callbacks::{self, Event};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::state;
use crate::pg::{pg_sys, server};
use durability::Step;
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::ffi::CStr;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Nodes have this long to end a transaction that has been decided. Locks are held meanwhile.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// A node notices an overdue transaction within this time.
const SUPERVISION_DELAY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Links = Vec<Rc<Link>>;

/// The participants that have prepared, or are about to.
struct Prepared {
    name: String,
    /// The coordinator's own transaction.
    xid: Xid,
    links: Links,
}

thread_local! {
    static PREPARED: RefCell<Option<Prepared>> = const { RefCell::new(None) };
    static HAS_DEFERRABLE_CHECKS: PerTransaction<bool> = PerTransaction::default();
}

/// The transaction writes a table with deferrable constraints.
pub fn expect_deferred_checks() {
    PerTransaction::set(&HAS_DEFERRABLE_CHECKS, true);
}

/// Once, in `_PG_init`, before the callbacks that write at the end of a transaction: the last one registered runs
/// first.
pub fn register() {
    callbacks::register(at_transaction_event);
    server::shmem::register(&serializable::AREA);
    server::shmem::register(&supervisor::AREA);
    crate::pg::transaction::sequence_wal::register();
    sequences::calls::counter::MAKE_DURABLE.get_or_init(|| || durability::flush_sequences());
    recovery::register();
    crate::monitor::health::register(health::check);
    crate::monitor::health::register(restore_point::check_health);
}

/// Not guarded: it owns nothing, and what it calls is.
extern "C-unwind" fn at_transaction_event(event: Event) {
    // Participants roll back when their connections close, and recovery resolves those that have prepared.
    if exhaustion::is_exiting() {
        return;
    }
    let may_be_member = !map::is_absent();
    if may_be_member {
        session::before_event(event);
        durability::before_event(event);
        if event.is_end() {
            stamps::after_end(event);
        }
    }
    if !transport::is_unused() {
        end_transaction(event);
    }
    if may_be_member {
        session::after_event(event);
        if let Some(xid) = durability::current_xid().filter(|_| event.is_before_end()) {
            stamps::before_end(event, xid.into());
        }
        durability::after_event(event);
    }
    if event.is_end() {
        unseen::forget();
        transport::budget::at_end_of_transaction();
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn end_transaction(event: Event) {
    if event.is_end() {
        transport::autocommit::end_transaction(event != Event::Abort);
    }
    match event {
        Event::PreCommit => prepare_to_commit(transport::in_transaction()).or_raise(),
        Event::PrePrepare if durability::step() == Some(Step::Prepare) => {
            end_reading(transport::in_transaction()).or_raise()
        }
        Event::PrePrepare => end_for_user_prepare(transport::in_transaction()).or_raise(),
        Event::Commit => commit_prepared(),
        Event::Abort => roll_back(),
        _ => {}
    }
}

/// Whether the transaction has done nothing that depends on its commit, so that one other node can decide that.
fn has_no_effects() -> bool {
    Xid::top_if_assigned().is_none()
        && !participant::is_active()
        && map::cluster_version() >= map::Version::V3
        && !session::depends_on_commit()
}

/// Has the next statement on a link commit in its own round trip, if possible. Nothing but the commit may follow that statement.
pub fn end_with_next(link: &Link, is_read: bool) {
    // The conversion of a result for the client can fail.
    let is_unconverted =
        || [c"UTF8", c"SQL_ASCII"].iter().any(|name| server::session_settings::equals(c"client_encoding", name));
    if link.is_unbegun()
        && has_no_effects()
        && transport::in_transaction().len() == 1
        && !link.prefers_replay(is_read)
        && is_unconverted()
    {
        session::before_event(Event::PreCommit);
        durability::flush_sequences();
        link.commit_with_next();
    }
}

/// A link whose next statement replaces this transaction with its own; `None` if those would differ from the session's.
pub fn hand_over(node: map::NodeId) -> Result<Option<Rc<Link>>, OrochiError> {
    let has_defaults = state::isolation() == state::Isolation::ReadCommitted && !state::is_read_only();
    if !(has_defaults && has_no_effects() && transport::in_transaction().is_empty()) {
        return Ok(None);
    }
    let link = transport::to_autocommit(node)?;
    durability::flush_sequences();
    link.leave_transactions_to_next();
    Ok(Some(link))
}

fn end_unused(links: &mut Links) {
    links.retain(|link| !link.forget_unbegun());
    links.extract_if(.., |link| link.is_unused.get()).for_each(|link| link.end_reading());
}

/// Commits in one phase if only one node has written, and otherwise prepares the participants. Nothing may fail
/// afterwards.
fn prepare_to_commit(mut links: Links) -> Result<(), OrochiError> {
    end_unused(&mut links);
    for link in &links {
        link.require_open()?;
    }
    transport::notices::deliver();
    let (writes_here, is_serializable) = (Xid::top_if_assigned().is_some(), state::is_serializable());
    if !is_serializable {
        let (others, readers): (Links, Links) = links.into_iter().partition(|link| link.may_have_written.get());
        readers.iter().for_each(|link| link.end_reading());
        links = others;
    }
    if links.is_empty() {
        return Ok(());
    }
    // A serializable transaction that has read here can still fail here after this.
    let counts_here = writes_here || is_serializable && serializable::uses_local_rows();
    if links.len() == 1 && !counts_here {
        return commit(&links);
    }
    let map = map::current()?.ok_or_else(|| OrochiError::Internal("the cluster map is missing".into()))?;
    // Deferred triggers must have run before certification. They may also wait for a session that waits for another node's prepared part.
    let checks_first = is_serializable || PerTransaction::get(&HAS_DEFERRABLE_CHECKS) && links.len() > 1;
    let is_known = |link: &Rc<Link>| link.has_written_rows.get() && !checks_first;
    let (mut writers, unsure): (Links, Links) = links.iter().cloned().partition(is_known);
    let (others, readers) = self::writers(unsure)?;
    writers.extend(others);
    if is_serializable {
        serializable::certify(&links, counts_here.then_some(map.me))?;
        commit(&readers)?;
    } else {
        readers.iter().for_each(|link| link.end_reading());
    }
    if writers.len() + usize::from(counts_here) <= 1 {
        return commit(&writers);
    }
    let name = name::new(map.me, writers.len());
    snapshot::yield_to_readers();
    snapshot::mark();
    decision::write(&name, writers.iter().map(|link| link.node().id))?;
    PREPARED.replace(Some(Prepared { name: name.clone(), xid: Xid::top(), links: writers.clone() }));
    run_on_all(&writers, &format!("PREPARE TRANSACTION '{name}'"))
}

/// Call before PREPARE TRANSACTION, COMMIT PREPARED and ROLLBACK PREPARED.
///
/// # Safety
/// `statement` must be one of these.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn before_prepare(statement: *mut pg_sys::TransactionStmt) {
    if !server::in_transaction() || matches!(map::of_server(), Ok(None)) {
        return;
    }
    // SAFETY: `statement` is the utility hook's parse tree, and all three kinds have a terminated `gid`.
    let (kind, name) = unsafe { ((*statement).kind, CStr::from_ptr((*statement).gid)) };
    let coordinator = name.to_str().ok().and_then(name::coordinator);
    if kind == pg_sys::TransactionStmtKind::TRANS_STMT_PREPARE {
        if let Some(coordinator) = coordinator {
            durability::set_step(Some(Step::Prepare));
            stamps::before_prepare(name, coordinator);
            snapshot::mark();
        }
    } else if !state::is_block() {
        stamps::before_finish(name, kind == pg_sys::TransactionStmtKind::TRANS_STMT_COMMIT_PREPARED).or_raise();
        durability::set_step(coordinator.map(|_| Step::Finish));
        durability::guard();
    }
}

/// A client can prepare its transaction if other nodes hold nothing that must last until the commit.
fn end_for_user_prepare(mut links: Links) -> Result<(), OrochiError> {
    end_unused(&mut links);
    if let Some(link) = links.iter().find(|link| link.may_have_written.get() || serializable::is_active()) {
        return Err(OrochiError::OperationFailed {
            what: "cannot PREPARE a transaction that uses distributed tables".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: format!("It may hold changes or locks on node {}.", link.node().id),
            hint: Some("Use COMMIT, which is atomic across all nodes."),
        });
    }
    links.iter().try_for_each(|link| link.require_open().map(|()| link.end_reading()))
}

/// Ends the transactions that a participant's triggers have opened on further nodes. They must be read-only, because
/// the coordinator does not know them.
fn end_reading(mut links: Links) -> Result<(), OrochiError> {
    links.retain(|link| !link.forget_unbegun());
    links.iter().try_for_each(|link| link.require_open())?;
    let (writers, readers) = writers(links)?;
    match writers.first() {
        None => commit(&readers),
        Some(link) => Err(OrochiError::Unsupported {
            what: format!(
                "cannot commit a multi-node transaction in which a remote trigger modified or locked rows on node {}",
                link.node().id
            ),
            hint: Some(
                "In row-level triggers, write only rows with the same distribution key, or use a statement-level trigger.",
            ),
        }),
    }
}

/// Splits the links into writers and readers. Deferred constraints are checked first, because their triggers may write.
fn writers(links: Links) -> Result<(Links, Links), OrochiError> {
    let script =
        "SET CONSTRAINTS ALL IMMEDIATE; SELECT 1 WHERE pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL";
    links.iter().try_for_each(|link| link.start_for_client(script))?;
    let mut found = (Vec::new(), Vec::new());
    for link in links {
        let has_written = link.end()?.is_some();
        if has_written { found.0.push(link) } else { found.1.push(link) }
    }
    Ok(found)
}

fn commit(links: &[Rc<Link>]) -> Result<(), OrochiError> {
    for link in links {
        link.require_current()?;
        link.start_for_client("COMMIT").map_err(|error| link.commit_error(error))?;
    }
    for link in links {
        link.end_commit().map_err(|error| link.commit_error(error))?;
        link.has_ended();
    }
    Ok(())
}

fn run_on_all(links: &[Rc<Link>], script: &str) -> Result<(), OrochiError> {
    links.iter().try_for_each(|link| link.start_for_client(script))?;
    links.iter().try_for_each(|link| link.end().map(drop))
}

/// Phase two. The transaction has committed, so no error may be raised. Recovery finishes it on nodes that time out.
fn commit_prepared() {
    let Some(prepared) = PREPARED.take() else { return };
    counters::add(Counter::DistributedTransactions, 1);
    let statement = stamps::commit_statement(&prepared.name, Some(commit_order::bounds_of(prepared.xid)));
    let orphaned_at = Instant::now() + commit_order::OVERDUE + SUPERVISION_DELAY;
    let late = end_all(&prepared.links, |_| statement.clone());
    // A participant may not have noticed the lost connection. The client is answered once the transaction is overdue there.
    while Instant::now() < orphaned_at && late.iter().any(|(link, is_lost)| *is_lost && !link.is_superseded()) {
        std::thread::sleep(POLL_INTERVAL);
    }
    for (link, _) in &late {
        transport::finish_later(link, statement.clone());
    }
    transport::forget_lost();
}

/// No error may be raised during an abort. A disconnected participant rolls back by itself, and recovery resolves a
/// prepared one.
fn roll_back() {
    let prepared = PREPARED.take();
    waits::take_mark();
    let mut links = transport::in_transaction();
    links.retain(|link| !link.forget_unbegun());
    links.iter().for_each(|link| link.forget_unsent());
    let deadline = Instant::now() + END_TIMEOUT;
    transport::cancel_readers(deadline);
    for link in &links {
        link.cancel_and_drain(deadline);
    }
    // A statement without BEGIN has ended its transaction.
    links
        .extract_if(.., |link| prepared.is_none() && link.transaction() == TransactionState::Idle)
        .for_each(|link| link.has_ended());
    end_all(&links, |link| match &prepared {
        Some(prepared) if link.transaction() == TransactionState::Idle => {
            format!("ROLLBACK PREPARED '{}'", prepared.name)
        }
        _ => "ROLLBACK".into(),
    });
    transport::notices::discard(1);
    transport::forget_lost();
}

/// Executes a statement on each link that ends its transaction, and closes those on which that fails. They are returned, with whether the node has not answered.
fn end_all(links: &[Rc<Link>], statement: impl Fn(&Link) -> String) -> Vec<(Rc<Link>, bool)> {
    let limit = WaitLimit::Until(Instant::now() + END_TIMEOUT);
    let sent: Vec<_> = links.iter().map(|link| link.start_script(&statement(link), limit).is_ok()).collect();
    let mut late = Vec::new();
    for (link, is_sent) in links.iter().zip(sent) {
        let outcome = if is_sent { link.end_script(limit) } else { Err(WaitError::Lost) };
        if !matches!(outcome, Ok(Ok(_))) {
            late.push((link.clone(), outcome.is_err() || !link.is_usable()));
            link.close();
        }
        link.has_ended();
    }
    late
}
