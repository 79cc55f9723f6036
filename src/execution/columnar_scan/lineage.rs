//! Column lineage: traces a node's input column to its scan, so that filters can be pushed down.

pub use super::batches::nearest::{NearestSearch, SharedSearch};
pub use super::batches::runs::Role;
use super::batches::runs::{Output, RunCollapser};
use super::field_zones::TypedField;
use super::node::ColumnarScan;
use super::zone_filter::{Condition, Owner, SharedFilter};
use crate::columnar::read::cursor::ReadOrder;
use crate::execution::append_input;
use crate::execution::batch_node::{Keys, VectorNode};
use crate::execution::expression::kind_of;
use crate::execution::subquery_scan::Passthrough;
use crate::pg::executor::ExecNode;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, nodes};
use orochi_encoding::{Order, Test};
use std::rc::Rc;

/// Calls `visit` with each scan that an output column comes from unchanged, and with its expression there. It descends through joins and
/// Appends as far as a filter can be pushed down. A filter on `keys` also passes through aggregations and build sides.
pub fn for_each_source(
    node: ExecNode,
    output: usize,
    keys: Option<Keys>,
    visit: &mut dyn FnMut(ColumnarScan, NodeRef, Option<Keys>),
) {
    stack::check_depth();
    if let Some(append) = append_input::append(node) {
        return append.members().for_each(|member| for_each_source(member, output, keys, visit));
    }
    if let Some(scan) = Passthrough::of(node) {
        if let Some(column) = scan.input_column(output) {
            for_each_source(scan.child, column, keys, visit);
        }
        return;
    }
    let plan = node.plan();
    let Some(expression) = nodes!(plan.targetlist).values().nth(output) else { return };
    if let Some(scan) = ColumnarScan::of(node) {
        return visit(scan, expression, keys);
    }
    // The target list of a vectorized node refers to its `custom_scan_tlist`.
    if let Some(node) = VectorNode::of(node)
        && let Some((child, column)) = column_of(expression).and_then(|column| node.lineage(column, keys))
    {
        let keys = keys.map(|keys| Keys { is_aggregated: keys.is_aggregated || node.kind().aggregates, ..keys });
        for_each_source(child, column, keys, visit);
    }
}

/// Lets a scan, or the scans of an Append, [collapse runs](super::batches::runs) if they output plain columns with these roles.
pub fn collapse_runs(node: ExecNode, roles: &[Role]) {
    stack::check_depth();
    if let Some(append) = append_input::append(node) {
        return append.members().for_each(|member| collapse_runs(member, roles));
    }
    let (Some(scan), plan) = (ColumnarScan::of(node), node.plan()) else { return };
    let outputs = nodes!(plan.targetlist).values().enumerate().map(|(number, value)| {
        value.as_var().filter(|var| var.varno == scan.index())?;
        Some(Output { column: column_of(value)?, kind: kind_of(value.result_type())?, role: *roles.get(number)? })
    });
    let collapser = outputs.collect::<Option<_>>().map(RunCollapser::new).map(Box::new);
    // SAFETY: the scan is a descendant of the calling node, so it is not running.
    unsafe { scan.state() }.collapser = collapser;
}

/// The index of the column, from 0, if the expression is a plain Var.
pub fn column_of(expression: NodeRef) -> Option<usize> {
    usize::try_from(expression.as_var().filter(|var| var.varlevelsup == 0)?.varattno).ok()?.checked_sub(1)
}

/// A column of a columnar scan.
pub struct ScanColumn {
    /// The scan's filter.
    pub filter: SharedFilter,
    /// Number of the column.
    pub column: usize,
    /// Set if only a field of its documents is meant.
    pub field: Option<Rc<TypedField>>,
    /// The order of its zone maps.
    pub order: Order,
}

impl ScanColumn {
    /// The origins of an output column to which a filter can be pushed down.
    pub fn of(node: ExecNode, output: usize) -> Vec<ScanColumn> {
        let mut sources = Vec::new();
        for_each_source(node, output, None, &mut |scan, expression, _| {
            let Some(column) = scan.finder().column(expression) else { return };
            // SAFETY: the scan is a descendant of the calling node, so it is not running.
            let filter = unsafe { scan.state() }.filter.clone();
            sources.push(ScanColumn { filter, column: column.index, field: column.field, order: column.order });
        });
        sources
    }

    /// Makes a scan that has not begun read the lowest or highest values first.
    pub fn read_in_order(&self, descending: bool) {
        self.filter.0.borrow_mut().order =
            self.field.is_none().then_some(ReadOrder { column: self.column, descending, both_ends: false });
    }

    /// Replaces an ancestor's bounds on this column. Each test has a flag that lets NULL pass too.
    pub fn bound(&self, owner: Owner, tests: impl IntoIterator<Item = (Test, bool)>) {
        let bound = |(test, or_null)| Condition {
            column: self.column,
            field: self.field.clone(),
            order: self.order,
            test,
            exact: false,
            or_null,
            hashes: Vec::new(),
        };
        self.filter.0.borrow_mut().set_bounds(owner, tests.into_iter().map(bound).collect());
    }
}
