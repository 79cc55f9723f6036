//! The interface that batch-producing nodes register in addition to their custom scan methods.

use super::custom_node::{self, Methods};
use super::expression::Input;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{CustomExecMethods, CustomPathMethods, CustomScanState, Plan, PlanState, PlannedStmt};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::rc::Rc;
use std::sync::OnceLock;

/// Rows that a node gives to the one above it.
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

/// Keys that rows are compared with, as far as that matters for where they may be left out.
#[derive(Clone, Copy)]
pub struct Keys {
    /// They are the same whenever the node is read again, so that what is kept from one time to the next may lack rows without one.
    pub lasting: bool,
    /// They have passed an aggregation, so all rows of a key must be kept or dropped together.
    pub is_aggregated: bool,
}

type Next = unsafe fn(*mut CustomScanState, &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError>;
type Complete =
    unsafe fn(*mut CustomScanState, &mut Batch, &Selection, &dyn Fn(usize) -> bool) -> Result<(), OrochiError>;
type Lineage = unsafe fn(*mut CustomScanState, usize, Option<Keys>) -> Option<(*mut PlanState, usize)>;

/// A kind of node that gives batches. All functions but the last are called with nodes of the kind that have begun.
pub struct BatchNode {
    /// Core's methods of the node, by which it is known.
    pub node: &'static Methods<CustomExecMethods>,
    /// Core's methods of its paths, each of which is a [`BatchPath`](super::batch_path::BatchPath).
    pub path: &'static Methods<CustomPathMethods>,
    /// The node is worth asking for batches though the planner has not seen that it can give them.
    pub always: bool,
    /// An output row is computed from several input rows.
    pub aggregates: bool,
    /// Whether what a node puts out can be computed for batches.
    pub gives: unsafe fn(*mut CustomScanState) -> bool,
    /// The next batch that has rows, `None` at the end; with no more than the columns that are asked for if that saves something. The node's rows must not be
    /// asked for in any other way.
    pub next: Next,
    /// Makes the columns that `next` has left out of the batch that came last, for some of its rows; the function says which are there.
    pub complete: Complete,
    /// The child and its column that a column of `custom_scan_tlist` is, if rows of the child may be left out that nobody above has a use for; with keys,
    /// those without one of these. Not there for scans, which columns come from.
    pub lineage: Option<Lineage>,
    /// Why a node of PostgreSQL's stands in a finished plan where this one could, if it is of a kind that this one takes the place of.
    pub instead: unsafe fn(*mut Plan, *mut PlannedStmt) -> Option<&'static str>,
}

/// Room for more kinds than there are.
static KINDS: [OnceLock<&'static BatchNode>; 16] = [const { OnceLock::new() }; 16];

/// Makes a kind of node known. Only in `_PG_init`.
pub fn register(kind: &'static BatchNode) {
    if KINDS.iter().all(|place| place.set(kind).is_err()) {
        Err(OrochiError::Internal("too many batch node types registered".into())).or_raise()
    }
}

/// All kinds.
fn kinds() -> impl Iterator<Item = &'static BatchNode> {
    KINDS.iter().map_while(|place| place.get().copied())
}

/// The node with its kind, if it has one and may be asked for more than rows.
///
/// # Safety
/// `node` must have begun.
pub unsafe fn kind_of_node(node: *mut PlanState) -> Option<(&'static BatchNode, *mut CustomScanState)> {
    // SAFETY: the caller's promise.
    kinds().find_map(|kind| unsafe { custom_node::with_methods(node, &raw const kind.node.0) }.map(|node| (kind, node)))
}

/// The same if it can be asked for batches.
///
/// # Safety
/// `node` must have begun.
pub unsafe fn batch_giver(node: *mut PlanState) -> Option<(&'static BatchNode, *mut CustomScanState)> {
    // SAFETY: the caller's promise.
    unsafe { kind_of_node(node).filter(|(kind, node)| (kind.gives)(*node)) }
}

/// Whether these are the methods of paths of a registered kind.
pub fn is_path(methods: *const CustomPathMethods) -> bool {
    kinds().any(|kind| std::ptr::eq(methods, &raw const kind.path.0))
}

/// Why a node of PostgreSQL's stands where one of ours could; `None` if none could.
///
/// # Safety
/// The arguments must be of one finished plan.
pub unsafe fn why_instead(plan: *mut Plan, statement: *mut PlannedStmt) -> Option<&'static str> {
    // SAFETY: the caller's promise.
    kinds().find_map(|kind| unsafe { (kind.instead)(plan, statement) })
}
