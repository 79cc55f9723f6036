//! Passes batches through a SubqueryScan, a CTE Scan or a projecting Result, evaluating its filter and target list on them.

use super::batch_node::{Batch, Columns};
use super::batch_path::{can_project, string_cost};
use super::batch_source::Source;
use super::cte_spool;
use super::custom_node;
use super::expression::{Compiler, Program, Root, kind_of};
use super::node_map::NodeMap;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, children, items, list_of};
use crate::pg::pg_sys::{self, Cost, NodeTag, Path, PlanState};
use orochi_kernels::batch::Kind;
use std::cell::RefCell;
use std::rc::Rc;

/// The input of a path that is such a node, and the cost of its expressions.
///
/// # Safety
/// `path` must be a well-formed path.
pub unsafe fn subpath(path: *mut Path) -> Option<(*mut Path, Cost)> {
    // SAFETY: each cast follows a check of the tag, and every path has a parent and a target.
    unsafe {
        let (input, restrictions) = match (*path).type_ {
            NodeTag::T_ProjectionPath => ((*path.cast::<pg_sys::ProjectionPath>()).subpath, Vec::new()),
            NodeTag::T_SubqueryScanPath => {
                ((*path.cast::<pg_sys::SubqueryScanPath>()).subpath, Ref::of((*path).parent).restrictions())
            }
            _ => return None,
        };
        let conditions = list_of(restrictions.into_iter().map(|restriction| restriction.condition()));
        (can_project(conditions) && can_project((*(*path).pathtarget).exprs))
            .then(|| (input, (*input).rows * string_cost(conditions)))
    }
}

/// The compiled expressions of a node.
struct Projection {
    program: Program,
    conditions: Vec<Root>,
    outputs: Vec<Root>,
    /// Input rows whose output did not fit into the last batch.
    overflow: Option<Batch>,
    /// Holds the inputs of the expressions that PostgreSQL evaluates.
    slot: *mut pg_sys::TupleTableSlot,
}

type Compiled = Rc<RefCell<Projection>>;

thread_local! {
    static PROJECTIONS: NodeMap<Projection> = const { NodeMap::new() };
}

/// Invariant: both nodes are initialized and outlive this value.
pub struct Passthrough {
    node: *mut PlanState,
    pub child: *mut PlanState,
    plan: Ref<pg_sys::Plan>,
    /// The `varno` of the child's columns.
    relation: i32,
}

impl Passthrough {
    /// # Safety
    /// `node` must be initialized and outlive the result.
    pub unsafe fn of(node: *mut PlanState) -> Option<Self> {
        // SAFETY: the tag of the state determines its type and that of its plan.
        unsafe {
            let plan = (*node).plan;
            let (child, relation) = match (*node).type_ {
                NodeTag::T_SubqueryScanState => (
                    (*node.cast::<pg_sys::SubqueryScanState>()).subplan,
                    (*plan.cast::<pg_sys::Scan>()).scanrelid as i32,
                ),
                NodeTag::T_CteScanState => {
                    (cte_spool::producer(node.cast())?, (*plan.cast::<pg_sys::Scan>()).scanrelid as i32)
                }
                NodeTag::T_ResultState if (*plan.cast::<pg_sys::Result>()).resconstantqual.is_null() => {
                    ((*node).lefttree, pg_sys::OUTER_VAR)
                }
                _ => return None,
            };
            let found = Self { node, child, plan: Ref::of(plan), relation };
            let is_usable = !child.is_null() && (*(*node).state).es_epq_active.is_null();
            (is_usable && (found.compiled().is_some() || found.is_vectorizable())).then_some(found)
        }
    }

    fn outputs(&self) -> impl Iterator<Item = NodeRef> + use<> {
        let plan = self.plan;
        items!(plan.targetlist, TargetEntry).map(|entry| entry.value())
    }

    fn input_kinds(&self) -> Vec<Option<Kind>> {
        // SAFETY: an initialized node has a plan.
        let plan = unsafe { Ref::of((*self.child).plan) };
        items!(plan.targetlist, TargetEntry).map(|entry| kind_of(entry.value().result_type())).collect()
    }

