//! The cost of fetching out-of-line values when rows are collected into batches.
//!
//! PostgreSQL's nodes carry a TOAST pointer until the value is needed, and its width estimates count only the pointer.

use super::batch_path::{output_of, produces_batches};
use crate::pg::OpenRel;
use crate::pg::catalog::column_widths;
use crate::pg::catalog::types::TypeLayout;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Planner, Ref, costs, field, items, nodes};
use crate::pg::pg_sys::{Oid, Path};

/// The width that statistics record for an out-of-line value.
const POINTER_BYTES: i32 = 18;
/// A column whose sampled values are all shorter is assumed to be stored inline.
const LONG_VALUE_BYTES: usize = 256;

/// What it costs to fetch the TOASTed values in the output of a path; zero if it produces batches.
pub fn toast_cost(root: Planner, path: Ref<Path>) -> f64 {
    if produces_batches(path) {
        return 0.0;
    }
    let pages = output_of(path).iter().filter_map(|column| pages_per_row(root, column));
    pages.fold(0.0, f64::max) * path.rows * costs::random_page_cost()
}

fn pages_per_row(root: Planner, expression: NodeRef) -> Option<f64> {
    stack::check_depth();
    let column = expression.without_relabeling().as_var()?;
    let index = usize::try_from(column.varattno - 1).ok()?;
    let rel = root.rel_at(column.varno).filter(|_| TypeLayout::of(column.vartype).len == -1)?;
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
        return pages_per_row(subquery, nodes!(subquery.processed_tlist).values().nth(index)?);
    }
    if !entry.is_relation() || !may_be_external(entry.relid, column.varattno) {
        return None;
    }
    let table = OpenRel::locked(entry.relid).filter(|table| !crate::columnar::am::is_columnar(table.rel().raw()))?;
    Some(f64::from(column_widths::toast_pages(table.rel())?) / rel.tuples.max(1.0))
}

/// ANALYZE keeps no value above 1 kB, so a variable-length column with large values has either no samples or long ones.
fn may_be_external(table: Oid, column: i16) -> bool {
    !(1..POINTER_BYTES).contains(&column_widths::average(table, column))
        && column_widths::longest_sample(table, column).is_none_or(|bytes| bytes >= LONG_VALUE_BYTES)
}
