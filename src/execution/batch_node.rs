//! The interface that batch-producing nodes register in addition to their custom scan methods.

use super::custom_node::{self, Methods};
use super::expression::Input;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecNode};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{CustomExecMethods, CustomPathMethods, Plan, PlannedStmt};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::rc::Rc;
use std::sync::OnceLock;

/// The rows that a node returns to its parent in one call.
pub struct Batch {
    /// Which of the rows count.
    pub rows: Selection,
    /// How many there are, the others included.
    pub len: usize,
    /// The node's output.
    pub columns: Vec<Rc<Column>>,
}

/// Columns and their length, as the input of expressions.
pub struct Columns<'a>(pub &'a [Rc<Column>], pub usize);

impl Input for Columns<'_> {
    fn len(&self) -> usize {
        self.1
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        self.0.get(number).cloned().ok_or_else(|| OrochiError::Internal(format!("batch has no column {number}")))
    }
}

/// The properties of a runtime join filter that decide how far it can be pushed down.
#[derive(Clone, Copy)]
pub struct Keys {
    /// The keys are the same in every rescan, so state that survives a rescan may be filtered by them.
    pub is_stable: bool,
    /// They have passed an aggregation, so all rows of a key must be kept or dropped together.
    pub is_aggregated: bool,
}

/// The state of a node that produces batches. Each method gets the node that owns it.
pub trait Producer {
    /// Whether the node's filter and target list can be evaluated on batches.
    fn produces_batches(&self) -> bool {
        true
    }

    /// The next batch that has rows. Columns that are not `wanted` may be placeholders. Must not be mixed with reading rows.
    fn next_batch(&mut self, node: CustomNode, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError>;

    /// Computes the columns of the last batch that are not yet present, for some of its rows.
    fn complete(
        &mut self,
        _batch: &mut Batch,
        _rows: &Selection,
        _is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        Ok(())
    }

    /// Allows some output columns to stay TOASTed. Has no effect after the first batch.
    fn allow_toasted(&mut self, _node: CustomNode, _columns: &[bool]) {}

    /// The child and its column behind a column of `custom_scan_tlist`, if a filter on it can be pushed down.
    fn lineage(&self, _node: CustomNode, _column: usize, _keys: Option<Keys>) -> Option<(ExecNode, usize)> {
        None
    }
}

/// A type of node that produces batches.
pub struct BatchNode {
    /// Identifies its nodes.
    pub node: &'static Methods<CustomExecMethods>,
    /// Identifies its paths.
    pub path: &'static Methods<CustomPathMethods>,
    /// [`state_of`] for the type of its state.
    pub state: unsafe fn(CustomNode) -> &'static mut dyn Producer,
    /// A join reads it in batches even if the planner has not seen that it produces them.
    pub always: bool,
    /// An output row is computed from several input rows.
    pub aggregates: bool,
    /// Why a plan has one of PostgreSQL's nodes, if this type could replace it.
    pub fallback_reason: fn(Ref<Plan>, Ref<PlannedStmt>) -> Option<&'static str>,
}

/// # Safety
/// The node must have a state of type `T`, which is not borrowed.
pub unsafe fn state_of<T: Producer + 'static>(node: CustomNode) -> &'static mut dyn Producer {
    // SAFETY: the type matches, and this is the only reference.
    unsafe { custom_node::state::<T>(node.raw()) }
}

static KINDS: [OnceLock<&'static BatchNode>; 16] = [const { OnceLock::new() }; 16];

/// Only in `_PG_init`.
pub fn register(kind: &'static BatchNode) {
    if KINDS.iter().all(|entry| entry.set(kind).is_err()) {
        Err(OrochiError::Internal("too many batch node types registered".into())).or_raise()
    }
}

fn kinds() -> impl Iterator<Item = &'static BatchNode> {
    KINDS.iter().map_while(|entry| entry.get().copied())
}

/// A vectorized node as its ancestors see it. Invariant: `node` is of this kind, and none of its callbacks is running.
#[derive(Clone, Copy)]
pub struct VectorNode {
    kind: &'static BatchNode,
    node: CustomNode,
}

impl VectorNode {
    pub fn of(descendant: ExecNode) -> Option<Self> {
        kinds().find_map(|kind| Some(Self { kind, node: custom_node::downcast(descendant, &kind.node.0)? }))
    }

    /// The same, if the node can be read in batches.
    pub fn producing(descendant: ExecNode) -> Option<Self> {
        Self::of(descendant).filter(|node| node.state().produces_batches())
    }

    pub fn kind(self) -> &'static BatchNode {
        self.kind
    }

    fn state(self) -> &'static mut dyn Producer {
        // SAFETY: the node is of this kind and is not running. Each method drops the reference before it returns.
        unsafe { (self.kind.state)(self.node) }
    }

    pub fn next(self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        instrumented(self.node.base(), || self.produce(wanted))
    }

    /// Like [`Self::next`], from within the node's own `ExecProcNode`.
    pub fn produce(self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.state().next_batch(self.node, wanted)
    }

    pub fn complete(
        self,
        batch: &mut Batch,
        rows: &Selection,
        is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        self.state().complete(batch, rows, is_present)
    }

    pub fn allow_toasted(self, columns: &[bool]) {
        self.state().allow_toasted(self.node, columns);
    }

    pub fn lineage(self, column: usize, keys: Option<Keys>) -> Option<(ExecNode, usize)> {
        self.state().lineage(self.node, column, keys)
    }
}

/// Does for a batch what `ExecProcNode` does for a row: a pending rescan, and the accounting of EXPLAIN ANALYZE.
pub fn instrumented(
    node: ExecNode,
    produce: impl FnOnce() -> Result<Option<Batch>, OrochiError>,
) -> Result<Option<Batch>, OrochiError> {
    if node.has_changed_parameters() {
        node.rescan();
    }
    node.start_timer();
    let batch = produce()?;
    node.stop_timer(|| batch.as_ref().map_or(0, |batch| batch.rows.count()));
    Ok(batch)
}

/// Whether these are the path methods of a registered type.
pub fn is_path(methods: *const CustomPathMethods) -> bool {
    kinds().any(|kind| std::ptr::eq(methods, &raw const kind.path.0))
}

/// Why a plan has one of PostgreSQL's nodes; `None` if no vectorized node could replace it.
pub fn fallback_reason(plan: Ref<Plan>, statement: Ref<PlannedStmt>) -> Option<&'static str> {
    kinds().find_map(|kind| (kind.fallback_reason)(plan, statement))
}
