//! Makes constraint violations name the distributed table and its constraint instead of a shard's.
//!
//! The node with the shard translates the error. The executor hooks do so early enough for exception handlers; errors from elsewhere,
//! such as deferred constraints at COMMIT, are translated just before they are logged and sent.

use crate::cluster::metadata::definition::table_of_shard;
use crate::pg::catalog::{constraints, lookup, names};
use crate::pg::error::capture;
use crate::pg::node::{Ref, c_string, set};
use crate::pg::pg_sys::{self, ErrorData};
use crate::pg::{partition, server};
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::ffi::CString;

/// # Safety
/// `report` must be the argument of `emit_log_hook`.
pub unsafe fn before_report(report: *mut ErrorData) {
    // SAFETY: PostgreSQL passes the current report, with its memory context current. It reports an ERROR before it aborts
    // the transaction, and raises constraint violations where catalog access is allowed.
    unsafe {
        if (*report).elevel == PgLogLevel::ERROR as i32
            && capture::class((*report).sqlerrcode) == PgSqlErrorCode::ERRCODE_INTEGRITY_CONSTRAINT_VIOLATION as i32
            && !pg_sys::CurrentResourceOwner.is_null()
        {
            translate_guarded(report);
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
    // SAFETY: the report outlives this call, and its string fields are null or C strings.
    let report = unsafe { Ref::of(report) };
    let (Some(schema), Some(table)) = (c_string!(report.schema_name), c_string!(report.table_name)) else { return };
    let name = c_string!(report.constraint_name);
    // The partition constraint has no name, and is the shard's own.
    let is_partition_bound = report.sqlerrcode == PgSqlErrorCode::ERRCODE_CHECK_VIOLATION as i32 && name.is_none();
    if is_partition_bound || !server::in_transaction() {
        return;
    }
    let Some(schema) = lookup::schema(schema) else { return };
    let Some(relation) = lookup::relation_in(schema, table) else { return };
    let constraint = name.and_then(|name| constraints::by_name(relation, name));
    let shards = std::iter::once(relation).chain(constraint.and_then(constraints::referenced_table));
    let mut replacements =
        Vec::from_iter(shards.filter_map(|shard| names::relation(table_of_shard(shard)?).zip(names::relation(shard))));
    if replacements.is_empty() {
        return;
    }
    let table = table_of_shard(relation);
    let parent_index = name.and_then(|name| {
        let mut above = partition::ancestors(lookup::relation_in(schema, name)?);
        above.find(|index| table.is_some() && lookup::index_table(*index) == table)
    });
    let declared = parent_index.and_then(names::relation).or_else(|| names::constraint(constraints::root(constraint?)));
    if let Some((declared, name)) = declared.zip(name) {
        set!(report, constraint_name = declared.as_c_str());
        replacements.push((declared, name.to_owned()));
    }
    if let Some(table) = table {
        let (name, schema) = (names::relation(table), names::schema(lookup::relation_schema(table)));
        set!(report, table_name = name.as_deref(), schema_name = schema.as_deref());
    }
    let names = Vec::from_iter(replacements.iter().map(|(new, old)| (old.to_bytes(), new.to_bytes())));
    if let Some(Ok(message)) = c_string!(report.message).map(|old| CString::new(replace_names(old.to_bytes(), &names)))
    {
        set!(report, message = message.as_c_str());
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