    fn is_vectorizable(&self) -> bool {
        let _scratch = crate::pg::memory::ScratchContext::enter();
        // SAFETY: both are lists of the plan's expressions.
        let is_supported = unsafe { can_project(self.plan.qual) && can_project(list_of(self.outputs())) };
        is_supported && self.input_kinds().iter().all(Option::is_some)
    }

    fn is_cte(&self) -> bool {
        self.plan.type_ == NodeTag::T_CteScan
    }

    /// The child's column that an output column is, unless other scans share the child's rows.
    pub fn input_column(&self, output: usize) -> Option<usize> {
        if self.is_cte() {
            return None;
        }
        let var = self.outputs().nth(output)?.cast::<pg_sys::Var>().filter(|var| var.varno == self.relation)?;
        usize::try_from(var.varattno).ok()?.checked_sub(1)
    }

    fn compiled(&self) -> Option<Compiled> {
        NodeMap::get(&PROJECTIONS, self.node)
    }

    fn compile(&self) -> Result<Compiled, OrochiError> {
        let plan = self.plan;
        // SAFETY: the expressions are the node's own. Their state is allocated in the query's context, whose end also removes the entry.
        unsafe {
            let state = (*self.node).state;
            let caller = pg_sys::MemoryContextSwitchTo((*state).es_query_cxt);

            let slot = pg_sys::ExecInitExtraTupleSlot(
                state,
                (*self.child).ps_ResultTupleDesc,
                &raw const pg_sys::TTSOpsVirtual,
            );
            let mut compiler = Compiler::new(self.relation, self.input_kinds(), self.node, slot);
            let conditions =
                children!(plan.qual).into_iter().map(|clause| compiler.add(clause.raw())).collect::<Result<_, _>>()?;
            let outputs = self.outputs().map(|output| compiler.add(output.raw())).collect::<Result<_, _>>()?;
            pg_sys::MemoryContextSwitchTo(caller);
            let projection = Projection { program: compiler.finish(), conditions, outputs, overflow: None, slot };
            Ok(NodeMap::insert(&PROJECTIONS, self.node, projection))
        }
    }

    /// The next batch. `source` keeps the child's reader between the calls of one scan.
    pub fn next(&self, source: &mut Option<Box<Source>>) -> Result<Option<Batch>, OrochiError> {
        let projection = self.compiled().map_or_else(|| self.compile(), Ok)?;
        let Projection { program, conditions, outputs, overflow, slot } = &mut *projection.borrow_mut();
        // SAFETY: both nodes are initialized, by the type's invariant, and the child is read only through `source`.
        unsafe {
            let source = source.get_or_insert_with(|| {
                program.restart();
                *overflow = None;
                let open = if self.is_cte() { Source::of_cte } else { Source::of_child };
                Box::new(open(self.child, self.input_kinds()))
            });
            let context = (*self.node).ps_ExprContext;
            let search = || loop {
                program.forget_batch();
                pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
                let Some(batch) = overflow.take().map_or_else(|| source.next(), |rest| Ok(Some(rest)))? else {
                    return Ok(None);
                };
                (*context).ecxt_outertuple = *slot;
                let (mut rows, mut input) = (batch.rows, Columns(&batch.columns, batch.len));
                for condition in conditions.iter() {
                    program.filter(*condition, &mut rows, &mut input)?;
                }
                if let Some(instrument) = (*self.node).instrument.as_mut() {
                    instrument.nfiltered1 += (batch.rows.count() - rows.count()) as f64;
                }
                if !rows.is_empty() {
                    let ((columns, rest), len) = (program.project(outputs, &mut rows, &mut input)?, batch.len);
                    *overflow = (!rest.is_empty()).then_some(Batch { rows: rest, ..batch });
                    return Ok(Some(Batch { rows, len, columns }));
                }
            };
            custom_node::instrumented(self.node, search, |batch| batch.rows.count())
        }
    }
}
