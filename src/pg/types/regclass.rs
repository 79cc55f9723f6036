//! The `regclass` type.

use crate::pg::fmgr::frame;
use crate::pg::pg_sys;
use pgrx::callconv::{Arg, ArgAbi, BoxRet, FcInfo};
use pgrx::datum::{Datum, IntoDatum};

/// OID of the relation, which anybody can make up. As an argument it is not NULL: `Option<RegClass>` may be.
#[derive(Debug, Clone, Copy)]
pub struct RegClass(pub pg_sys::Oid);

pgrx::impl_sql_translatable!(RegClass, "regclass");

// SAFETY: a regclass is an oid by another name.
unsafe impl<'fcx> ArgAbi<'fcx> for RegClass {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'fcx>) -> Self {
        // SAFETY: the caller's promise.
        Self(unsafe { frame::given(arg) })
    }
}

// SAFETY: as above.
unsafe impl BoxRet for RegClass {
    unsafe fn box_into<'fcx>(self, fcinfo: &mut FcInfo<'fcx>) -> Datum<'fcx> {
        // SAFETY: the caller's promise.
        unsafe { self.0.box_into(fcinfo) }
    }
}

impl IntoDatum for RegClass {
    fn into_datum(self) -> Option<pg_sys::Datum> {
        self.0.into_datum()
    }

    fn type_oid() -> pg_sys::Oid {
        pg_sys::REGCLASSOID
    }
}
