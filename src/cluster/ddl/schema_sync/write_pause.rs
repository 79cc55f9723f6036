//! Pauses the writes that a joining node must not miss, without making any of them fail.
//!
//! On a cluster, the coordinator of a write to a reference table holds the *gate*, an advisory lock on its own node, in shared mode.
//! A single server has no gate: there the reference tables are locked, and the sequences that are about to be interleaved.
//! An attempt to get all locks gives up before `deadlock_timeout`, so that no client becomes a deadlock victim, and is retried.

use crate::cluster::membership::changes::{connect_to_node, refuse};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::participant;
use crate::cluster::sys::client::remote::Remote;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{NodeTag, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::server::{backend, core_settings};
use crate::pg::session_state::PerTransaction;
use crate::pg::storage::locks::{Lock, lock_relation};
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, server, spi};
use const_format::formatcp;
use pgrx::{PgMemoryContexts, PgSqlErrorCode};
use std::ffi::CString;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// The two keys of the gate.
const CLASS: u32 = 1_869_770_344;
const GATE: u32 = 77;
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_ATTEMPT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Until this timestamp BEGIN waits, or 0. Otherwise new transactions that take the locks in another order would defeat every attempt.
pub static AREA: Area<AtomicI64> = Area::new(c"orochi write pause");

thread_local! {
    /// The other nodes whose gates this transaction holds.
    static HELD: PerTransaction<Vec<NodeId>> = PerTransaction::default();
}

/// Sessions that hold gates. They outlast the second phase of the commit, unlike the transaction's own connections.
struct Gates(Vec<(NodeId, Remote)>);

fn delay_transactions_until(end: i64) {
    AREA.get().inspect(|until| until.store(end, Ordering::Relaxed));
}

fn not_paused(detail: String) -> OrochiError {
    let (what, hint) =
        ("could not pause writes to reference tables and sequences", "Retry when long transactions have ended.");
    refuse(what.into(), PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, detail, Some(hint))
}

/// Takes the gates of all nodes and locks `relations` against writes, until the end of the transaction.
pub fn begin(map: &ClusterMap, mut relations: Vec<Oid>) -> Result<(), OrochiError> {
    let open = map.others().filter(|node| !PerTransaction::with(&HELD, |held| held.contains(&node.id)));
    let gates = Gates(open.map(|node| Ok((node.id, connect_to_node(node)?))).collect::<Result<_, OrochiError>>()?);
    let budget = MAX_ATTEMPT.min(core_settings::deadlock_timeout() * 3 / 4);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if relations.len() > 1 {
            delay_transactions_until(backend::clock_timestamp() + budget.as_micros() as i64);
        }
        let mut locked = 0;
        let outcome = subtransaction::attempt(|| lock_all(&relations, &gates, Instant::now() + budget, &mut locked));
        delay_transactions_until(0);
        let Err(failure) = outcome else { break };
        if Instant::now() > deadline {
            return Err(not_paused(format!(
                "Other transactions held their locks for {} seconds: {}.",
                TIMEOUT.as_secs(),
                failure.message
            )));
        }
        gates.0.iter().try_for_each(|gate| query(gate, "SELECT pg_advisory_unlock_all()"))?;
        // The contended relation goes first next time, which converges on the application's lock order.
        relations.get_mut(..=locked).into_iter().for_each(|tried| tried.rotate_right(1));
        server::process::wait(budget / 2);
    }
    let recovered = wait_for_recovery(&gates, deadline);
    // An error releases the gates until the transaction owns them, so they are recorded last.
    let nodes = Vec::from_iter(gates.0.iter().map(|(node, _)| *node));
    PgMemoryContexts::TopTransactionContext.leak_and_drop_on_delete(gates);
    PerTransaction::with(&HELD, |held| held.extend(nodes));
    recovered
}

fn query((node, remote): &(NodeId, Remote), statement: &str) -> Result<(), OrochiError> {
    let rows = remote.query(&CString::new(statement).unwrap_or_default(), &[], Instant::now() + TIMEOUT);
    rows.map(drop).map_err(|failure| not_paused(format!("Node {node} reports: {}.", failure.message)))
}

fn lock_all(relations: &[Oid], gates: &Gates, until: Instant, locked: &mut usize) {
    let remaining = || (until.saturating_duration_since(Instant::now()).as_millis() + 1).to_string();
    let in_time =
        |lock: &dyn Fn()| server::with_setting(c"lock_timeout", CString::new(remaining()).ok().as_deref(), lock);
    for relation in relations {
        in_time(&|| lock_relation(*relation, LockMode::ShareRowExclusive));
        *locked += 1;
    }
    in_time(&|| spi::run(&format!("SELECT pg_catalog.pg_advisory_xact_lock({CLASS}, {GATE})")));
    for gate in &gates.0 {
        let settings = format!(
            "set_config('idle_session_timeout', '0', false), set_config('lock_timeout', '{}', true)",
            remaining()
        );
        query(gate, &format!("SELECT {settings}, pg_advisory_lock({CLASS}, {GATE})")).or_raise();
    }
}

/// A prepared transaction whose coordinator has crashed holds no gate, and may still commit.
fn wait_for_recovery(gates: &Gates, deadline: Instant) -> Result<(), OrochiError> {
    const IN_DOUBT: &str = formatcp!("SELECT EXISTS (SELECT FROM pg_locks k JOIN {CLUSTER_TABLES} l ON l.objoid = k.relation JOIN pg_database d ON d.oid = k.database
        WHERE k.pid IS NULL AND k.mode = 'RowExclusiveLock' AND d.datname = current_database() AND l.layout = 'reference')");
    let statement = CString::new(IN_DOUBT).unwrap_or_default();
    let is_settled = |(_, remote): &(NodeId, Remote)| {
        remote.query(&statement, &[], deadline).is_ok_and(|rows| rows.concat() == [Some("f".to_owned())])
    };
    while server::with_system_names(|| spi::execute_one(IN_DOUBT, &[])) == Some(true) || !gates.0.iter().all(is_settled)
    {
        if Instant::now() > deadline {
            return Err(not_paused("A prepared transaction has written a reference table.".into()));
        }
        server::process::wait(20 * POLL_INTERVAL);
    }
    Ok(())
}

/// Whether a statement has to call [`wait`]: BEGIN while locks are being taken, and statements that reach every node without the
/// DDL lock. Raises nothing.
pub fn may_delay(statement: NodeRef) -> bool {
    match statement.as_transaction() {
        Some(transaction) => {
            AREA.get().is_some_and(|until| until.load(Ordering::Relaxed) != 0) && transaction.is_begin()
        }
        None => {
            matches!(statement.tag(), NodeTag::T_LockStmt | NodeTag::T_VacuumStmt)
                && !map::is_absent()
                && !participant::is_active()
        }
    }
}

/// Waits for the pause to end. Takes no snapshot, which BEGIN and LOCK must not do.
#[pgrx::pg_guard]
pub extern "C-unwind" fn wait(statement: NodeTag) {
    if statement != NodeTag::T_TransactionStmt {
        enter_gate();
        gate().release(LockMode::Share);
        return;
    }
    let deadline = Instant::now() + MAX_ATTEMPT;
    while AREA.get().is_some_and(|until| backend::clock_timestamp() < until.load(Ordering::Relaxed))
        && Instant::now() < deadline
    {
        server::process::wait(POLL_INTERVAL);
    }
}

fn gate() -> Lock {
    Lock::advisory(2).with_keys(CLASS, GATE)
}

/// Keeps nodes from joining until the end of the transaction. To be called before the list of nodes is read.
pub fn enter_gate() {
    gate().acquire(LockMode::Share);
}
