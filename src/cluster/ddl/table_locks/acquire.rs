//! The coordinator's part: tries the locks, waits at the gates, and backs off.

use super::request::{Request, Table};
use super::targets::{Target, Targets};
use super::wait_graph::{NodeReport, Transaction, WaitGraph};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport::rpc::{self, Rpc};
use crate::pg::catalog::{invalidation, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, core_settings};
use crate::pg::storage::lock_gate;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};
use std::time::{Duration, Instant};

/// How many tables are awaited together. Each takes a slot of `max_worker_processes` on every node.
const MAX_GATES: usize = 3;
/// The interval doubles while nothing changes.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a lock that had no holder at the last poll.
const BRIEF_WAIT: Duration = Duration::from_millis(10);
/// Gives the transactions that were blocked time to take their locks.
const BACKOFF: Duration = Duration::from_millis(20);
/// If a transaction still closes a cycle after this many, it waits for a lock of an earlier statement.
const MAX_BACKOFFS_PER_TRANSACTION: u32 = 2;
/// In such a cycle, other transactions have this long to finish before the wait becomes an ordinary one.
const CYCLE_TIMEOUT: Duration = Duration::from_millis(250);
/// The same if a gate cannot be closed, because no worker slot is free.
const OPEN_GATE_TIMEOUT: Duration = Duration::from_secs(2);
/// An ordinary wait lasts this much longer than `deadlock_timeout`, which is enough for distributed deadlock detection.
const DETECTION_TIME: Duration = Duration::from_secs(4);

/// How long a statement that has its tables waits for the DDL lock, before it releases them.
const DDL_LOCK_WAIT: &CStr = c"100ms";
/// After this many, it keeps the DDL lock while it waits, so that other DDL cannot starve it.
const MAX_WAITS_WITHOUT_DDL_LOCK: u32 = 3;

/// Whether the statement needs the DDL lock. If it is the first to take that, a backoff releases it too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DdlLock {
    Take,
    Omit,
}

/// Why a subtransaction is rolled back.
enum Rollback {
    /// A conflict, which calls for another attempt.
    Retry,
    /// A table is in use, and the next attempt waits for it without the DDL lock.
    Contended,
    Failed(OrochiError),
}

impl From<OrochiError> for Rollback {
    fn from(error: OrochiError) -> Self {
        Self::Failed(error)
    }
}

/// Runs `step` in a subtransaction on all nodes. False if it was rolled back to be retried.
fn tentatively(step: impl FnOnce() -> Result<(), Rollback>) -> Result<bool, OrochiError> {
    match subtransaction::unless_err(step) {
        Ok(()) => Ok(true),
        Err(Rollback::Retry | Rollback::Contended) => Ok(false),
        Err(Rollback::Failed(error)) => Err(error),
    }
}

/// Locks the targets on all nodes until the transaction ends. They are listed for each attempt, because other DDL may come first.
pub fn all(ddl_lock: DdlLock, list: impl Fn() -> Targets) -> Result<(), OrochiError> {
    let mut acquisition = Acquisition::new();
    while !tentatively(|| acquisition.attempt(ddl_lock, &list))? {
        // Without a wait so far, no transaction has been blocked.
        if !acquisition.awaited.is_empty() {
            lock_gate::sleep(BACKOFF);
        }
    }
    Ok(())
}

/// What one statement remembers between its attempts.
struct Acquisition {
    nodes: Vec<NodeId>,
    /// When `lock_timeout` expires.
    deadline: Option<Instant>,
    /// How often each transaction has caused a backoff.
    backoffs: BTreeMap<Transaction, u32>,
    /// The tables of the last wait. They go first after a backoff, which converges on the application's lock order.
    awaited: Vec<Oid>,
    /// A wait for tables must not block DDL on other objects.
    takes_tables_first: bool,
    waits_without_ddl_lock: u32,
}

impl Acquisition {
    fn new() -> Self {
        let timeout = core_settings::lock_timeout();
        let deadline = (!timeout.is_zero()).then(|| Instant::now() + timeout);
        Self {
            nodes: Vec::new(),
            deadline,
            backoffs: BTreeMap::new(),
            awaited: Vec::new(),
            takes_tables_first: false,
            waits_without_ddl_lock: 0,
        }
    }

