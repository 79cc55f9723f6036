//! Column lineage: traces a node's input column to its scan, so that filters can be pushed down.

pub use super::batches::nearest::{NearestSearch, SharedSearch};
use super::node;
use super::predicate::Finder;
use super::zone_filter::{Condition, Owner, SharedFilter};
use crate::execution::appended;
use crate::execution::batch_node::{Keys, kind_of_node};
use crate::execution::subquery_scan::Passthrough;
use crate::pg::compat::pointers;
use crate::pg::memory::stack;
use crate::pg::pg_sys::{self, CustomScanState, PlanState, TargetEntry};
use orochi_encoding::{Order, Test};

/// Calls `found` with each scan that a column of a node's output comes from as it is, and what the column is there: through joins and Appends, as long as nothing else comes
/// out if rows are left out that nobody above has a use for. If what is left out depends on the column's value alone, `keys`, also through groups and build sides.
///
/// # Safety
/// `node` must have begun.
pub unsafe fn for_each_source(
    node: *mut PlanState,
    place: usize,
    keys: Option<Keys>,
    found: &mut dyn FnMut(*mut CustomScanState, *mut pg_sys::Node, Option<Keys>),
) {
    stack::check_depth();
    // SAFETY: the caller's promise; a target list has target entries, and an Append's are the columns of each node below it.
    unsafe {
        if let Some(append) = appended::append(node) {
            for number in 0..usize::try_from((*append).as_nplans).unwrap_or(0) {
                for_each_source(*(*append).appendplans.add(number), place, keys, found);
            }
            return;
        }
        if let Some(scan) = Passthrough::of(node) {
            if let (Some(column), Some(_)) = (scan.input_column(place), keys) {
                for_each_source(scan.child, column, keys, found);
            }
            return;
        }
        let Some(entry) = pointers::<TargetEntry>((*(*node).plan).targetlist).get(place).copied() else { return };
        let expression = (*entry).expr.cast();
        let Some((kind, node)) = kind_of_node(node) else { return };
        let Some(lineage) = kind.lineage else { return found(node, expression, keys) };
        // What a target list of ours names is a column of `custom_scan_tlist`.
        let Some(column) = column_of(expression) else { return };
        if let Some((child, column)) = lineage(node, column, keys) {
            let keys = keys.map(|keys| Keys { is_aggregated: keys.is_aggregated || kind.aggregates, ..keys });
            for_each_source(child, column, keys, found);
        }
    }
}

/// The number of the column that an expression is, from 0.
///
/// # Safety
/// `expression` must be one of a plan.
pub unsafe fn column_of(expression: *mut pg_sys::Node) -> Option<usize> {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        let var = expression.cast::<pg_sys::Var>();
        let plain = (*expression).type_ == pg_sys::NodeTag::T_Var && (*var).varlevelsup == 0;
        if plain { usize::try_from((*var).varattno).ok()?.checked_sub(1) } else { None }
    }
}

/// A column of a columnar scan.
pub struct ScanColumn {
    /// What the scan reads.
    pub filter: SharedFilter,
    /// Number of the column.
    pub column: usize,
    /// The order of its zone maps.
    pub order: Order,
}

impl ScanColumn {
    /// The column that a column of a node's output is, as it is, in a scan whose rows may be left out if nobody above the node has a use for those that
    /// come of them. `None` if it is not one, or the node does not give batches.
    ///
    /// # Safety
    /// `node` must have begun.
    pub unsafe fn of(node: *mut PlanState, place: usize) -> Option<ScanColumn> {
        // SAFETY: the caller's promise.
        unsafe {
            let mut sources = Vec::new();
            for_each_source(node, place, None, &mut |scan, expression, _| sources.push((scan, expression)));
            let [(scan, expression)] = sources[..] else { return None };
            let desc = (*(*scan).ss.ss_currentRelation).rd_att;
            let relation = (*(*scan).ss.ps.plan.cast::<pg_sys::Scan>()).scanrelid as i32;
            let finder = Finder { relation, desc, parent: std::ptr::null_mut() };
            let column = finder.column(expression)?;
            let filter = node::state(scan).filter.clone();
            Some(ScanColumn { filter, column: column.index, order: column.order })
        }
    }

    /// Tells the scan that a node above has no use for rows whose value does not pass all of some tests, each of which may let NULL pass as well. Replaces what the
    /// node said before.
    pub fn bound(&self, owner: Owner, tests: impl IntoIterator<Item = (Test, bool)>) {
        let bound = |(test, or_null)| Condition {
            column: self.column,
            order: self.order,
            test,
            exact: false,
            or_null,
            hashes: Vec::new(),
        };
        self.filter.0.borrow_mut().set_bounds(owner, tests.into_iter().map(bound).collect());
    }
}
