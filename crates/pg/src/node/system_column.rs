//! The system columns of tables.

use super::{NodeRef, construct};
use crate::pg_sys::{self, Oid};

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(i16)]
pub enum SystemColumn {
    Ctid = pg_sys::SelfItemPointerAttributeNumber as i16,
    Xmin = pg_sys::MinTransactionIdAttributeNumber as i16,
    Cmin = pg_sys::MinCommandIdAttributeNumber as i16,
    Xmax = pg_sys::MaxTransactionIdAttributeNumber as i16,
    TableOid = pg_sys::TableOidAttributeNumber as i16,
}

impl SystemColumn {
    #[inline]
    pub const fn number(self) -> i16 {
        self as i16
    }

    /// A reference to this column of a range table entry.
    pub fn var(self, index: i32) -> NodeRef {
        let kind = match self {
            Self::Ctid => pg_sys::TIDOID,
            Self::Xmin | Self::Xmax => pg_sys::XIDOID,
            Self::Cmin => pg_sys::CIDOID,
            Self::TableOid => pg_sys::OIDOID,
        };
        construct::var(index, self.number(), kind, -1, Oid::INVALID).node()
    }
}
