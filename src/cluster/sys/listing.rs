//! Hides internal tables from `pg_get_publication_tables` and its view, from which subscribers learn which tables they need.

use crate::pg::catalog::Function;
use crate::pg::compat::decoding::PUBLICATION_TABLES;
use crate::pg::error::OrochiError;
use crate::pg::logical::publication;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, Query, RTEKind, RangeTblEntry};
use pgrx::pg_guard;
use std::cell::RefCell;
use std::sync::OnceLock;

static OBSERVER: OnceLock<fn(&[pg_sys::Oid])> = OnceLock::new();

thread_local! {
    /// The tables that the running call has returned to a replication connection.
    static LISTED: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

/// `observer` gets each list that a replication connection has read. Once, in `_PG_init`.
pub fn observe(observer: fn(&[pg_sys::Oid])) {
    OBSERVER.get_or_init(|| observer);
}

/// False if a query cannot call a set-returning function. Raises nothing.
///
/// # Safety
/// `query` must be a rewritten query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: the range table is null or a list of entries.
    unsafe {
        let query = &*query;
        let is_nested = |cell: &pg_sys::ListCell| {
            matches!((*cell.ptr_value.cast::<RangeTblEntry>()).rtekind, RTEKind::RTE_SUBQUERY | RTEKind::RTE_FUNCTION)
        };
        let has_nested =
            |list: &pg_sys::List| std::slice::from_raw_parts(list.elements, list.length as usize).iter().any(is_nested);
        crate::pg::logical::is_enabled()
            && (query.hasTargetSRFs
                || query.hasSubLinks
                || !query.cteList.is_null()
                || query.rtable.as_ref().is_some_and(has_nested))
    }
}

/// Makes a query call `orochi_internal.publication_tables`, if the database has that function.
///
/// # Safety
/// The planner must be free to change `query`.
#[pg_guard]
pub unsafe extern "C-unwind" fn redirect(query: *mut Query) {
    // SAFETY: both functions have the same signature, and the extension owns the replacement.
    unsafe {
        Ref::of(query).node().walk(|node| {
            let Some(call) = node
                .cast::<pg_sys::FuncExpr>()
                .filter(|call| call.funcid.to_u32() == pg_sys::F_PG_GET_PUBLICATION_TABLES)
            else {
                return;
            };
            let replacement = Function::find(c"orochi_internal", c"publication_tables", &[PUBLICATION_TABLES.0]);
            if crate::pg::catalog::extension_of((pg_sys::ProcedureRelationId, replacement)).as_deref() == Some("orochi")
            {
                (*call.raw()).funcid = replacement;
            }
        });
    }
}

// SAFETY: the name is unique to this library.
#[unsafe(no_mangle)]
extern "C" fn pg_finfo_orochi_publication_tables() -> &'static pg_sys::Pg_finfo_record {
    &pg_sys::Pg_finfo_record { api_version: 1 }
}

/// Returns the next row of PostgreSQL's function that is not about an internal table.
#[pg_guard]
// SAFETY: the name is unique to this library.
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn orochi_publication_tables(call: FunctionCallInfo) -> Datum {
    let (argument, column) = PUBLICATION_TABLES;
    // SAFETY: the argument's type is checked. The original returns one record per call, and then null.
    unsafe {
        if pg_sys::get_fn_expr_argtype((*call).flinfo, 0) != argument {
            let what = "this signature of publication_tables() is for another version of PostgreSQL".into();
            OrochiError::Unsupported { what, hint: Some("Query pg_publication_tables.") }.raise();
        }
        if (*(*call).flinfo).fn_extra.is_null() {
            LISTED.take();
        }
        let observer = OBSERVER.get().filter(|_| crate::pg::logical::is_replication_connection());
        loop {
            let row = pg_sys::pg_get_publication_tables(call);
            if (*call).isnull {
                observer.inspect(|observer| observer(&LISTED.take()));
                return row;
            }
            let table = (pg_sys::GetAttributeByNum(row.cast_mut_ptr(), column, &mut false).value() as u32).into();
            if !publication::is_internal(table) {
                LISTED.with_borrow_mut(|listed| listed.extend(observer.map(|_| table)));
                return row;
            }
        }
    }
}
