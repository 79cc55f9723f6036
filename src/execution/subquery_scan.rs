//! Passes batches through a SubqueryScan that only selects and reorders columns.

use super::batch_node::Batch;
use super::batch_source::Source;
use super::custom_node;
use super::expression::kind_of;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{self, NodeTag, Path, PlanState};

/// The zero-based column of relation `relation` that an expression is.
fn column(expression: NodeRef, relation: pg_sys::Index) -> Option<usize> {
    let var = expression.cast::<pg_sys::Var>().filter(|var| var.varno as pg_sys::Index == relation)?;
    usize::try_from(var.varattno).ok()?.checked_sub(1)
}

/// The path of the subquery, if `path` is such a scan.
///
/// # Safety
/// `path` must be a well-formed path.
pub unsafe fn subpath(path: *mut Path) -> Option<*mut Path> {
    // SAFETY: each cast follows a check of the tag, and every path has a parent and a target.
    unsafe {
        let scan = match (*path).type_ {
            NodeTag::T_ProjectionPath => (*path.cast::<pg_sys::ProjectionPath>()).subpath,
            _ => path,
        };
        if (*scan).type_ != NodeTag::T_SubqueryScanPath {
            return None;
        }
        let (rel, outputs) = (&*(*scan).parent, Ref::of((*path).pathtarget).expressions());
        let is_plain =
            rel.baserestrictinfo.is_null() && outputs.into_iter().all(|output| column(output, rel.relid).is_some());
        is_plain.then(|| (*scan.cast::<pg_sys::SubqueryScanPath>()).subpath)
    }
}

/// Invariant: both nodes are initialized and outlive this value.
pub struct Passthrough {
    node: *mut PlanState,
    pub child: *mut PlanState,
    /// The child's column for each output column.
    pub columns: Vec<usize>,
}

impl Passthrough {
    /// # Safety
    /// `node` must be initialized and outlive the result.
    pub unsafe fn of(node: *mut PlanState) -> Option<Self> {
        // SAFETY: the tag of the state determines its type and that of its plan.
        let (scan, child) = unsafe {
            if (*node).type_ != NodeTag::T_SubqueryScanState || !(*(*node).state).es_epq_active.is_null() {
                return None;
            }
            (Ref::of((*node).plan.cast::<pg_sys::Scan>()), (*node.cast::<pg_sys::SubqueryScanState>()).subplan)
        };
        let columns = items!(scan.plan.targetlist, TargetEntry).map(|entry| column(entry.value(), scan.scanrelid));
        let columns = columns.collect::<Option<_>>().filter(|_| scan.plan.qual.is_null())?;
        Some(Self { node, child, columns })
    }

    /// The next batch. `source` keeps the child's reader between calls.
    pub fn next(&self, source: &mut Option<Box<Source>>) -> Result<Option<Batch>, OrochiError> {
        // SAFETY: both nodes are initialized, by the type's invariant, and the child is read only through `source`.
        unsafe {
            let source = source.get_or_insert_with(|| {
                let plan = Ref::of((*self.child).plan);
                let kinds = items!(plan.targetlist, TargetEntry).map(|entry| kind_of(entry.value().result_type()));
                Box::new(Source::of_child(self.child, kinds.collect()))
            });
            let batch = custom_node::instrumented(self.node, || source.next(), |batch| batch.rows.count())?;
            Ok(batch.map(|batch| Batch {
                columns: self.columns.iter().map(|column| batch.columns[*column].clone()).collect(),
                ..batch
            }))
        }
    }
}
