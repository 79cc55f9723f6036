//! How the nodes of a finished plan refer to the columns of their inputs.

use crate::execution::expression::substitute;
use crate::execution::vector_aggregate::shape::Shape;
use crate::execution::{vector_aggregate, vector_join, vector_sort, vector_unnest, vector_window};
use crate::pg::node::{NodeList, NodeRef, PlanView, Ref, child, items, nodes, set};
use crate::pg::pg_sys::{self, Plan};

/// A projecting node, all of whose references to input columns are known.
pub struct Consumer {
    plan: Ref<Plan>,
    /// The columns that it refers to by position. Only nodes with one input have any.
    keys: Vec<usize>,
}

fn reads_whole_rows(plan: Ref<Plan>) -> bool {
    let mut expressions = nodes!(plan.targetlist).iter().chain(nodes!(plan.qual).iter());
    expressions.any(|expression| expression.contains(&mut |node| node.as_var().is_some_and(|var| var.varattno == 0)))
}

impl Consumer {
    pub fn of(plan: Ref<Plan>) -> Option<Self> {
        let is = |methods| plan.as_custom(methods).is_some();
        let keys = match plan.view() {
            PlanView::Agg(aggregation) if aggregation.groupingSets.is_null() => plan.key_columns(),
            PlanView::Result(_)
            | PlanView::Gather(_)
            | PlanView::GatherMerge(_)
            | PlanView::NestLoop(_)
            | PlanView::HashJoin(_) => plan.key_columns(),
            PlanView::SubqueryScan(_) if !reads_whole_rows(plan) => Vec::new(),
            PlanView::CustomScan(scan) if is(&vector_aggregate::node::SCAN_METHODS.0) => {
                Shape::decode(nodes!(scan.custom_private))?.keys
            }
            PlanView::CustomScan(scan)
                if is(&vector_sort::node::SCAN_METHODS.0) || is(&vector_window::node::SCAN_METHODS.0) =>
            {
                vector_sort::plan::decode(nodes!(scan.custom_private)).0.iter().map(|key| key.column).collect()
            }
            _ if is(&vector_join::node::SCAN_METHODS.0) || is(&vector_unnest::node::SCAN_METHODS.0) => Vec::new(),
            _ => return None,
        };
        Some(Self { plan, keys })
    }

    pub fn is_key(&self, column: usize) -> bool {
        self.keys.contains(&column)
    }

    fn input_widths(&self) -> impl Iterator<Item = usize> {
        self.plan.children().map(|child| nodes!(child.targetlist).len())
    }

    /// The number of columns that its expressions can refer to.
    pub fn width(&self) -> usize {
        match self.plan.view() {
            PlanView::CustomScan(scan) => nodes!(scan.custom_scan_tlist).len(),
            _ => self.input_widths().sum(),
        }
    }

    /// The `varno` and `varattno` of an input's first column.
    pub fn first_column(&self, input: usize) -> (i32, i16) {
        match self.plan.view() {
            PlanView::CustomScan(_) => (pg_sys::INDEX_VAR, self.input_widths().take(input).sum::<usize>() as i16 + 1),
            PlanView::SubqueryScan(scan) => (scan.scan.scanrelid.cast_signed(), 1),
            _ => (if input == 0 { pg_sys::OUTER_VAR } else { pg_sys::INNER_VAR }, 1),
        }
    }

    pub fn expressions(&self) -> Vec<NodeList> {
        let mut lists = Vec::new();
        self.map_lists(|list| {
            lists.push(list);
            list
        });
        // These are plain columns, which keep their numbers.
        if let PlanView::NestLoop(join) = self.plan.view() {
            lists.push(NodeList::of(
                items!(join.nestParams, NestLoopParam).filter_map(|parameter| child!(parameter.paramval)),
            ));
        }
        lists
    }

    /// Replaces the outermost subexpressions that have a replacement.
    pub fn rewrite(&self, replacement: &dyn Fn(NodeRef) -> Option<NodeRef>) {
        self.map_lists(|list| NodeList::of(list.iter().map(|expression| substitute(expression, replacement))));
    }

    fn map_lists(&self, mut map: impl FnMut(NodeList) -> NodeList) {
        let plan = self.plan;
        set!(plan, targetlist = map(nodes!(plan.targetlist)), qual = map(nodes!(plan.qual)));
        match plan.view() {
            PlanView::CustomScan(scan) => set!(scan, custom_exprs = map(nodes!(scan.custom_exprs))),
            PlanView::NestLoop(join) => set!(join, join.joinqual = map(nodes!(join.join.joinqual))),
            PlanView::HashJoin(join) => set!(
                join,
                join.joinqual = map(nodes!(join.join.joinqual)),
                hashclauses = map(nodes!(join.hashclauses)),
                hashkeys = map(nodes!(join.hashkeys))
            ),
            _ => {}
        }
    }

    /// Updates a vectorized node's description of its inputs. `extend` adds the columns of one input to `custom_scan_tlist`.
    pub fn describe_input(&self, input: usize, extend: impl FnOnce(NodeList) -> NodeList) {
        let PlanView::CustomScan(scan) = self.plan.view() else { return };
        let columns = extend(nodes!(scan.custom_scan_tlist));
        let (added, mut private) = (columns.len() - self.width(), nodes!(scan.custom_private));
        if self.plan.as_custom(&vector_aggregate::node::SCAN_METHODS.0).is_some()
            && let Some(shape) = Shape::decode(private)
        {
            private = Shape { columns: shape.columns + added, ..shape }.encode();
        } else if self.plan.as_custom(&vector_join::node::SCAN_METHODS.0).is_some()
            && let Some(mut shape) = vector_join::plan::decode(private)
        {
            *(if input == 0 { &mut shape.probe } else { &mut shape.build }) += added;
            private = vector_join::plan::encode(&shape);
        }
        set!(scan, custom_scan_tlist = columns, custom_private = private);
    }
}
