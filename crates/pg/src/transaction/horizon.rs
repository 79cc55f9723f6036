//! The visibility horizon, and snapshot conflicts on standbys.

use crate::transaction::ids::Xid;
use crate::{Rel, compat, pg_sys, server};

/// Decides whether a transaction is visible to all snapshots on this server.
#[derive(Clone, Copy)]
pub enum Horizon {
    /// All earlier transactions have passed.
    Oldest(Xid),
    /// PostgreSQL's approximate horizons, which are cheap to query.
    Recent(*mut pg_sys::GlobalVisState),
}

impl Horizon {
    /// The exact horizon, for VACUUM.
    pub fn oldest(table: Rel) -> Self {
        Self::Oldest(oldest_xid(table))
    }

    /// The approximate horizon, for single rows.
    pub fn recent(table: Rel) -> Self {
        // SAFETY: the relation is open, and the returned state is a static of this backend.
        Self::Recent(unsafe { pg_sys::GlobalVisTestFor(table.raw()) })
    }

    /// True if every snapshot sees the transaction as finished.
    pub fn passed(self, xid: Xid) -> bool {
        match self {
            _ if xid == Xid::FROZEN => true,
            Self::Oldest(oldest) => xid.precedes(oldest),
            // SAFETY: the state is a static of this backend.
            Self::Recent(state) => unsafe { pg_sys::GlobalVisTestIsRemovableXid(state, xid.raw()) },
        }
    }
}

/// [`Xid::precedes`] for raw transaction and multixact ids.
#[inline]
pub fn precedes(a: pg_sys::TransactionId, b: pg_sys::TransactionId) -> bool {
    Xid::from(a).precedes(b.into())
}

/// The oldest transaction whose deleted rows of the table some snapshot may still see.
pub fn oldest_xid(table: Rel) -> Xid {
    // SAFETY: the handle's relation is open.
    unsafe { pg_sys::GetOldestNonRemovableTransactionId(table.raw()) }.into()
}

/// Logs a recovery conflict for standby snapshots that may still see rows deleted by `xid`. Call before removing their index entries.
///
/// This uses the B-tree page reuse record, whose replay only resolves conflicts. `relation` identifies the database.
pub fn log_recovery_conflict(relation: Rel, xid: Xid) {
    if xid.is_normal() && relation.is_logged() {
        // SAFETY: the relation is open and this process may write WAL.
        unsafe { compat::log_removal(relation.raw(), full_xid(xid)) }
    }
}

/// The full id of a recent transaction.
fn full_xid(xid: Xid) -> u64 {
    let next = server::next_transaction_id();
    let behind = (next as u32).wrapping_sub(xid.to_u32());
    next - u64::from(behind)
}

/// Logs a recovery conflict at this server's current horizon.
pub fn log_recovery_conflict_at_horizon(relation: Rel) {
    log_recovery_conflict(relation, oldest_xid(relation).to_u32().wrapping_sub(1).into());
}
