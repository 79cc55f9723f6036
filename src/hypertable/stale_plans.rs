//! Replans a statement whose plan lacks a chunk, or has [bounds](super::now) from before the clock was set back.
//!
//! Chunks are attached under a lock that does not conflict with queries. A snapshot can therefore see rows in a chunk that is newer
//! than the plan: PostgreSQL takes it after planning, and a transaction that already holds its locks reads no invalidations.
//!
//! Each plan carries a checksum of the chunks that the planner saw, and a copy of its query. Both are nodes that PostgreSQL copies
//! into the plan cache and otherwise ignores. The checksums are compared once the snapshot is final.

use super::now;
use crate::cluster::sys::privileges;
use crate::partitioning::parts;
use crate::pg::catalog::{RelKind, caches};
use crate::pg::executor::ExecFlags;
use crate::pg::memory::{Context, stack};
use crate::pg::node::plan_notes::{Note, append, record, values};
use crate::pg::node::{EntryKind, Ref, construct, field, make, nodes, set};
use crate::pg::pg_sys::{self, Oid, PlannedStmt, Query, QueryDesc};
use crate::pg::{LockMode, OpenRel, partition, statement};
use pgrx::pg_guard;
use std::ptr::null_mut;

/// Whether a query may scan a partitioned table. Raises nothing.
///
/// # Safety
/// `query` must be a rewritten query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: a rewritten query is well-formed, and is only read.
    may_scan_partitions(unsafe { Ref::of(query.cast_mut()) })
}

fn may_scan_partitions(query: Ref<Query>) -> bool {
    query.hasSubLinks
        || !query.cteList.is_null()
        || query.entries().any(|entry| match entry.kind() {
            EntryKind::Relation => entry.relation_kind() == RelKind::PARTITIONED_TABLE && entry.inh,
            EntryKind::Subquery => stack::is_too_deep() || field!(entry.subquery).is_some_and(may_scan_partitions),
            // The planner may inline it.
            EntryKind::Function => true,
            _ => false,
        })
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
    crate::execution::heap_planning::note_analytical_table();
    // SAFETY: `get_relation_info` has entered an expanded table in the planner's directory, whose descriptor has `nparts` OIDs.
    unsafe {
        let global = (*root).glob;
        let seen =
            is_expanded.then(|| &*pg_sys::PartitionDirectoryLookup((*global).partition_directory, open.rel().raw()));
        let chunks = seen.into_iter().flat_map(|seen| (0..seen.nparts as usize).map(|index| *seen.oids.add(index)));
        record(Ref::of(root), Note::Table, table.to_u32());
        record(Ref::of(root), Note::Checksum, checksum(chunks));
    }
}

// PRIVATE: [planner] Carries a plan's query in an unused range table entry.
// Check: `_outRangeTblEntry` sends an RTE_RESULT to parallel workers without its subquery.
/// Stores the query in a plan that scans chunks. An RTE_RESULT is sent to parallel workers without its subquery.
///
/// # Safety
/// `plan` must be new, and `query` the result of [`copy_query`] for it.
#[pg_guard]
pub unsafe extern "C-unwind" fn keep_query(plan: *mut PlannedStmt, query: *mut Query, options: i32) {
    // SAFETY: both trees are well-formed, and nothing else refers to the new plan's lists.
    let (plan, query) = unsafe { (Ref::of(plan), Ref::new(query)) };
    if values(plan, Note::Table).chain(values(plan, Note::Clock)).next().is_some() {
        let entry = make!(
            RangeTblEntry,
            rtekind = EntryKind::Result,
            eref = construct::alias(c"*RESULT*", []),
            subquery = query
        );
        set!(plan, rtable = nodes!(plan.rtable).append(entry));
        append(plan, Note::CursorOptions, options.cast_unsigned());
    }
}

fn is_stale(plan: Ref<PlannedStmt>) -> bool {
    if now::is_from_the_future(plan) {
        // No invalidation removes the cached plan, so every execution would replan.
        caches::invalidate_plans();
        return true;
    }
    // SAFETY: a statement is starting, where taking any lock would do the same.
    unsafe { pg_sys::AcceptInvalidationMessages() };
    let current = |table: u32| checksum(partition::own(OpenRel::table(table.into(), LockMode::AccessShare).rel()));
    values(plan, Note::Table).map(current).ne(values(plan, Note::Checksum))
}

// PRIVATE: [planner] Replaces a query's stale `plannedstmt` at `ExecutorStart`.
// Check: What `PortalStart` and `postquel_start` read from the original plan.
/// Replaces a stale plan. Returns the memory of the new one for [`free_with_query`], or null.
///
/// # Safety
/// `query` must be about to start, and have its final snapshot.
#[pg_guard]
pub unsafe extern "C-unwind" fn replan(query: *mut QueryDesc, flags: i32) -> pg_sys::MemoryContext {
    // SAFETY: the old plan holds the locks of its query, which is copied again because the plan may be cached.
    unsafe {
        let plan = Ref::of((*query).plannedstmt);
        let Some(mut options) = values(plan, Note::CursorOptions).next().filter(|_| is_stale(plan)) else {
            return null_mut();
        };
        let Some(original) = plan.entries().filter_map(|entry| field!(entry.subquery)).last() else {
            return null_mut();
        };
        // A cursor without SCROLL can move backward if its first plan allowed that.
        if ExecFlags(flags).needs_backward() {
            options |= pg_sys::CURSOR_OPT_SCROLL;
        }
        let memory = Context::current().child(c"Orochi replanned statement");
        (*query).plannedstmt = memory.run(|| {
            pg_sys::pg_plan_query(original.copy().raw(), (*query).sourceText, options.cast_signed(), (*query).params)
        });
        if statement::is_deparsed(plan.stmt_location) {
            privileges::waive_checked_privileges((*query).plannedstmt);
        }
        memory.raw()
    }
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
