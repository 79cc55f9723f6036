//! Support for index access methods: columns, operator classes, scans and cost estimates.

pub mod build_scan;
pub mod include;
pub mod index_pages;
pub mod path;
pub mod recheck;
pub mod reloptions;
pub mod restart;
pub mod scan_node;
pub mod vacuum;

use super::Rel;
use crate::pg::pg_sys::{self, Datum, IndexScanDesc};
use pgrx::{AllocatedByRust, PgBox, PgMemoryContexts};

/// What access methods that only give rows in an order have in common, to be completed.
pub fn ordering_routine() -> PgBox<pg_sys::IndexAmRoutine, AllocatedByRust> {
    // SAFETY: a structure of this kind can be all zeros.
    let mut routine = unsafe { PgBox::<pg_sys::IndexAmRoutine>::alloc_node(pg_sys::NodeTag::T_IndexAmRoutine) };
    scan_node::note_use();
    routine.amsupport = 1;
    routine.amcanorderbyop = true;
    routine.amoptionalkey = true;
    routine.amusemaintenanceworkmem = true;
    routine.amparallelvacuumoptions = pg_sys::VACUUM_OPTION_PARALLEL_BULKDEL as u8;
    routine.amvalidate = Some(VALIDATE);
    routine
}

/// `amvalidate`. Classes are made by the extension alone.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn validate(_class: pg_sys::Oid) -> bool {
    true
}

/// Whether a routine comes from [`ordering_routine`].
fn is_our_routine(routine: &pg_sys::IndexAmRoutine) -> bool {
    routine.amvalidate.is_some_and(|function| std::ptr::fn_addr_eq(function, VALIDATE))
}

/// The address of [`validate`], taken in one place so that it is unique.
static VALIDATE: unsafe extern "C-unwind" fn(pg_sys::Oid) -> bool = validate;

/// Whether this database has an index access method of that name, and this library implements it.
pub fn is_our_method(name: &std::ffi::CStr) -> bool {
    // SAFETY: the catalog is only read in a transaction. Both lookups tolerate a missing method.
    unsafe {
        pg_sys::IsTransactionState()
            && pg_sys::MyDatabaseId != pg_sys::InvalidOid
            && pg_sys::GetIndexAmRoutineByAmId(pg_sys::get_am_oid(name.as_ptr(), true), true)
                .as_ref()
                .is_some_and(is_our_routine)
    }
}

/// The type modifier of a column, counted from 0; -1 if it has none.
pub fn column_modifier(index: Rel, column: usize) -> i32 {
    // SAFETY: the index is open and has such a column.
    unsafe {
        let Some(attribute) = super::executor::values::attributes((*index.raw()).rd_att).get(column) else { return -1 };
        let mut modifier = attribute.atttypmod;
        // A domain has its own.
        pg_sys::getBaseTypeAndTypmod(attribute.atttypid, &mut modifier);
        modifier
    }
}

/// What the support function of a number of the only column's operator class returns, an integer.
pub fn support_code(index: Rel, number: u16) -> i32 {
    // SAFETY: the index is open; a class without the function is an error.
    unsafe {
        let function = pg_sys::index_getprocinfo(index.raw(), 1, number);
        pg_sys::OidFunctionCall0Coll((*function).fn_oid, pg_sys::InvalidOid).value() as i32
    }
}

/// Begins a scan with a state of ours, which goes with the current memory context.
///
/// # Safety
/// Must be called from `ambeginscan`, with its arguments.
pub unsafe fn begin_scan<T>(index: pg_sys::Relation, keys: i32, orders: i32, state: T) -> IndexScanDesc {
    // SAFETY: the caller's promise.
    unsafe {
        let scan = pg_sys::RelationGetIndexScan(index, keys, orders);
        (*scan).opaque = PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(state).cast();
        scan
    }
}

/// The state of a scan.
///
/// # Safety
/// The scan must come from [`begin_scan`] with the same type, and nobody else use the state.
pub unsafe fn scan_state<'a, T>(scan: IndexScanDesc) -> &'a mut T {
    // SAFETY: the caller's promise.
    unsafe { &mut *(*scan).opaque.cast::<T>() }
}

