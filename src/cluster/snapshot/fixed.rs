//! REPEATABLE READ across nodes: one distributed snapshot, taken at the transaction's first query.
//!
//! PostgreSQL has already taken the local snapshot by then, but it is still unused and can be replaced. A
//! multi-statement transaction takes snapshots on all nodes immediately. A single statement may reach other nodes
//! later, from a function. That succeeds only if no distributed transaction has been marked on this node in between.

use super::{gate, take};
use crate::cluster::connection;
use crate::cluster::map::{self, Node};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::transaction::query_snapshot::{KeptSnapshot, renew_transaction_snapshot};
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// A node that could not be reached is not tried again for so long, unless a query needs it.
const UNREACHABLE_NODE_BACKOFF: Duration = Duration::from_secs(10);

/// What is known of the transaction's snapshots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fixed {
    /// Nothing.
    No,
    /// When this node's was taken, nothing was marked here, and so much had been.
    Here(u64),
    /// All nodes have one, of one moment. Others the transaction cannot read.
    All,
}

thread_local! {
    static FIXED: Cell<Fixed> = const { Cell::new(Fixed::No) };
    static UNREACHABLE: RefCell<Vec<(Node, Instant)>> = const { RefCell::new(Vec::new()) };
}

/// The transaction is over.
pub fn forget() {
    FIXED.set(Fixed::No);
    connection::refuse_new(false);
}

/// Gives a query that is about to start what the transaction sees.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn query(query: *mut pg_sys::QueryDesc, is_first: bool) -> Result<(), OrochiError> {
    // What is wrong with the map concerns distributed tables only.
    let Some(map) = map::current().ok().flatten().filter(|_| FIXED.get() != Fixed::All) else { return Ok(()) };
    // SAFETY: the caller's promise.
    let reads = unsafe { super::reads(query)? };
    let asks = !reads.nodes.is_empty();
    // SAFETY: state of this process.
    let is_needed = asks || (is_first && unsafe { pg_sys::IsTransactionBlock() });
    if !is_needed {
        let before = gate::marks();
        if is_first && !gate::is_marked() {
            renew_transaction_snapshot();
            // SAFETY: the caller's promise.
            unsafe { KeptSnapshot::of_transaction().give_to(query) };
            FIXED.set(Fixed::Here(before));
        }
        return Ok(());
    }
    let mut links = Vec::new();
    for node in map.others() {
        let is_away = UNREACHABLE.with_borrow(|away| {
            away.iter().any(|(away, since)| away == node && since.elapsed() < UNREACHABLE_NODE_BACKOFF)
        });
        if is_away && !asks {
            continue;
        }
        match connection::to(node.id) {
            Ok(link) => links.push(link),
            // Whoever needs it learns that it is away.
            Err(OrochiError::NotDone { .. }) => UNREACHABLE.with_borrow_mut(|away| {
                away.retain(|(away, _)| away.id != node.id);
                away.push((node.clone(), Instant::now()));
            }),
            Err(error) => return Err(error),
        }
    }
    let known = FIXED.get();
    let here = || {
        if is_first {
            renew_transaction_snapshot();
            return Ok(());
        }
        match known {
            Fixed::Here(marks) if marks == gate::marks() => Ok(()),
            _ => {
                Err(late("A distributed transaction committed on this node after the local snapshot was taken.".into()))
            }
        }
    };
    take(&links, 0, here, |()| ())?;
    if is_first {
        // SAFETY: the caller's promise.
        unsafe { KeptSnapshot::of_transaction().give_to(query) };
    }
    FIXED.set(Fixed::All);
    connection::refuse_new(true);
    Ok(())
}

fn late(detail: String) -> OrochiError {
    OrochiError::NotDone {
        what: "could not extend the transaction snapshot to all nodes".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail,
        hint: Some("Retry the transaction with this query first, or use READ COMMITTED."),
    }
}
