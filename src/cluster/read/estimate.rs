//! How many rows a distributed table has.

use crate::pg::compat::pointers;
use crate::pg::{OpenRel, Rel};
use pgrx::pg_sys::*;

/// Rows of a table that has none here and was not analyzed.
const UNKNOWN_ROWS: f64 = 1000.0;

/// What PostgreSQL takes a smaller heap to have that was never vacuumed or analyzed. Autovacuum leaves shards of a few rows so for ever.
const ASSUMED_PAGES: BlockNumber = 10;

/// Pages of the tables that a query reads here, as they are.
///
/// # Safety
/// `root` must be a query whose relations have their sizes.
pub unsafe fn pages_here(root: *mut PlannerInfo) -> f64 {
    // SAFETY: the caller's promise; the arrays have as many relations, or null, and the planner has locked the tables.
    unsafe {
        let relations = std::slice::from_raw_parts((*root).simple_rel_array, (*root).simple_rel_array_size as usize);
        let assumed = relations.iter().filter(|rel| {
            !rel.is_null() && (***rel).rtekind == RTEKind::RTE_RELATION && (***rel).pages == ASSUMED_PAGES
        });
        let missing = assumed.filter(|rel| !is_dummy_rel(**rel)).map(|rel| {
            let table = OpenRel::table((**(*root).simple_rte_array.add((**rel).relid as usize)).relid, NoLock);
            let is_heap = (*table.rel().raw()).rd_tableam == GetHeapamTableAmRoutine();
            if is_heap { ASSUMED_PAGES.saturating_sub(table.rel().physical_blocks()) } else { 0 }
        });
        (*root).total_table_pages - missing.map(f64::from).sum::<f64>()
    }
}

/// Estimates the whole table by the part that is here, which is one of so many.
///
/// # Safety
/// Arguments as core passes them to `set_rel_pathlist_hook`; `local` must be a path of the relation.
pub unsafe fn estimate(root: *mut PlannerInfo, rel: *mut RelOptInfo, local: Option<*mut Path>, parts: f64, table: Rel) {
    // SAFETY: the caller's promise.
    unsafe {
        if let Some(local) = local {
            (*rel).tuples *= parts;
            (*rel).rows = ((*local).rows * parts).max(1.0);
            return;
        }
        let known = table.measured_rows().map_or(0.0, |(_, rows)| rows);
        (*rel).tuples = if known > 0.0 { known } else { UNKNOWN_ROWS };
        let none = std::ptr::null_mut();
        let share = clauselist_selectivity(root, (*rel).baserestrictinfo, 0, JoinType::JOIN_INNER, none);
        (*rel).rows = clamp_row_est((*rel).tuples * share);
        let width = |node: *mut Node| get_typavgwidth(exprType(node), exprTypmod(node));
        (*(*rel).reltarget).width = pointers::<Node>((*(*rel).reltarget).exprs).into_iter().map(width).sum();
    }
}
