//! Makes constraint violations name the distributed table and its constraint instead of a shard's.
//!
//! The node with the shard translates the error. The executor hooks do so early enough for exception handlers; errors from elsewhere,
//! such as deferred constraints at COMMIT, are translated just before they are logged and sent.

use crate::cluster::definition::table_of_shard;
use crate::pg::catalog::constraints;
use crate::pg::error::reraise;
use crate::pg::pg_sys::{self, ErrorData};
use crate::pg::{partition, server};
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::ffi::{CStr, CString, c_char};
use std::sync::OnceLock;

static PREVIOUS: OnceLock<pg_sys::emit_log_hook_type> = OnceLock::new();

/// Installs the hook. Once, in `_PG_init`.
pub fn register() {
    // SAFETY: the process is single-threaded while the library is loaded.
    unsafe {
        PREVIOUS.get_or_init(|| pg_sys::emit_log_hook);
        pg_sys::emit_log_hook = Some(before_report);
    }
}

unsafe extern "C-unwind" fn before_report(report: *mut ErrorData) {
    // SAFETY: PostgreSQL passes the current report, with its memory context current. It reports an ERROR before it aborts
    // the transaction, and raises constraint violations where catalog access is allowed.
    unsafe {
        if (*report).elevel == PgLogLevel::ERROR as i32
            && reraise::class((*report).sqlerrcode) == PgSqlErrorCode::ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION as i32
            && !pg_sys::CurrentResourceOwner.is_null()
        {
            translate_guarded(report);
        }
        if let Some(Some(previous)) = PREVIOUS.get() {
            previous(report);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn translate_guarded(report: *mut ErrorData) {
    // SAFETY: `before_report` passes the current report, in its memory context.
    unsafe { translate(report) }
}

/// Replaces the names of shards and of their constraints in a constraint violation.
///
/// # Safety
/// `report` must be valid, with its strings in the current memory context.
pub unsafe fn translate(report: *mut ErrorData) {
    // SAFETY: fields are null or terminated strings, and are replaced with strings from the current memory context.
    unsafe {
        let report = &mut *report;
        // The partition constraint has no name, and is the shard's own.
        let is_partition_bound =
            report.sqlerrcode == PgSqlErrorCode::ERRCODE_CHECK_VIOLATION as i32 && report.constraint_name.is_null();
        if report.schema_name.is_null()
            || report.table_name.is_null()
            || is_partition_bound
            || !server::in_transaction()
        {
            return;
        }
        let schema = pg_sys::get_namespace_oid(report.schema_name, true);
        let relation = pg_sys::get_relname_relid(report.table_name, schema);
        let name = (!report.constraint_name.is_null()).then(|| CStr::from_ptr(report.constraint_name));
        let constraint = name.and_then(|name| constraints::by_name(relation, name));
        let shards = std::iter::once(relation).chain(constraint.and_then(constraints::referenced_table));
        let mut names: Vec<_> = shards
            .filter_map(|shard| Some((pg_sys::get_rel_name(shard), pg_sys::get_rel_name(table_of_shard(shard)?))))
            .collect();
        if names.is_empty() {
            return;
        }
        let by_index = name.and_then(|name| {
            let mut above = partition::ancestors(pg_sys::get_relname_relid(name.as_ptr(), schema));
            above.find(|index| Some(pg_sys::IndexGetRelation(*index, true)) == table_of_shard(relation))
        });
        let declared = by_index.map(|index| pg_sys::get_rel_name(index));
        if let Some(declared) = declared.or_else(|| Some(pg_sys::get_constraint_name(constraints::root(constraint?)))) {
            names.push((std::mem::replace(&mut report.constraint_name, declared), declared));
        }
        if let Some(table) = table_of_shard(relation) {
            report.table_name = pg_sys::get_rel_name(table);
            report.schema_name = pg_sys::get_namespace_name(pg_sys::get_rel_namespace(table));
        }
        let bytes = |text: *mut c_char| (!text.is_null()).then(|| CStr::from_ptr(text).to_bytes());
        let names: Vec<_> = names.into_iter().filter_map(|(old, new)| bytes(old).zip(bytes(new))).collect();
        if let Some(Ok(message)) = bytes(report.message).map(|message| CString::new(replace_names(message, &names))) {
            report.message = pg_sys::pstrdup(message.as_ptr());
        }
    }
}

/// Replaces in one pass, preferring the longest name. Quotation marks depend on `lc_messages`, so they cannot delimit names.
fn replace_names(mut message: &[u8], names: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut replaced = Vec::new();
    while let Some(first) = message.get(..1) {
        let matches = names.iter().copied().filter(|(old, _)| !old.is_empty() && message.starts_with(old));
        let (old, new) = matches.max_by_key(|(old, _)| old.len()).unwrap_or((first, first));
        replaced.extend_from_slice(new);
        message = &message[old.len()..];
    }
    replaced
}
