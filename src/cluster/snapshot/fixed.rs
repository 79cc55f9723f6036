//! REPEATABLE READ across nodes: one distributed snapshot, taken at the transaction's first query.
//!
//! PostgreSQL has already taken the local snapshot by then, but it is still unused and can be replaced. A
//! multi-statement transaction takes snapshots on all nodes immediately. A single statement may reach other nodes
//! later, from a function. That succeeds only if no distributed transaction has been marked on this node in between.

use super::distributed::synchronize;
use super::{Reads, gate};
use crate::cluster::connection;
use crate::cluster::map::{self, Node};
use crate::pg::error::OrochiError;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::query_snapshot::{RetainedSnapshot, renew_transaction_snapshot};
use crate::pg::transaction::state;
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// How long an unreachable node is skipped, unless a query needs it.
const UNREACHABLE_NODE_BACKOFF: Duration = Duration::from_secs(10);

/// Which nodes have the transaction's snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fixed {
    /// None yet.
    No,
    /// Only this node. No transaction was marked then, and the mark counter had this value.
    Here(u64),
    /// All reachable nodes. The transaction cannot read the others.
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

/// Gives a starting query the transaction's snapshot.
pub fn query(query: StartingQuery, is_first: bool) -> Result<(), OrochiError> {
    // An unreadable map must not affect local tables.
    let Some(map) = map::current().ok().flatten().filter(|_| FIXED.get() != Fixed::All) else { return Ok(()) };
    let reads = Reads::of(query)?;
    let reads_others = !reads.nodes.is_empty() || !reads.possible.is_empty();
    let is_needed = reads_others || (is_first && state::is_block());
    if !is_needed {
        let before = gate::marks();
        if is_first && !gate::is_marked() {
            renew_transaction_snapshot();
            query.set_snapshot(RetainedSnapshot::of_transaction());
            FIXED.set(Fixed::Here(before));
        }
        return Ok(());
    }
    let mut links = Vec::new();
    for node in map.others() {
        let is_unreachable = UNREACHABLE.with_borrow(|unreachable| {
            unreachable
                .iter()
                .any(|(unreachable, since)| unreachable == node && since.elapsed() < UNREACHABLE_NODE_BACKOFF)
        });
        if is_unreachable && !reads_others {
            continue;
        }
        match connection::to(node.id) {
            Ok(link) => links.push(link),
            // A query that needs the node reports the error.
            Err(OrochiError::OperationFailed { .. }) => UNREACHABLE.with_borrow_mut(|unreachable| {
                unreachable.retain(|(unreachable, _)| unreachable.id != node.id);
                unreachable.push((node.clone(), Instant::now()));
            }),
            Err(error) => return Err(error),
        }
    }
    let fixed = FIXED.get();
    let here = || {
        if is_first {
            renew_transaction_snapshot();
            return Ok(());
        }
        match fixed {
            Fixed::Here(marks) if marks == gate::marks() => Ok(()),
            _ => Err(serialization_failure(
                "A distributed transaction committed on this node after the local snapshot was taken.".into(),
            )),
        }
    };
    synchronize(&links, 0, here, |()| ())?;
    if is_first {
        query.set_snapshot(RetainedSnapshot::of_transaction());
    }
    FIXED.set(Fixed::All);
    connection::refuse_new(true);
    Ok(())
}

fn serialization_failure(detail: String) -> OrochiError {
    OrochiError::OperationFailed {
        what: "could not extend the transaction snapshot to all nodes".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail,
        hint: Some("Retry the transaction with this query first, or use READ COMMITTED."),
    }
}
