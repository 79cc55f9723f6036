//! PostgreSQL functions that pgrx has no binding for. The signatures are the same from 15 to 18.

use crate::pg_sys;

/// Declares a function of PostgreSQL and a wrapper that turns an ERROR inside it into a panic.
#[macro_export]
macro_rules! guarded {
    ($($(#[$doc:meta])* fn $name:ident($($argument:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)+) => {
        #[allow(non_snake_case)]
        mod raw {
            use super::*;
            unsafe extern "C-unwind" {
                $(pub fn $name($($argument: $type),*) $(-> $result)?;)+
            }
        }
        $(
            $(#[$doc])*
            ///
            /// # Safety
            /// As for the function of the same name in PostgreSQL.
            #[allow(non_snake_case, clippy::too_many_arguments)]
            #[inline(never)]
            pub unsafe fn $name($($argument: $type),*) $(-> $result)? {
                // SAFETY: the wrapper has the contract of the C function, and the closure owns nothing that a longjmp could skip.
                unsafe { pgrx::pg_sys::submodules::ffi::pg_guard_ffi_boundary(|| raw::$name($($argument),*)) }
            }
        )+
    };
}
pub use guarded;

guarded! {
    /// Returns a copy of a tuple whose out-of-line values have been fetched (access/heaptoast.h).
    fn toast_flatten_tuple(tup: pg_sys::HeapTuple, desc: pg_sys::TupleDesc) -> pg_sys::HeapTuple;
    /// Locks the whole relation for serializable reads (storage/predicate.h).
    fn PredicateLockRelation(relation: pg_sys::Relation, snapshot: pg_sys::Snapshot);
    /// Locks one row for serializable reads (storage/predicate.h).
    fn PredicateLockTID(
        relation: pg_sys::Relation,
        tid: pg_sys::ItemPointer,
        snapshot: pg_sys::Snapshot,
        inserter: pg_sys::TransactionId,
    );
    /// Checks whether a write conflicts with serializable readers (storage/predicate.h).
    fn CheckForSerializableConflictIn(relation: pg_sys::Relation, tid: pg_sys::ItemPointer, block: pg_sys::BlockNumber);
    /// Compares the contents of two datums byte by byte, whatever the headers are (utils/datum.h).
    fn datum_image_eq(a: pg_sys::Datum, b: pg_sys::Datum, by_value: bool, len: i32) -> bool;
    /// Whether the primary key of a table is among columns that are grouped by (catalog/pg_constraint.h).
    fn check_functional_grouping(
        table: pg_sys::Oid,
        number: pg_sys::Index,
        levels_up: pg_sys::Index,
        columns: *mut pg_sys::List,
        constraints: *mut *mut pg_sys::List,
    ) -> bool;
    /// Gives a member of an append relation its conditions; false if one of them is false (optimizer/inherit.h).
    fn apply_child_basequals(
        root: *mut pg_sys::PlannerInfo,
        parent: *mut pg_sys::RelOptInfo,
        child: *mut pg_sys::RelOptInfo,
        entry: *mut pg_sys::RangeTblEntry,
        member: *mut pg_sys::AppendRelInfo,
    ) -> bool;
    /// Says where rows are stored that a query returns (executor/tstoreReceiver.h).
    fn SetTuplestoreDestReceiverParams(
        receiver: *mut pg_sys::DestReceiver,
        store: *mut pg_sys::Tuplestorestate,
        memory: pg_sys::MemoryContext,
        detoast: bool,
        columns: pg_sys::TupleDesc,
        failure: *const std::ffi::c_char,
    );
    /// Creates the TOAST table of a relation that has none (catalog/toasting.h).
    fn NewHeapCreateToastTable(
        rel_oid: pg_sys::Oid,
        reloptions: pg_sys::Datum,
        lockmode: pg_sys::LOCKMODE,
        old_toast: pg_sys::Oid,
    );
}