    fn attempt(&mut self, ddl_lock: DdlLock, list: &impl Fn() -> Targets) -> Result<(), Rollback> {
        if ddl_lock == DdlLock::Omit {
            return self.lock_tables(list, true);
        }
        if self.takes_tables_first {
            self.lock_tables(list, true)?;
            self.takes_tables_first = false;
            // The holder of the DDL lock may be waiting for these tables.
            let acquire =
                || server::with_setting(c"lock_timeout", Some(DDL_LOCK_WAIT), || ddl_lock::acquire().or_raise());
            subtransaction::catch(PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, acquire).ok_or(Rollback::Retry)?;
            return self.lock_tables(list, true);
        }
        self.within_deadline(ddl_lock::acquire)?;
        let must_wait = self.waits_without_ddl_lock == MAX_WAITS_WITHOUT_DDL_LOCK;
        let outcome = self.lock_tables(list, must_wait);
        if matches!(outcome, Err(Rollback::Contended)) {
            self.takes_tables_first = true;
            self.waits_without_ddl_lock += 1;
        }
        outcome
    }

    fn lock_tables(&mut self, list: &impl Fn() -> Targets, may_wait: bool) -> Result<(), Rollback> {
        invalidation::accept_messages();
        let Some(map) = map::current()? else { return Ok(()) };
        self.nodes = map.nodes.iter().map(|node| node.id).collect();
        let mut remaining = list().into_vec();
        while !remaining.is_empty() {
            let contended = self.try_lock(&remaining)?;
            if contended.is_empty() {
                break;
            }
            if !may_wait {
                return Err(Rollback::Contended);
            }
            remaining.sort_by_key(|target| {
                (!self.awaited.contains(&target.relation), !contended.contains(&target.relation))
            });
            let batch = Vec::from_iter(remaining.drain(..remaining.len().min(MAX_GATES)));
            self.awaited = batch.iter().map(|target| target.relation).collect();
            self.within_deadline(|| Request::Begin(tables(&batch)).broadcast(&self.nodes))?;
            self.wait_at_gates(&batch)?;
            Request::End.broadcast(&self.nodes)?;
        }
        Ok(())
    }

