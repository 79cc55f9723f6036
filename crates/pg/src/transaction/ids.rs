//! Transaction, subtransaction and command ids. PostgreSQL's are all 32-bit integers; these types cannot be confused.

use crate::ffi::infallible;
use crate::pg_sys::{self, TransactionId};
use crate::server;
use std::sync::atomic::{AtomicU32, Ordering};

/// A 32-bit transaction id. It wraps around, so it has [`Self::precedes`] instead of `Ord`. The default is invalid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(transparent)]
pub struct Xid(TransactionId);

impl Xid {
    pub const INVALID: Self = Self(TransactionId::INVALID);
    pub const FROZEN: Self = Self(TransactionId::FROZEN);

    /// The id of the current subtransaction or transaction, which is assigned if necessary.
    #[inline]
    pub fn current() -> Self {
        // SAFETY: takes no arguments, and raises an error where no id can be assigned.
        Self(unsafe { pg_sys::GetCurrentTransactionId() })
    }

    /// The id of the top-level transaction, which is assigned if necessary.
    pub fn top() -> Self {
        // SAFETY: takes no arguments, and raises an error where no id can be assigned.
        Self(unsafe { pg_sys::GetTopTransactionId() })
    }

    /// The id of the top-level transaction, if it has written anything.
    #[inline]
    pub fn top_if_assigned() -> Option<Self> {
        // SAFETY: reads a variable of this process.
        Self(unsafe { pg_sys::GetTopTransactionIdIfAny() }).valid()
    }

    /// The id that the next transaction will get.
    pub fn next_unassigned() -> Self {
        Self::from(server::next_transaction_id() as u32)
    }

    /// The highest id among the committed subtransactions of the current transaction.
    pub fn last_child() -> Option<Self> {
        let mut children = std::ptr::null_mut();
        // SAFETY: the function returns the length of the ascending array that it points to, which is read at once.
        unsafe {
            let count = pg_sys::xactGetCommittedChildren(&raw mut children) as usize;
            count.checked_sub(1).map(|last| Self(*children.add(last)))
        }
    }

    /// The normal id after this one.
    pub fn next(self) -> Self {
        Self::from(self.to_u32().wrapping_add(1).max(Self::FROZEN.to_u32() + 1))
    }

    /// The normal id before this one.
    pub fn previous(self) -> Self {
        Some(Self::from(self.to_u32().wrapping_sub(1)))
            .filter(|xid| xid.is_normal())
            .unwrap_or(Self(TransactionId::MAX))
    }

    #[inline]
    pub fn raw(self) -> TransactionId {
        self.0
    }

    #[inline]
    pub fn to_u32(self) -> u32 {
        self.0.into_inner()
    }

    #[inline]
    pub fn is_valid(self) -> bool {
        self != Self::INVALID
    }

    #[inline]
    pub fn valid(self) -> Option<Self> {
        self.is_valid().then_some(self)
    }

    /// False for the invalid, bootstrap and frozen ids.
    #[inline]
    pub fn is_normal(self) -> bool {
        self.0 >= TransactionId::FIRST_NORMAL
    }

    /// `TransactionIdPrecedes`, inlined because scans call it for each tuple.
    #[inline]
    pub fn precedes(self, other: Self) -> bool {
        let (from, to) = (self.to_u32(), other.to_u32());
        if self.is_normal() && other.is_normal() { (from.wrapping_sub(to) as i32) < 0 } else { from < to }
    }

    /// The newer of two ids, ignoring special ones.
    #[inline]
    pub fn newer(self, other: Self) -> Self {
        if !other.is_normal() || (self.is_normal() && other.precedes(self)) { self } else { other }
    }

    /// Whether it is this transaction, or one of its subtransactions that has not aborted.
    #[inline]
    pub fn is_current(self) -> bool {
        // SAFETY: only compares the number with this process's transaction state.
        unsafe { infallible::TransactionIdIsCurrentTransactionId(self.0) }
    }

