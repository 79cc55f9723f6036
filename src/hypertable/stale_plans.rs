//! Replans a statement whose plan lacks a chunk.
//!
//! Chunks are attached under a lock that does not conflict with queries. A snapshot can therefore see rows in a chunk that is newer
//! than the plan: PostgreSQL takes it after planning, and a transaction that already holds its locks reads no invalidations.
//!
//! Each plan carries a checksum of the chunks that the planner saw, and a copy of its query. Both are nodes that PostgreSQL copies
//! into the plan cache and otherwise ignores. The checksums are compared once the snapshot is final.

use super::plan_notes::{Note, append, values};
use crate::partitioning::parts;
use crate::pg::error::error_fields;
use crate::pg::memory::{new_context, stack};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, List, Oid, PlannedStmt, Query, QueryDesc, RTEKind, RangeTblEntry};
use crate::pg::{LockMode, OpenRel, compat, partition, statement};
use pgrx::pg_guard;
use std::ptr::null_mut;

/// Whether a query may scan a partitioned table. Raises nothing.
///
/// # Safety
/// `query` must be a rewritten query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: a range table is null or a list of entries, and the entry of a subquery has a query.
    unsafe {
        let may_scan = |cell: &pg_sys::ListCell| {
            let entry = &*cell.ptr_value.cast::<RangeTblEntry>();
            match entry.rtekind {
                RTEKind::RTE_RELATION => entry.relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE && entry.inh,
                RTEKind::RTE_SUBQUERY => stack::is_too_deep() || may_concern(entry.subquery),
                // The planner may inline it.
                kind => kind == RTEKind::RTE_FUNCTION,
            }
        };
        let has_scans =
            |list: &List| std::slice::from_raw_parts(list.elements, list.length as usize).iter().any(may_scan);
        (*query).hasSubLinks || !(*query).cteList.is_null() || (*query).rtable.as_ref().is_some_and(has_scans)
    }
}

/// # Safety
/// `query` must not have been planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn copy_query(query: *mut Query) -> *mut Query {
    // SAFETY: a query is well-formed until the planner modifies it.
    unsafe { Ref::of(query) }.copy().raw()
}

fn checksum(chunks: impl IntoIterator<Item = Oid>) -> u32 {
    chunks.into_iter().map(Oid::to_u32).fold(0, u32::wrapping_add)
}

/// Records the chunks of a hypertable or shard. The planner does not expand a table that has never had any.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn record_chunks(root: *mut pg_sys::PlannerInfo, table: Oid, is_expanded: bool) {
    let open = OpenRel::table(table, LockMode::NoLock);
    if partition::range_column(open.rel()).is_none() || !parts::has_parts(table) && parts::table_of(table).is_none() {
        return;
    }
    // SAFETY: `get_relation_info` has entered an expanded table in the planner's directory, whose descriptor has `nparts` OIDs.
    unsafe {
        let global = (*root).glob;
        let seen =
            is_expanded.then(|| &*pg_sys::PartitionDirectoryLookup((*global).partition_directory, open.rel().raw()));
        let chunks = seen.into_iter().flat_map(|seen| (0..seen.nparts as usize).map(|index| *seen.oids.add(index)));
        append(&mut (*global).invalItems, Note::Table, table.to_u32());
        append(&mut (*global).invalItems, Note::Checksum, checksum(chunks));
    }
}

/// Stores the query in a plan that scans chunks. An RTE_RESULT is sent to parallel workers without its subquery.
///
/// # Safety
/// `plan` must be new, and `query` the result of [`copy_query`] for it.
#[pg_guard]
pub unsafe extern "C-unwind" fn keep_query(plan: *mut PlannedStmt, query: *mut Query, options: i32) {
    // SAFETY: nothing else refers to the new plan's lists, and no plan node refers to the added entry.
    unsafe {
        if values(Ref::of(plan), Note::Table).next().is_some() {
            let entry = Ref::alloc(RangeTblEntry {
                type_: pg_sys::NodeTag::T_RangeTblEntry,
                rtekind: RTEKind::RTE_RESULT,
                eref: pg_sys::makeAlias(c"*RESULT*".as_ptr(), null_mut()),
                subquery: query,
                ..Default::default()
            });
            (*plan).rtable = pg_sys::lappend((*plan).rtable, entry.raw().cast());
            append(&mut (*plan).invalItems, Note::CursorOptions, options.cast_unsigned());
        }
    }
}

fn is_stale(plan: Ref<PlannedStmt>) -> bool {
    // SAFETY: a statement is starting, where taking any lock would do the same.
    unsafe { pg_sys::AcceptInvalidationMessages() };
    let current = |table: u32| checksum(partition::own(OpenRel::table(table.into(), LockMode::AccessShare).rel()));
    values(plan, Note::Table).map(current).ne(values(plan, Note::Checksum))
}

/// Replaces a stale plan. Returns the memory of the new one for [`free_with_query`], or null.
///
/// # Safety
/// `query` must be about to start, and have its final snapshot.
#[pg_guard]
pub unsafe extern "C-unwind" fn replan(query: *mut QueryDesc, flags: i32) -> pg_sys::MemoryContext {
    // SAFETY: the old plan holds the locks of its query, which is copied again because the plan may be cached.
    error_fields::keep(|| unsafe {
        let plan = Ref::of((*query).plannedstmt);
        let Some(mut options) = values(plan, Note::CursorOptions).next().filter(|_| is_stale(plan)) else {
            return null_mut();
        };
        let entries = compat::pointers::<RangeTblEntry>(plan.rtable);
        let Some(original) = entries.into_iter().rev().find_map(|entry| Ref::new((*entry).subquery)) else {
            return null_mut();
        };
        // A cursor without SCROLL can move backward if its first plan allowed that.
        if flags.cast_unsigned() & pg_sys::EXEC_FLAG_BACKWARD != 0 {
            options |= pg_sys::CURSOR_OPT_SCROLL;
        }
        let memory = new_context(pg_sys::CurrentMemoryContext, c"Orochi replanned statement");
        let previous = pg_sys::MemoryContextSwitchTo(memory);
        (*query).plannedstmt =
            pg_sys::pg_plan_query(original.copy().raw(), (*query).sourceText, options.cast_signed(), (*query).params);
        pg_sys::MemoryContextSwitchTo(previous);
        if statement::is_deparsed(plan.stmt_location) {
            statement::waive_checked_privileges((*query).plannedstmt);
        }
        memory
    })
}

/// An SQL function keeps its stale plan for all calls in a statement, so the replacements must not accumulate.
///
/// # Safety
/// `query` must have started, with the plan that [`replan`] has put into `memory`.
#[pg_guard]
pub unsafe extern "C-unwind" fn free_with_query(query: *mut QueryDesc, memory: pg_sys::MemoryContext) {
    // SAFETY: a started query has an executor state, whose memory ExecutorEnd frees after it has ended all nodes.
    unsafe { pg_sys::MemoryContextSetParent(memory, (*(*query).estate).es_query_cxt) };
}
