//! Row numbers as TIDs.

use super::key::RowNumber;
use crate::pg::access::tid::Tid;

/// The TID of a row number.
#[inline]
pub fn to_tid(row: RowNumber) -> Tid {
    Tid::new(row.block(), row.offset())
}

/// The row number of a TID; `None` if it is out of range.
#[inline]
pub fn from_tid(tid: Tid) -> Option<RowNumber> {
    RowNumber::from_block_offset(tid.block(), tid.offset())
}