    #[inline]
    pub fn is_in_progress(self) -> bool {
        // SAFETY: searches the process array under its lock, for any number.
        unsafe { pg_sys::TransactionIdIsInProgress(self.0) }
    }

    /// The status in the commit log, which is set shortly before new snapshots see the commit.
    #[inline]
    pub fn did_commit(self) -> bool {
        // SAFETY: raises an error for an id that the commit log does not cover.
        unsafe { pg_sys::TransactionIdDidCommit(self.0) }
    }

    /// Whether every snapshot that is taken from now on sees it as committed.
    #[inline]
    pub fn has_committed(self) -> bool {
        !self.is_in_progress() && self.did_commit()
    }
}

impl From<TransactionId> for Xid {
    #[inline]
    fn from(xid: TransactionId) -> Self {
        Self(xid)
    }
}

impl From<u32> for Xid {
    #[inline]
    fn from(xid: u32) -> Self {
        Self(xid.into())
    }
}

/// [`Xid::current`] with its epoch.
pub fn current_full_xid() -> u64 {
    // SAFETY: takes no arguments, and raises an error where no id can be assigned.
    unsafe { pg_sys::GetCurrentFullTransactionId() }.value
}

/// [`Xid::top`] with its epoch.
pub fn top_full_xid() -> u64 {
    // SAFETY: takes no arguments, and raises an error where no id can be assigned.
    unsafe { pg_sys::GetTopFullTransactionId() }.value
}

/// [`Xid::top_if_assigned`] with its epoch.
pub fn top_full_xid_if_assigned() -> Option<u64> {
    // SAFETY: reads a variable of this process.
    Some(unsafe { pg_sys::GetTopFullTransactionIdIfAny() }.value).filter(|xid| *xid != 0)
}

/// The number of a command within its transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(transparent)]
pub struct Cid(pub pg_sys::CommandId);

impl From<pg_sys::CommandId> for Cid {
    #[inline]
    fn from(number: pg_sys::CommandId) -> Self {
        Self(number)
    }
}

impl Cid {
    pub const FIRST: Self = Self(0);

    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The current command, for reading.
    #[inline]
    pub fn current() -> Self {
        // SAFETY: reads a variable of this process.
        Self(unsafe { pg_sys::GetCurrentCommandId(false) })
    }

    /// The current command, marked as used so that the next command gets another id.
    #[inline]
    pub fn for_write() -> Self {
        // SAFETY: reads one variable of this process and sets another.
        Self(unsafe { pg_sys::GetCurrentCommandId(true) })
    }
}

/// The number of a subtransaction within its transaction. Later subtransactions have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(transparent)]
pub struct SubXid(pub pg_sys::SubTransactionId);

impl SubXid {
    /// The transaction itself.
    pub const TOP: Self = Self(1);

    #[inline]
    pub fn current() -> Self {
        // SAFETY: reads the current transaction state, which always exists.
        Self(unsafe { infallible::GetCurrentSubTransactionId() })
    }
}

/// This process's index in PostgreSQL's array of all processes.
pub fn process_number() -> usize {
    // SAFETY: a process that runs transactions has an element of that array.
    unsafe { pg_sys::MyProc.offset_from_unsigned((*pg_sys::ProcGlobal).allProcs) }
}

// PRIVATE: [snapshot] Reads another process's transaction ID from its `PGPROC` without a lock.
// Check: `ProcArrayEndTransaction`, `GetSnapshotData`.
/// The transaction that snapshots see as running in the process with that index. Takes no lock, and raises nothing.
pub fn running_in(process: usize) -> Xid {
    // SAFETY: the array is in shared memory, and the index is checked. PostgreSQL too reads this aligned word without a lock.
    unsafe {
        assert!(process < (*pg_sys::ProcGlobal).allProcCount as usize);
        let xid = &raw mut (*(*pg_sys::ProcGlobal).allProcs.add(process)).xid;
        AtomicU32::from_ptr(xid.cast()).load(Ordering::SeqCst).into()
    }
}
