//! DecodeBatches turns encoded batches into those of the vectorized executor.
//!
//! On a coordinator, its child is a DistributedScan that returns one batch in each row. On the consumer of an exchange it has no
//! child, and takes the place of the scan of `exchange_rows()`.

use super::batch::{self, RowDecoder, malformed};
use super::spool::Position;
use super::store;
use crate::execution::batch_node::{Batch, BatchNode, Producer, state_of};
use crate::execution::batch_output::BatchOutput;
use crate::execution::batch_path::{can_project, vectorizable};
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::custom_node;
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, scan_columns, set_scan_columns};
use crate::execution::{Rows, kinds_of};
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, NodeExplain};
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeList, NodeRef, PlannerRel, Ref, bigint, children, costs, set};
use crate::pg::pg_sys::{Cost, CustomScan, Path, PathTarget};
use crate::pg::types::varlena;
use orochi_kernels::batch::Kind;
use std::result::Result;

callbacks::computing_node!(c"DecodeBatches", State, callbacks::methods, State::new, &BATCH_NODE);

static PATH_TYPE: PathType<DecodePlan> = PathType::new(NAME, &SCAN_METHODS);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &PATH_TYPE.methods,
    state: state_of::<State>,
    always: false,
    aggregates: false,
    fallback_reason: |_, _| None,
};

/// Where the encoded batches come from.
#[derive(Clone, Copy)]
pub enum Origin {
    /// A path with one column, which has a batch in Base64.
    Child(Ref<Path>),
    /// The rows that this node has received in the exchange with this ID.
    Exchange(i64),
}

#[derive(Clone, Copy)]
struct DecodePlan {
    origin: Origin,
    columns: NodeList,
    conditions: NodeList,
}

/// A path that is yet to be built.
pub struct DecodePath {
    pub rel: PlannerRel,
    pub origin: Origin,
    /// What the batches contain, in their order.
    pub columns: Vec<NodeRef>,
    pub conditions: Vec<NodeRef>,
    pub target: Ref<PathTarget>,
    pub rows: f64,
    /// Of the first batch, and of all.
    pub startup_cost: Cost,
    pub batch_cost: Cost,
}

impl DecodePath {
    pub fn build(self) -> Ref<Path> {
        let children = match self.origin {
            Origin::Child(child) => vec![child],
            Origin::Exchange(_) => Vec::new(),
        };
        let conditions = NodeList::of(self.conditions);
        let plan = DecodePlan { origin: self.origin, columns: NodeList::of(self.columns), conditions };
        let path = PATH_TYPE.create(self.rel, &children, plan);
        set!(path, batch_cost = self.batch_cost, batches = can_project(conditions), target = vectorizable(self.target));
        set!(
            path.header(),
            pathtarget = self.target,
            parallel_safe = false,
            rows = self.rows,
            startup_cost = self.startup_cost,
            total_cost = self.batch_cost + self.rows * costs::cpu_operator_cost()
        );
        path.header()
    }
}

/// The child of a path, if that is a DecodeBatches.
pub fn child_of_path(path: Ref<Path>) -> Option<Ref<Path>> {
    path.as_custom(&PATH_TYPE.methods.0)?.child(0)
}

/// The child of a node, if that is a DecodeBatches.
pub fn child_of_node(node: ExecNode) -> Option<ExecNode> {
    custom_node::downcast(node, &raw const EXEC_METHODS.0)?.children().first().copied()
}

impl Payload for DecodePlan {
    fn plan(self, scan: Ref<CustomScan>, _: PlanSource) {
        set_scan_columns(scan, self.columns.iter());
        set!(scan, scan.plan.qual = self.conditions);
        if let Origin::Exchange(id) = self.origin {
            set!(scan, custom_private = [bigint(id)]);
        }
    }
}

enum Input {
    Child { node: ExecNode, has_ended: bool },
    Exchange { id: i64, position: Position },
}

/// Cuts encoded batches into those of the executor.
struct Reader {
    input: Input,
    decoder: RowDecoder,
    /// `None` for the columns that are skipped.
    kinds: Vec<Option<Kind>>,
    current: batch::Cursor,
}

impl Reader {
    fn next_encoded(&mut self) -> Result<Option<batch::Batch>, OrochiError> {
        match &mut self.input {
            Input::Exchange { id, position } => {
                let next = store::find(*id)?.borrow_mut().incoming.read(position)?;
                Ok(next.map(|(_, batch)| batch))
            }
            Input::Child { has_ended: true, .. } => Ok(None),
            Input::Child { node, has_ended } => {
                let Some(slot) = node.next_row() else {
                    *has_ended = true;
                    return Ok(None);
                };
                slot.deform(1);
                let text = slot.value(0).ok_or_else(malformed)?;
                let _scratch = ScratchContext::enter();
                // SAFETY: the child's only column has the type text, and the bytes are copied before the child runs again.
                batch::Batch::from_base64(unsafe { varlena::bytes(text) }).map(Some)
            }
        }
    }

    fn next(&mut self) -> Result<Option<Batch>, OrochiError> {
        let mut rows = Rows::new(self.kinds.iter().copied());
        while rows.has_capacity() {
            check_for_interrupts();
            if self.current.is_at_end() {
                let Some(encoded) = self.next_encoded()? else { break };
                self.current = self.decoder.open(encoded)?;
            }
            let _scratch = ScratchContext::enter();
            // SAFETY: the decoder has opened the cursor, and was created for the same columns as `kinds`.
            unsafe { self.decoder.gather(&mut self.current, &mut rows) }?;
        }
        rows.into_batch()
    }
}

pub struct State {
    reader: Reader,
    output: BatchOutput,
}

impl State {
    fn new(node: CustomNode, flags: ExecFlags) -> Result<Self, OrochiError> {
        let plan = node.plan();
        let exchange = children!(plan.custom_private).first().and_then(|id| id.constant_value());
        let input = match (node.init_children(flags.forward_only()).first(), exchange) {
            (Some(child), _) => Input::Child { node: *child, has_ended: false },
            (None, Some(id)) => Input::Exchange { id, position: Position::default() },
            (None, None) => return Err(OrochiError::Internal("invalid DecodeBatches plan".into())),
        };
        let output = BatchOutput::new(node)?;
        let columns = scan_columns(plan);
        let mut kinds = kinds_of(&columns);
        for (number, kind) in kinds.iter_mut().enumerate() {
            kind.take_if(|_| !output.used().contains(&number));
        }
        let types = Vec::from_iter(columns.iter().map(|column| column.result_type()));
        let reader = Reader { input, decoder: RowDecoder::new(&types), kinds, current: batch::Cursor::default() };
        Ok(Self { reader, output })
    }
}

impl Callbacks for State {
    fn next_row(&mut self, _: CustomNode) {
        self.output.store_next(&mut || self.reader.next()).or_raise();
    }

    fn rescan(&mut self, node: CustomNode) {
        self.output.restart();
        self.reader.current = batch::Cursor::default();
        match &mut self.reader.input {
            Input::Child { node: child, has_ended } => {
                *has_ended = false;
                node.base().rescan_child(*child);
            }
            Input::Exchange { position, .. } => *position = Position::default(),
        }
    }

    fn close(&mut self) {}

    fn explain(&self, _: CustomNode, _: NodeExplain) {}
}

impl Producer for State {
    fn produces_batches(&self) -> bool {
        self.output.produces_batches()
    }

    fn next_batch(&mut self, _: CustomNode, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.output.next_batch(&mut || self.reader.next())
    }
}
