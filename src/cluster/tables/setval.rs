//! Replaces `setval()`, after which a node would return the values of another, with the function in `setval.sql`.

use crate::pg::compat::{list, pointers};
use crate::pg::pg_sys::{self, Node, NodeTag, Oid};

use pgrx::{extension_sql_file, pg_guard};
use std::ffi::c_void;

extension_sql_file!("setval.sql", name = "set_sequence", requires = ["internal_schema"]);

/// Invalid in a database without the extension, or with an older one.
fn replacement() -> Oid {
    let types = [pg_sys::REGCLASSOID, pg_sys::INT8OID, pg_sys::BOOLOID];
    // SAFETY: within a transaction; as many types as it is told.
    unsafe {
        let name = list([c"orochi_internal", c"set_sequence"].map(|name| pg_sys::makeString(name.as_ptr().cast_mut())));
        pg_sys::LookupFuncName(name, 3, types.as_ptr(), true)
    }
}

/// Replaces the calls among the columns of a query, which is where programs have them.
///
/// # Safety
/// `query` must be analysed, and about to be planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn replace(query: *mut pg_sys::Query) {
    // SAFETY: the caller's promise.
    unsafe {
        for entry in pointers::<pg_sys::TargetEntry>((*query).targetList) {
            visit((*entry).expr.cast(), std::ptr::null_mut());
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    const SETVAL: [u32; 2] = [pg_sys::F_SETVAL_REGCLASS_INT8, pg_sys::F_SETVAL_REGCLASS_INT8_BOOL];
    // SAFETY: the walker passes valid nodes or null; the tag says which type a node has.
    unsafe {
        if node.is_null() || [NodeTag::T_Var, NodeTag::T_Const, NodeTag::T_Query].contains(&(*node).type_) {
            return false;
        }
        let call = node.cast::<pg_sys::FuncExpr>();
        if (*node).type_ == NodeTag::T_FuncExpr
            && SETVAL.contains(&(*call).funcid.to_u32())
            && let ours = replacement()
            && ours != pg_sys::InvalidOid
        {
            (*call).funcid = ours;
            if (*(*call).args).length == 2 {
                (*call).args = pg_sys::lappend((*call).args, pg_sys::makeBoolConst(true, false).cast());
            }
        }
        pg_sys::expression_tree_walker(node, Some(visit), context)
    }
}
