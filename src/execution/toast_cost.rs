//! The cost of fetching out-of-line values when rows are collected into batches.
//!
//! PostgreSQL's nodes carry a TOAST pointer until the value is needed, and its width estimates count only the pointer.

use super::batch_path::gives_batches;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Planner, Ref, children, field, items};
use crate::pg::pg_sys::{self, Cost, Oid, Path, RTEKind};
use crate::pg::{LockMode, OidExt, OpenRel};

/// The width that statistics record for an out-of-line value.
const POINTER_BYTES: i32 = 18;
/// A column whose sampled values are all shorter is assumed to be stored inline.
const LONG_VALUE_BYTES: usize = 256;

/// What it costs to fetch the TOASTed values in the output of a path; zero if it produces batches.
pub fn toast_cost(root: Planner, path: Ref<Path>) -> Cost {
    // SAFETY: the handle is a well-formed path, and only this thread writes settings.
    let (has_batches, page_cost) = unsafe { (gives_batches(path.raw()), pg_sys::random_page_cost) };
    let Some(target) = field!(path.pathtarget).filter(|_| !has_batches) else { return 0.0 };
    let pages = target.expressions().into_iter().filter_map(|column| pages_per_row(root, column));
    pages.fold(0.0, f64::max) * path.rows * page_cost
}

fn pages_per_row(root: Planner, expression: NodeRef) -> Option<f64> {
    stack::check_depth();
    let column = expression.without_relabeling().cast::<pg_sys::Var>()?;
    let index = usize::try_from(column.varattno - 1)
        .ok()
        .filter(|_| (1..root.simple_rel_array_size).contains(&column.varno))?;
    // SAFETY: the type is that of a column, and `varno` is within the array.
    let rel = unsafe {
        Ref::new(*root.simple_rel_array.add(column.varno as usize))
            .filter(|_| pg_sys::get_typlen(column.vartype) == -1)?
    };
    let entry = root.entry(rel);
    if entry.inh {
        // A few partitions stand for all.
        let members =
            items!(root.append_rel_list, AppendRelInfo).filter(|member| member.parent_relid == rel.relid).take(4);
        return members
            .filter_map(|member| pages_per_row(root, field!(member.translated_vars)?.member(index as i32 + 1)?))
            .reduce(f64::max);
    }
    if let Some(subquery) = field!(rel.subroot) {
        return pages_per_row(
            subquery,
            children!(subquery.processed_tlist).get(index)?.cast::<pg_sys::TargetEntry>()?.value(),
        );
    }
    if entry.rtekind != RTEKind::RTE_RELATION || !may_be_external(entry.relid, column.varattno) {
        return None;
    }
    let table = OpenRel::locked(entry.relid).filter(|table| !crate::columnar::am::is_columnar(table.rel().raw()))?;
    // SAFETY: the table is open and locked, so its TOAST table cannot be dropped.
    unsafe {
        let toast = (*(*table.rel().raw()).rd_rel).reltoastrelid.valid()?;
        let toast = pg_sys::relation_open(toast, LockMode::AccessShare.raw());
        let pages = pg_sys::RelationGetNumberOfBlocksInFork(toast, pg_sys::ForkNumber::MAIN_FORKNUM);
        pg_sys::relation_close(toast, LockMode::AccessShare.raw());
        Some(f64::from(pages) / rel.tuples.max(1.0))
    }
}

/// ANALYZE keeps no value above 1 kB, so a variable-length column with large values has either no samples or long ones.
fn may_be_external(table: Oid, column: i16) -> bool {
    // SAFETY: the cache entry and each slot are read before they are released. Samples have the column's variable-length type.
    unsafe {
        if (1..POINTER_BYTES).contains(&pg_sys::get_attavgwidth(table, column)) {
            return false;
        }
        let row = pg_sys::SearchSysCache3(
            pg_sys::SysCacheIdentifier::STATRELATTINH as i32,
            table.into(),
            column.into(),
            false.into(),
        );
        if row.is_null() {
            return true;
        }
        let mut longest = None;
        for kind in [pg_sys::STATISTIC_KIND_MCV, pg_sys::STATISTIC_KIND_HISTOGRAM] {
            let mut slot = pg_sys::AttStatsSlot::default();
            if pg_sys::get_attstatsslot(
                &mut slot,
                row,
                kind as i32,
                pg_sys::InvalidOid,
                pg_sys::ATTSTATSSLOT_VALUES as i32,
            ) {
                let lengths =
                    (0..slot.nvalues as usize).map(|at| pgrx::varsize_any((*slot.values.add(at)).cast_mut_ptr()));
                longest = longest.max(lengths.max());
                pg_sys::free_attstatsslot(&mut slot);
            }
        }
        pg_sys::ReleaseSysCache(row);
        longest.is_none_or(|bytes| bytes >= LONG_VALUE_BYTES)
    }
}