/// Counts a scan, notes by what it orders, and returns the value: `None` if it is null, or if there is no order.
///
/// # Safety
/// Must be called from `amrescan`, with its arguments.
pub unsafe fn set_order(scan: IndexScanDesc, orders: pg_sys::ScanKey, count: i32) -> Option<Datum> {
    // SAFETY: the caller's promise; core has made room for as many as the scan has.
    unsafe {
        super::compat::count_scan((*scan).indexRelation);
        super::compat::count_search(&mut *scan);
        if !orders.is_null() && count > 0 {
            std::ptr::copy(orders, (*scan).orderByData, count as usize);
        }
        let first = (*scan).orderByData.as_ref().filter(|_| (*scan).numberOfOrderBys > 0)?;
        (first.sk_flags & pg_sys::SK_ISNULL as i32 == 0).then_some(first.sk_argument)
    }
}

/// Hands a row to core.
///
/// # Safety
/// Must be called from `amgettuple`.
pub unsafe fn found(scan: IndexScanDesc, block: u32, offset: u16) {
    // SAFETY: the caller's promise.
    unsafe {
        pgrx::itemptr::item_pointer_set_all(&mut (*scan).xs_heaptid, block, offset);
        (*scan).xs_recheck = false;
        (*scan).xs_recheckorderby = false;
    }
}

/// A setting that belongs to another extension's name, as whoever has set it wrote it: sessions may set such names without anybody having declared them.
pub fn foreign_setting(name: &std::ffi::CStr) -> Option<String> {
    // SAFETY: the name is terminated; a value is a text that is terminated, which is copied.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        (!value.is_null()).then(|| std::ffi::CStr::from_ptr(value).to_string_lossy().into_owned())
    }
}

/// Whether a library has declared a setting, as opposed to a session having set a placeholder.
pub fn is_declared(name: &std::ffi::CStr) -> bool {
    // SAFETY: the name is NUL-terminated; an unknown one has no flags.
    let flags = unsafe { pg_sys::GetConfigOptionFlags(name.as_ptr(), true) };
    flags & pg_sys::GUC_CUSTOM_PLACEHOLDER as i32 == 0 && foreign_setting(name).is_some()
}

/// Whether a statement shows or stores a wanted setting, for which a placeholder would not do. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn needs_setting(statement: *mut pg_sys::Node, is_wanted: impl Fn(&std::ffi::CStr) -> bool) -> bool {
    use pg_sys::NodeTag::*;
    // SAFETY: the tag proves each cast. The options of a function are DefElems, and RESET ALL has a null name.
    unsafe {
        let is_named = |name: *mut std::ffi::c_char| !name.is_null() && is_wanted(std::ffi::CStr::from_ptr(name));
        let sets = |set: *mut pg_sys::VariableSetStmt| is_named((*set).name);
        let has_option = |options| {
            let mut values =
                super::compat::pointers::<pg_sys::DefElem>(options).into_iter().map(|option| (*option).arg);
            values.any(|value| !value.is_null() && (*value).type_ == T_VariableSetStmt && sets(value.cast()))
        };
        match (*statement).type_ {
            T_VariableShowStmt => is_named((*statement.cast::<pg_sys::VariableShowStmt>()).name),
            T_AlterRoleSetStmt => sets((*statement.cast::<pg_sys::AlterRoleSetStmt>()).setstmt),
            T_AlterDatabaseSetStmt => sets((*statement.cast::<pg_sys::AlterDatabaseSetStmt>()).setstmt),
            T_AlterSystemStmt => sets((*statement.cast::<pg_sys::AlterSystemStmt>()).setstmt),
            T_CreateFunctionStmt => has_option((*statement.cast::<pg_sys::CreateFunctionStmt>()).options),
            T_AlterFunctionStmt => has_option((*statement.cast::<pg_sys::AlterFunctionStmt>()).actions),
            _ => false,
        }
    }
}

/// False during a parallel operation, when a new setting could not take over its placeholder's value.
pub fn can_declare_settings() -> bool {
    // SAFETY: only reads the transaction state.
    !unsafe { pg_sys::IsInParallelMode() }
}

/// `work_mem` in bytes.
pub fn work_memory() -> usize {
    // SAFETY: a setting of this process.
    unsafe { pg_sys::work_mem as usize * 1024 }
}

/// Whether `enable_seqscan` is off.
pub fn is_seq_scan_disabled() -> bool {
    // SAFETY: only the backend's main thread accesses settings.
    !unsafe { pg_sys::enable_seqscan }
}
