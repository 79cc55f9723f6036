//! Looks up prepared transactions.

use super::ids::Xid;
use crate::memory::ScratchContext;
use crate::pg_sys::{self, ExprDoneCond, NodeTag};
use std::ffi::CStr;

/// The ID of the prepared transaction with this name. Unlike a query, this takes no snapshot.
pub fn find(name: &CStr) -> Option<Xid> {
    let _scratch = ScratchContext::enter();
    let (mut function, mut found, mut is_null) = (pg_sys::FmgrInfo::default(), None, false);
    // SAFETY: `pg_prepared_xact()` has no arguments, and returns one row per call, which begins with an xid and a text. It is called
    // until it is done, so no callback refers to the structures on this stack afterwards.
    unsafe {
        pg_sys::fmgr_info(pg_sys::F_PG_PREPARED_XACT.into(), &raw mut function);
        let (address, econtext) = (function.fn_addr?, pg_sys::CreateStandaloneExprContext());
        let mut set = pg_sys::ReturnSetInfo { type_: NodeTag::T_ReturnSetInfo, econtext, ..Default::default() };
        let (flinfo, resultinfo) = (&raw mut function, (&raw mut set).cast());
        let mut call = pg_sys::FunctionCallInfoBaseData { flinfo, resultinfo, ..Default::default() };
        loop {
            let row = pg_sys::ffi::pg_guard_ffi_boundary(|| address(&raw mut call));
            if set.isDone == ExprDoneCond::ExprEndResult {
                return found;
            }
            let [xid, gid] =
                [1, 2].map(|column| pg_sys::GetAttributeByNum(row.cast_mut_ptr(), column, &raw mut is_null));
            if CStr::from_ptr(pg_sys::text_to_cstring(gid.cast_mut_ptr())) == name {
                found = Some(Xid::from(xid.value() as u32));
            }
        }
    }
}
