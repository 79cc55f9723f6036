//! The cost of fetching out-of-line values when rows are collected into batches, or a subquery is computed for all keys.
//!
//! PostgreSQL's nodes carry a TOAST pointer until the value is needed, and its width estimates count only the pointer.

use super::batch_path::{output_of, produces_batches};
use crate::pg::catalog::types::TypeLayout;
use crate::pg::catalog::{RelKind, column_widths};
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, Planner, Ref, costs, field, items, nodes};
use crate::pg::pg_sys::{Oid, Path};
use crate::pg::{LockMode, OpenRel, partition};

/// The width that statistics record for an out-of-line value.
const POINTER_BYTES: i32 = 18;
/// A column whose sampled values are all shorter is assumed to be stored inline.
const LONG_VALUE_BYTES: usize = 256;
/// A few partitions stand for all.
const SAMPLED_PARTITIONS: usize = 4;

/// What it costs to fetch all TOASTed values in the output of a path.
pub fn toast_cost(root: Planner, path: Ref<Path>) -> f64 {
    if produces_batches(path) && !path.rel().is_join() { 0.0 } else { cost(root, path, |_| path.rows) }
}

/// The same for an input of VectorJoin, which fetches the columns of `conditions` for all rows, and others only for its output.
pub fn join_toast_cost(root: Planner, path: Ref<Path>, conditions: [NodeList; 3], output_rows: f64) -> f64 {
    if produces_batches(path) {
        return 0.0;
    }
    cost(root, path, |column| {
        if conditions.into_iter().flat_map(NodeList::iter).any(|condition| uses(condition, column)) {
            path.rows
        } else if is_only_returned(root, column) {
            0.0
        } else {
            output_rows.min(path.rows)
        }
    })
}

fn cost(root: Planner, path: Ref<Path>, fetched_rows: impl Fn(NodeRef) -> f64) -> f64 {
    let pages = output_of(path).iter().filter_map(|column| Some(pages_per_row(root, column)? * fetched_rows(column)));
    pages.fold(0.0, f64::max) * costs::random_page_cost()
}

/// Whether a column has enough out-of-line values that fetching them all would cost more than scanning its table.
pub fn is_often_toasted(root: Planner, column: NodeRef) -> bool {
    const MIN_PAGES_PER_ROW: f64 = 0.01;
    pages_per_row(root, column).is_some_and(|pages| pages > MIN_PAGES_PER_ROW)
}

fn uses(expression: NodeRef, column: NodeRef) -> bool {
    let identity = |node: NodeRef| node.without_relabeling().as_var().map(|var| (var.varno, var.varattno));
    expression.contains(&mut |node| identity(node) == identity(column))
}

/// Whether the statement returns a column without computing, grouping or sorting anything by it.
fn is_only_returned(root: Planner, column: NodeRef) -> bool {
    let mut targets =
        items!(root.processed_tlist, TargetEntry).filter(|target| uses(target.value(), column)).peekable();
    root.query_level == 1
        && root.query().groupClause.is_null()
        && targets.peek().is_some()
        && targets.all(|target| target.ressortgroupref == 0 && target.value().as_var().is_some())
}

fn pages_per_row(root: Planner, expression: NodeRef) -> Option<f64> {
    stack::check_depth();
    let column = expression.without_relabeling().as_var()?;
    let index = usize::try_from(column.varattno - 1).ok()?;
    let rel = root.rel_at(column.varno).filter(|_| TypeLayout::of(column.vartype).len == -1)?;
    let entry = root.entry(rel);
    if entry.inh {
        let members = items!(root.append_rel_list, AppendRelInfo).filter(|member| member.parent_relid == rel.relid);
        return members
            .take(SAMPLED_PARTITIONS)
            .filter_map(|member| pages_per_row(root, field!(member.translated_vars)?.member(index as i32 + 1)?))
            .reduce(f64::max);
    }
    if let Some(subquery) = field!(rel.subroot) {
        return pages_per_row(subquery, nodes!(subquery.processed_tlist).values().nth(index)?);
    }
    if !entry.is_relation() {
        return None;
    }
    Some(toast_pages(&OpenRel::locked(entry.relid)?, column.varattno)? / rel.tuples.max(1.0))
}

/// What it costs to fetch all out-of-line values of a column of a locked table.
pub fn column_toast_cost(table: Oid, column: i16, type_oid: Oid) -> f64 {
    if column <= 0 || TypeLayout::of(type_oid).len != -1 {
        return 0.0;
    }
    let tables = match RelKind::of(table) {
        RelKind::PARTITIONED_TABLE => partition::leaves(table),
        _ => vec![table],
    };
    let sample = &tables[..tables.len().min(SAMPLED_PARTITIONS)];
    // The lock on a parent keeps its partitions from being dropped.
    let pages = sample.iter().filter_map(|table| toast_pages(&OpenRel::part(*table, LockMode::AccessShare), column));
    pages.sum::<f64>() * tables.len() as f64 / sample.len().max(1) as f64 * costs::random_page_cost()
}

/// The size of a heap's TOAST table, if it may have values of this column.
fn toast_pages(table: &OpenRel, column: i16) -> Option<f64> {
    if crate::columnar::am::is_columnar(table.rel()) || !may_be_external(table.rel().oid(), column) {
        return None;
    }
    column_widths::toast_pages(table.rel()).map(f64::from)
}

/// ANALYZE keeps no value above 1 kB. A column with such values has no samples, long ones, or only ones below its average width.
fn may_be_external(table: Oid, column: i16) -> bool {
    let average = column_widths::average(table, column);
    !(1..POINTER_BYTES).contains(&average)
        && column_widths::longest_sample(table, column)
            .is_none_or(|bytes| bytes >= LONG_VALUE_BYTES || bytes < average as usize)
}
