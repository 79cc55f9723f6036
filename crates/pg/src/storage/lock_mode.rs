//! The modes of heavyweight locks.

use crate::pg_sys;

/// PostgreSQL indexes its conflict table with the mode, so only these values may reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum LockMode {
    /// For an object that this transaction has locked already.
    NoLock = pg_sys::NoLock,
    AccessShare = pg_sys::AccessShareLock,
    RowShare = pg_sys::RowShareLock,
    RowExclusive = pg_sys::RowExclusiveLock,
    ShareUpdateExclusive = pg_sys::ShareUpdateExclusiveLock,
    Share = pg_sys::ShareLock,
    ShareRowExclusive = pg_sys::ShareRowExclusiveLock,
    Exclusive = pg_sys::ExclusiveLock,
    AccessExclusive = pg_sys::AccessExclusiveLock,
}

impl LockMode {
    /// A mode that PostgreSQL chose, such as that of a range table entry.
    pub fn from_raw(mode: pg_sys::LOCKMODE) -> Self {
        use LockMode::*;
        [
            NoLock,
            AccessShare,
            RowShare,
            RowExclusive,
            ShareUpdateExclusive,
            Share,
            ShareRowExclusive,
            Exclusive,
            AccessExclusive,
        ]
        .into_iter()
        .find(|known| known.raw() == mode)
        .unwrap_or_else(|| unreachable!("unrecognized lock mode {mode}"))
    }

    #[inline]
    pub const fn raw(self) -> pg_sys::LOCKMODE {
        self as pg_sys::LOCKMODE
    }
}