    fn remaining_time(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Runs an ordinary lock wait with what is left of `lock_timeout`.
    fn within_deadline<R>(&self, wait: impl FnOnce() -> R) -> R {
        let Some(remaining) = self.remaining_time() else { return wait() };
        let milliseconds = CString::new(remaining.as_millis().max(1).to_string()).ok();
        server::with_setting(c"lock_timeout", milliseconds.as_deref(), wait)
    }

    fn ask_all<T: DeserializeOwned>(&self, request: &Request) -> Result<Vec<(NodeId, T)>, OrochiError> {
        rpc::in_parallel(self.nodes.iter().map(|node| (node, request)))
    }

    /// Takes all locks or none, without waiting. Returns the relations that some node could not lock.
    fn try_lock(&self, targets: &[Target]) -> Result<Vec<Oid>, OrochiError> {
        let mut contended = Vec::new();
        tentatively(|| {
            let answers = self.ask_all::<Vec<usize>>(&Request::Try(tables(targets)))?;
            let positions = answers.into_iter().flat_map(|(_, positions)| positions);
            contended.extend(positions.filter_map(|position| targets.get(position)).map(|target| target.relation));
            if contended.is_empty() { Ok(()) } else { Err(Rollback::Retry) }
        })?;
        Ok(contended)
    }

    /// Takes the locks of all nodes or of none, ahead of the gates.
    fn lock(&self, timeout: Duration) -> Result<bool, OrochiError> {
        let request =
            Request::Lock { timeout: self.remaining_time().map_or(timeout, |remaining| remaining.min(timeout)) };
        tentatively(|| {
            let answers = self.ask_all::<bool>(&request)?;
            if answers.iter().all(|(_, is_locked)| *is_locked) { Ok(()) } else { Err(Rollback::Retry) }
        })
    }

    /// Admits these processes, and returns the new state of all nodes.
    fn poll(&self, admitted: &BTreeSet<(NodeId, i32)>) -> Result<WaitGraph, OrochiError> {
        let _scratch = ScratchContext::enter();
        let request = |node: &NodeId| {
            let on_node = admitted.iter().filter(|(other, _)| other == node);
            Request::Poll { admit: on_node.map(|(_, process)| *process).collect() }
        };
        let requests = Vec::from_iter(self.nodes.iter().map(request));
        rpc::in_parallel::<_, NodeReport>(self.nodes.iter().zip(&requests)).map(WaitGraph::new)
    }

    /// Returns when it has the locks.
    fn wait_at_gates(&mut self, batch: &[Target]) -> Result<(), Rollback> {
        let mut admitted = BTreeSet::new();
        let mut holders = BTreeSet::new();
        let mut interval = MIN_POLL_INTERVAL;
        let mut last_without_cycle = Instant::now();
        let mut last_with_closed_gates = Instant::now();
        loop {
            let graph = self.poll(&admitted)?;
            let previous_holders = std::mem::replace(&mut holders, graph.holders());
            if holders.is_empty() && self.lock(BRIEF_WAIT)? {
                return Ok(());
            }
            if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(timed_out(batch, &holders).into());
            }
            let blocked = graph.blocked_transactions();
            if blocked.by_own_locks.is_empty() {
                last_without_cycle = Instant::now();
            } else if self.may_back_off(&blocked.by_own_locks) {
                return Err(Rollback::Retry);
            }
            if graph.are_gates_closed() {
                last_with_closed_gates = Instant::now();
            }
            // A gate without a pin cannot admit anybody, so the same processes can come up again and again.
            let has_new_admissions = !blocked.at_gates.is_subset(&admitted);
            admitted = blocked.at_gates;
            // Two sessions that began ordinary waits together could be chosen as victims on different nodes.
            let cycle_timeout = CYCLE_TIMEOUT * (1 + blocked.rank);
            let is_stuck =
                last_without_cycle.elapsed() > cycle_timeout || last_with_closed_gates.elapsed() > OPEN_GATE_TIMEOUT;
            if is_stuck && !has_new_admissions {
                if self.lock(core_settings::deadlock_timeout() + DETECTION_TIME)? {
                    return Ok(());
                }
                last_without_cycle = Instant::now();
                last_with_closed_gates = Instant::now();
            }
            let has_changed = has_new_admissions || holders != previous_holders;
            interval = if has_changed { MIN_POLL_INTERVAL } else { MAX_POLL_INTERVAL.min(2 * interval) };
            if !has_new_admissions {
                lock_gate::sleep(interval);
            }
        }
    }

    /// Counts a backoff for these transactions, unless earlier ones have not helped one of them.
    fn may_back_off(&mut self, blocked: &BTreeSet<Transaction>) -> bool {
        let is_exhausted = |transaction| self.backoffs.get(transaction) == Some(&MAX_BACKOFFS_PER_TRANSACTION);
        if blocked.iter().any(is_exhausted) {
            return false;
        }
        self.backoffs.retain(|transaction, _| blocked.contains(transaction));
        for transaction in blocked {
            *self.backoffs.entry(*transaction).or_default() += 1;
        }
        true
    }
}

fn tables(targets: &[Target]) -> Vec<Table> {
    targets.iter().map(Table::of).collect()
}

fn timed_out(batch: &[Target], holders: &BTreeSet<(NodeId, i32)>) -> OrochiError {
    let existing = batch.iter().filter(|target| relations::class(target.relation).is_some());
    let names = Vec::from_iter(existing.map(|target| relations::sql_name(target.relation))).join(", ");
    let holder = match holders.first() {
        Some((node, 0)) => format!(" A prepared transaction on node {node} holds a conflicting lock."),
        Some((node, process)) => format!(" Process {process} on node {node} holds a conflicting lock."),
        None => String::new(),
    };
    OrochiError::OperationFailed {
        what: "canceling statement due to lock timeout".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
        detail: format!("Could not lock {names} on all nodes.{holder}"),
        hint: Some("Retry when long transactions have ended, or raise lock_timeout."),
    }
}
