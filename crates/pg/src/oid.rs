//! `InvalidOid`, which catalogs and lookups use for "no object".

use crate::pg_sys::Oid;

pub trait OidExt: Copy {
    /// `None` for `InvalidOid`.
    fn valid(self) -> Option<Self>;

    #[inline]
    fn is_valid(self) -> bool {
        self.valid().is_some()
    }

    #[inline]
    fn is_invalid(self) -> bool {
        self.valid().is_none()
    }
}

impl OidExt for Oid {
    #[inline]
    fn valid(self) -> Option<Self> {
        (self != Self::INVALID).then_some(self)
    }
}
