//! The `regclass` type.

use crate::fmgr::frame;
use crate::pg_sys;
use pgrx::callconv::{Arg, ArgAbi, BoxRet, FcInfo};
use pgrx::datum::{Datum, IntoDatum};

/// A relation OID from the user, which may not exist. Use `Option<RegClass>` for a nullable argument.
#[derive(Debug, Clone, Copy)]
pub struct RegClass(pub pg_sys::Oid);

pgrx::impl_sql_translatable!(RegClass, "regclass");

// SAFETY: `regclass` is binary compatible with `oid`.
unsafe impl<'fcx> ArgAbi<'fcx> for RegClass {
    unsafe fn unbox_arg_unchecked(arg: Arg<'_, 'fcx>) -> Self {
        // SAFETY: the SQL signature declares a `regclass`, which is represented as an OID.
        Self(unsafe { frame::given(arg) })
    }
}

// SAFETY: a `regclass` argument is represented as an OID.
unsafe impl BoxRet for RegClass {
    unsafe fn box_into<'fcx>(self, fcinfo: &mut FcInfo<'fcx>) -> Datum<'fcx> {
        // SAFETY: a `regclass` datum is an OID, passed by value.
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
