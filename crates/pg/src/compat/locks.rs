//! Read-only access to the lock manager.

use crate::pg_sys::{self, LOCKMODE, LOCKTAG, LockTagType, Oid, TransactionId};

// Unguarded: a lookup in this process's lock table, which raises nothing.
unsafe extern "C-unwind" {
    fn LockHeldByMe(
        tag: *const LOCKTAG,
        mode: LOCKMODE,
        #[cfg(not(any(feature = "pg15", feature = "pg16")))] or_stronger: bool,
    ) -> bool;
}

/// A virtual transaction id.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Holder(i32, u32);

impl Holder {
    /// The id of a prepared transaction that was recovered from WAL.
    pub fn recovered_xid(self) -> Option<TransactionId> {
        (self.0 == -1).then(|| self.1.into())
    }
}

fn tag(kind: LockTagType::Type, first: u32, second: u32) -> LOCKTAG {
    LOCKTAG {
        locktag_field1: first,
        locktag_field2: second,
        locktag_type: kind as u8,
        locktag_lockmethodid: pg_sys::DEFAULT_LOCKMETHOD as u8,
        ..Default::default()
    }
}

/// For a relation of the current database.
pub fn relation_tag(relation: Oid) -> LOCKTAG {
    tag(LockTagType::LOCKTAG_RELATION, crate::server::database::current().to_u32(), relation.to_u32())
}

/// The other transactions that hold a lock in a mode that conflicts with SHARE.
pub fn writers(tag: &LOCKTAG) -> Vec<Holder> {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    let convert = |id: &pg_sys::VirtualTransactionId| Holder(id.backendId, id.localTransactionId);
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    let convert = |id: &pg_sys::VirtualTransactionId| Holder(id.procNumber, id.localTransactionId);
    let mut count = 0;
    // SAFETY: the result is an allocated array of `count` entries, which is copied before it is freed.
    unsafe {
        let array = pg_sys::GetLockConflicts(tag, pg_sys::ShareLock as LOCKMODE, &raw mut count);
        let holders = std::slice::from_raw_parts(array, count as usize).iter().map(convert).collect();
        pg_sys::pfree(array.cast());
        holders
    }
}

/// The transaction of an entry in the lock table.
pub(crate) fn transaction_of(entry: &pg_sys::LockInstanceData) -> pg_sys::VirtualTransactionId {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    let transaction = pg_sys::VirtualTransactionId { backendId: entry.backend, localTransactionId: entry.lxid };
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    let transaction = entry.vxid;
    transaction
}

/// `None` once the transaction has ended.
pub fn holder_of(xid: TransactionId) -> Option<Holder> {
    writers(&tag(LockTagType::LOCKTAG_TRANSACTION, xid.into(), 0)).pop()
}

/// Whether this transaction holds ROW EXCLUSIVE on a relation.
pub fn holds_row_exclusive(relation: Oid) -> bool {
    holds(relation, pg_sys::RowExclusiveLock)
}

/// Whether this transaction holds this mode on a relation, or a stronger one.
pub fn holds_at_least(relation: Oid, mode: crate::LockMode) -> bool {
    (mode as u32..=pg_sys::AccessExclusiveLock).any(|mode| holds(relation, mode))
}

/// Whether this transaction has locked a relation in any mode.
pub fn holds_any(relation: Oid) -> bool {
    (pg_sys::AccessShareLock..=pg_sys::AccessExclusiveLock).any(|mode| holds(relation, mode))
}

fn holds(relation: Oid, mode: u32) -> bool {
    // SAFETY: the tag outlives the call.
    unsafe {
        LockHeldByMe(
            &relation_tag(relation),
            mode as LOCKMODE,
            #[cfg(not(any(feature = "pg15", feature = "pg16")))]
            false,
        )
    }
}

// PRIVATE: [layout] Reads the bits of fast-path locks, which reveal the use of sequences.
// Check: `FAST_PATH_BITS_PER_SLOT`.
/// Whether a fast-path slot has a ROW EXCLUSIVE lock, or such a lock may have found no free slot. Raises nothing.
pub fn may_hold_row_exclusive() -> bool {
    /// A group has 16 slots, each with a bit for ACCESS SHARE, ROW SHARE and ROW EXCLUSIVE.
    const LOWEST_BITS: u64 = 0o1111_1111_1111_1111;
    // SAFETY: a process in a transaction has a PGPROC with that many groups. Other processes only ever clear bits.
    unsafe {
        #[cfg(feature = "pg18")]
        let (groups, count) = ((*pg_sys::MyProc).fpLockBits, pg_sys::FastPathLockGroupsPerBackend as usize);
        #[cfg(not(feature = "pg18"))]
        let (groups, count) = (&raw const (*pg_sys::MyProc).fpLockBits, 1);
        (0..count)
            .map(|group| groups.add(group).read_volatile())
            .any(|bits| (bits >> 2) & LOWEST_BITS != 0 || (bits | (bits >> 1)) & LOWEST_BITS == LOWEST_BITS)
    }
}
