//! Passes batches through a SubqueryScan, a CTE Scan or a projecting Result, evaluating its filter and target list on them.

use super::batch_node::{Batch, Columns, instrumented};
use super::batch_path::{can_project, can_project_plan, output_of, string_cost};
use super::batch_source::Source;
use super::contexts::Contexts;
use super::cte_spool;
use super::expression::{Compiler, Program, Root, kind_of};
use super::node_map::NodeMap;
use super::toast_columns::{Parent, contents_of, evaluated};
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, Slot, SlotKind};
use crate::pg::node::{NodeList, NodeRef, PathView, PlanView, Ref, field, items, nodes};
use crate::pg::pg_sys::{self, Path};
use orochi_kernels::batch::Kind;
use std::cell::RefCell;
use std::rc::Rc;

/// The input of a path that is such a node, and the cost of its expressions.
pub fn subpath(path: Ref<Path>) -> Option<(Ref<Path>, f64)> {
    let (input, restrictions) = match path.view() {
        PathView::ProjectionPath(projection) => (field!(projection.subpath)?, Vec::new()),
        PathView::SubqueryScanPath(scan) => (field!(scan.subpath)?, path.rel().restrictions()),
        _ => return None,
    };
    let conditions = NodeList::of(restrictions.into_iter().map(Ref::condition));
    (can_project(conditions) && can_project(output_of(path))).then(|| (input, input.rows * string_cost(conditions)))
}

/// The compiled expressions of a node.
struct Projection {
    program: Program,
    conditions: Vec<Root>,
    outputs: Vec<Root>,
    /// Input rows whose output did not fit into the last batch.
    overflow: Option<Batch>,
    /// Holds the inputs of the expressions that PostgreSQL evaluates.
    slot: Slot,
    /// The input columns that must arrive detoasted. Set for the first batch.
    is_read: Option<Vec<bool>>,
}

type Compiled = Rc<RefCell<Projection>>;

thread_local! {
    static PROJECTIONS: NodeMap<Projection> = const { NodeMap::new() };
}

/// Invariant: both nodes are initialized and outlive this value.
pub struct Passthrough {
    node: ExecNode,
    pub child: ExecNode,

    /// The `varno` of the child's columns.
    relation: i32,
}

impl Passthrough {
    pub fn of(node: ExecNode) -> Option<Self> {
        let (child, relation) = match node.plan().view() {
            PlanView::SubqueryScan(plan) => (node.subquery_input()?, plan.scan.scanrelid as i32),
            PlanView::CteScan(plan) => (cte_spool::producer(node)?, plan.scan.scanrelid as i32),
            PlanView::Result(plan) if plan.resconstantqual.is_null() => (node.outer()?, pg_sys::OUTER_VAR),
            _ => return None,
        };
        let scan = Self { node, child, relation };
        (!node.executor().is_rechecking() && (scan.compiled().is_some() || scan.is_vectorizable())).then_some(scan)
    }

    fn outputs(&self) -> impl Iterator<Item = NodeRef> + use<> {
        let plan = self.node.plan();
        items!(plan.targetlist, TargetEntry).map(|entry| entry.value())
    }

    fn input_kinds(&self) -> Vec<Option<Kind>> {
        let plan = self.child.plan();
        items!(plan.targetlist, TargetEntry).map(|entry| kind_of(entry.value().result_type())).collect()
    }

    fn is_vectorizable(&self) -> bool {
        let _scratch = crate::pg::memory::ScratchContext::enter();
        can_project_plan(self.node.plan()) && self.input_kinds().iter().all(Option::is_some)
    }

    fn is_cte(&self) -> bool {
        matches!(self.node.plan().view(), PlanView::CteScan(_))
    }

    /// The child's column that an output column is, unless other scans share the child's rows.
    pub fn input_column(&self, output: usize) -> Option<usize> {
        if self.is_cte() {
            return None;
        }
        let var = self.outputs().nth(output)?.as_var().filter(|var| var.varno == self.relation)?;
        usize::try_from(var.varattno).ok()?.checked_sub(1)
    }

    fn compiled(&self) -> Option<Compiled> {
        NodeMap::get(&PROJECTIONS, self.node.raw())
    }

    fn compile(&self) -> Result<Compiled, OrochiError> {
        let (plan, executor) = (self.node.plan(), self.node.executor());
        executor.context().run(|| {
            let slot = executor.new_slot(self.child.result_descriptor(), SlotKind::Virtual);
            let mut compiler = Compiler::new(self.relation, self.input_kinds(), self.node, slot);
            let (conditions, outputs) =
                (compiler.add_all(nodes!(plan.qual).iter())?, compiler.add_all(self.outputs())?);
            let projection =
                Projection { program: compiler.finish(), conditions, outputs, overflow: None, slot, is_read: None };
            Ok(NodeMap::insert(&PROJECTIONS, self.node, projection))
        })
    }

    /// The next batch. `source` keeps the child's reader between the calls of one scan. The `toasted` outputs may stay so.
    pub fn next(&self, source: &mut Option<Box<Source>>, toasted: &[bool]) -> Result<Option<Batch>, OrochiError> {
        let projection = self.compiled().map_or_else(|| self.compile(), Ok)?;
        let Projection { program, conditions, outputs, overflow, slot, is_read } = &mut *projection.borrow_mut();
        let source = source.get_or_insert_with(|| {
            program.restart();
            *overflow = None;
            if self.is_cte() {
                return Box::new(Source::of_cte(self.child, self.input_kinds()));
            }
            let mut source = Box::new(Source::of_child(self.child, self.input_kinds()));
            let parent = Parent::Batches(toasted);
            let is_first_scan = is_read.is_none();
            let is_read =
                is_read.get_or_insert_with(|| contents_of(source.kinds.len(), evaluated(self.node.plan(), parent)));
            let inputs = source.allow_toasted(|column| !is_read[column]);
            if is_first_scan {
                program.expect_toasted(inputs);
                program.pass_on_toasted(outputs, toasted);
            }
            source
        });
        let produce = || loop {
            program.release_batch();
            Contexts(self.node).reset_batch();
            let Some(batch) = overflow.take().map_or_else(|| source.next(), |rest| Ok(Some(rest)))? else {
                return Ok(None);
            };
            self.node.eval_context().set_outer_row(*slot);
            let (mut rows, mut input) = (batch.rows, Columns(&batch.columns, batch.len));
            for condition in conditions.iter() {
                program.filter(*condition, &mut rows, &mut input)?;
            }
            self.node.count_filtered(batch.rows.count() - rows.count());
            if !rows.is_empty() {
                let ((columns, rest), len) = (program.project(outputs, &mut rows, &mut input)?, batch.len);
                *overflow = (!rest.is_empty()).then_some(Batch { rows: rest, ..batch });
                return Ok(Some(Batch { rows, len, columns }));
            }
        };
        instrumented(self.node, produce)
    }
}
