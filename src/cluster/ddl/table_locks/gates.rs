//! One node's part in a wait for table locks: it keeps a [`Gate`] in each lock's queue, and reports who holds and waits for locks.

use super::targets::Target;
use super::wait_graph::{NodeReport, Wait};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transaction::{ddl_lock, waits};
use crate::cluster::transport::budget;
use crate::pg::LockMode;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::pg_sys::Datum;
use crate::pg::server;
use crate::pg::storage::lock_gate::{self, Gate};
use crate::pg::storage::lock_status::{LockStatus, Waiter};
use crate::pg::storage::locks::{Lock, owned_by_subtransaction};
use pgrx::pg_guard;
use std::cell::RefCell;
use std::time::{Duration, Instant};

/// The class of the advisory locks, one for each table, that let one session at a time close gates. Two would wait for each other's pins.
const TURN_LOCK_CLASS: u16 = 85;

thread_local! {
    static AWAITED: RefCell<Vec<AwaitedLock>> = const { RefCell::new(Vec::new()) };
}

struct AwaitedLock {
    target: Target,
    node: NodeId,
    /// Only on the node that grants the DDL lock.
    turn: Option<Lock>,
    is_pinned: bool,
    gate: Option<Gate>,
    /// The gate's process, once it is published as working for this session.
    gate_process: Option<i32>,
}

/// Opens the gates when the subtransaction is rolled back, which releases the locks.
struct RollbackGuard;

impl Drop for RollbackGuard {
    fn drop(&mut self) {
        AWAITED.take();
    }
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_lock_gate_main(_argument: Datum) {
    lock_gate::serve();
}

impl AwaitedLock {
    fn pin(&self) -> (Lock, LockMode) {
        (Lock::relation(self.target.relation), lock_gate::pin_mode(self.target.mode))
    }

    /// Does what is possible without waiting.
    fn close_gate(&mut self, status: &LockStatus) {
        let (lock, pin_mode) = self.pin();
        self.is_pinned = self.is_pinned || owned_by_subtransaction(|| lock.try_acquire(pin_mode));
        // A gate without a pin admits nobody. That is right only behind a holder that excludes the same transactions.
        let is_wanted = self.is_pinned || !other_holders(status, Target { mode: pin_mode, ..self.target }).is_empty();
        if !is_wanted || self.gate.as_ref().is_some_and(Gate::has_exited) {
            self.open_gate();
        }
        if is_wanted && self.gate.is_none() {
            self.gate = Gate::start(c"orochi_lock_gate_main", self.target.relation, self.target.mode);
        }
        if self.gate_process.is_none() {
            self.gate_process = self.gate.as_ref().and_then(Gate::process);
            self.gate_process.inspect(|process| waits::add(self.node, *process));
        }
    }

    fn open_gate(&mut self) {
        self.gate = None;
        if let Some(process) = self.gate_process.take() {
            waits::forget(self.node, process);
        }
    }
}

impl Drop for AwaitedLock {
    fn drop(&mut self) {
        self.open_gate();
    }
}

fn other_holders(status: &LockStatus, target: Target) -> Vec<i32> {
    let mut holders = status.conflicting_holders(target.relation, target.mode);
    holders.retain(|holder| *holder != server::my_pid());
    holders
}

/// Waits for this session's turn. The gates stay open until the first [`poll`], when it has the turn on all nodes.
pub fn begin(mut targets: Vec<Target>) -> Result<(), OrochiError> {
    let Some(map) = map::current()? else { return Ok(()) };
    targets.sort_by_key(|target| target.relation.to_u32());
    let await_turn = |target: Target| {
        let turn =
            (ddl_lock::lock_node(&map) == map.me).then(|| Lock::advisory(TURN_LOCK_CLASS).with_key(target.relation));
        turn.inspect(|turn| owned_by_subtransaction(|| turn.acquire(LockMode::Exclusive)));
        AwaitedLock { target, node: map.me, turn, is_pinned: false, gate: None, gate_process: None }
    };
    let awaited = targets.into_iter().map(await_turn).collect();
    Context::subtransaction().own(RollbackGuard);
    AWAITED.set(awaited);
    Ok(())
}

pub fn poll(admit: &[i32]) -> NodeReport {
    let mut status = LockStatus::read();
    // An error drops them, like the rollback that follows it.
    let mut awaited = AWAITED.take();
    awaited.iter_mut().for_each(|lock| lock.close_gate(&status));
    if !admit.is_empty() {
        status.waiters().filter(|waiter| admit.contains(&waiter.process)).for_each(lock_gate::admit);
        status = LockStatus::read();
    }
    let gates = Vec::from_iter(awaited.iter().filter_map(|lock| lock.gate_process));
    let mut holders = Vec::from_iter(awaited.iter().flat_map(|lock| other_holders(&status, lock.target)));
    holders.retain(|holder| !gates.contains(holder));
    let wait = |waiter: Waiter| Wait {
        process: waiter.process,
        transaction: waiter.transaction_number(),
        blockers: waiter.blockers(),
    };
    let report = NodeReport {
        process: server::my_pid(),
        are_gates_closed: awaited.iter().all(|lock| lock.gate.is_some()),
        gates,
        holders,
        waits: status.waiters().map(wait).collect(),
        links: waits::all(),
        awaiting_connections: budget::waiting_for(Duration::ZERO),
    };
    AWAITED.set(awaited);
    report
}

/// False after a timeout. The coordinator then rolls back the locks that were taken.
pub fn lock(timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    let targets: Vec<Target> = AWAITED.with_borrow(|awaited| awaited.iter().map(|lock| lock.target).collect());
    targets.into_iter().all(|target| {
        lock_gate::lock_within(target.relation, target.mode, deadline.saturating_duration_since(Instant::now()))
    })
}

/// Must run in the subtransaction of [`begin`]. A pin or a turn that was kept would block another holder of a SHARE lock.
pub fn end() {
    for awaited in AWAITED.take() {
        let (lock, pin_mode) = awaited.pin();
        owned_by_subtransaction(|| {
            if awaited.is_pinned {
                lock.release(pin_mode);
            }
            awaited.turn.inspect(|turn| turn.release(LockMode::Exclusive));
        });
    }
}
