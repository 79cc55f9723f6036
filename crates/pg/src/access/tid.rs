//! Tuple identifiers as comparable values.

use crate::pg_sys::{self, BlockIdData, Datum, ItemPointerData};

/// A block number and a line pointer number, with the layout of `ItemPointerData`. The default is invalid.
#[derive(Clone, Copy, Debug, Default)]
#[repr(transparent)]
pub struct Tid(ItemPointerData);

impl Tid {
    /// What `ItemPointerSetInvalid` stores.
    pub const INVALID: Self = Self::new(pg_sys::InvalidBlockNumber, 0);
    /// The `t_ctid` of a row that an UPDATE moved to another partition.
    pub const MOVED_PARTITIONS: Self = Self::new(pg_sys::InvalidBlockNumber, 0xfffd);

    #[inline]
    pub const fn new(block: u32, offset: u16) -> Self {
        let ip_blkid = BlockIdData { bi_hi: (block >> 16) as u16, bi_lo: block as u16 };
        Self(ItemPointerData { ip_blkid, ip_posid: offset })
    }

    #[inline]
    pub fn block(self) -> u32 {
        u32::from(self.0.ip_blkid.bi_hi) << 16 | u32::from(self.0.ip_blkid.bi_lo)
    }

    /// Counts from 1.
    #[inline]
    pub fn offset(self) -> u16 {
        self.0.ip_posid
    }

    /// Block and offset, which sort in physical order.
    #[inline]
    pub fn parts(self) -> (u32, u16) {
        (self.block(), self.offset())
    }

    #[inline]
    pub fn is_valid(self) -> bool {
        self.offset() != 0
    }

    #[inline]
    pub fn raw(self) -> ItemPointerData {
        self.0
    }

    /// For PostgreSQL's functions, which take TIDs by reference.
    #[inline]
    pub fn as_ptr(&mut self) -> pg_sys::ItemPointer {
        &raw mut self.0
    }

    /// # Safety
    /// `datum` must be a value of type `tid`.
    #[inline]
    pub unsafe fn from_datum(datum: Datum) -> Self {
        // SAFETY: a `tid` datum points to an `ItemPointerData`.
        Self(unsafe { *datum.cast_mut_ptr() })
    }
}

impl From<ItemPointerData> for Tid {
    #[inline]
    fn from(tid: ItemPointerData) -> Self {
        Self(tid)
    }
}

impl PartialEq for Tid {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for Tid {}
