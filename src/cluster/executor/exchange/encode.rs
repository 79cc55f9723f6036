//! EncodeBatches encodes its child's rows in the format of exchanges. It returns each batch as one row, or adds the rows to an exchange.
//!
//! It takes the place of the aggregation in a [`sql::batching`](super::sql::batching) or [`sql::producing`](super::sql::producing) query.

use super::batch::{self, RowEncoder};
use super::store;
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, set_scan_columns};
use crate::execution::{Datums, Source, kinds_of};
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecFlags, NodeExplain};
use crate::pg::memory::ScratchContext;
use crate::pg::node::{PlannerRel, Ref, bigint, children, nodes, set};
use crate::pg::pg_sys::{Cost, CustomScan, Datum, Oid, Path};
use crate::pg::types::varlena;
use std::result::Result;

callbacks::computing_node!(c"EncodeBatches", State, callbacks::methods, State::new);

static PATH_TYPE: PathType<Sink> = PathType::new(NAME, &SCAN_METHODS);

/// A batch is returned once it has this many bytes.
const BATCH_BYTES: usize = 64 << 10;

/// Where the rows go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sink {
    /// Into the node's only output column, in Base64.
    Result,
    /// Into the exchange with this ID. The node returns no row.
    Exchange(i64),
}

/// A path of `rel` that encodes all columns of `child`.
pub fn path(rel: PlannerRel, child: Ref<Path>, sink: Sink, cost: Cost) -> Ref<Path> {
    let path = PATH_TYPE.create(rel, &[child], sink);
    let bytes = child.rows * f64::from(child.target().width.max(1));
    set!(path, base.flags = 0u32);
    set!(
        path.header(),
        parallel_safe = child.parallel_safe && sink == Sink::Result,
        parallel_workers = child.parallel_workers,
        rows = (bytes / BATCH_BYTES as f64).ceil().max(1.0),
        startup_cost = cost,
        total_cost = cost
    );
    path.header()
}

impl Payload for Sink {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { path, .. }: PlanSource) {
        set_scan_columns(scan, path.as_path().target().expressions());
        if let Self::Exchange(id) = self {
            set!(scan, custom_private = [bigint(id)]);
        }
    }
}

/// The rows of a batch that are yet to be encoded.
struct Pending {
    batch: crate::execution::batch_node::Batch,
    values: Vec<Datums>,
    /// Rows before this one have been encoded.
    next_row: usize,
}

impl Pending {
    fn take_row(&mut self) -> Option<usize> {
        let row = self.batch.rows.at_or_after(self.next_row)?;
        self.next_row = row + 1;
        Some(row)
    }

    #[inline]
    fn value(&self, column: usize, row: usize) -> Option<Datum> {
        (!self.batch.columns[column].is_null(row)).then(|| self.values[column].get(row))
    }
}

pub struct State {
    source: Source,
    sink: Sink,
    types: Vec<Oid>,
    encoder: RowEncoder,
    pending: Option<Pending>,
}

impl State {
    fn new(node: CustomNode, flags: ExecFlags) -> Result<Self, OrochiError> {
        let invalid = || OrochiError::Internal("invalid EncodeBatches plan".into());
        let [child] = node.init_children(flags)[..] else { return Err(invalid()) };
        let (plan, child_plan) = (node.plan(), child.plan());
        let columns = Vec::from_iter(nodes!(child_plan.targetlist).values());
        let kinds = kinds_of(&columns);
        if kinds.contains(&None) {
            return Err(invalid());
        }
        let exchange = children!(plan.custom_private).first().and_then(|id| id.constant_value());
        let types = Vec::from_iter(columns.iter().map(|column| column.result_type()));
        Ok(Self {
            source: Source::of_child(child, kinds),
            sink: exchange.map_or(Sink::Result, Sink::Exchange),
            encoder: RowEncoder::new(&types),
            types,
            pending: None,
        })
    }

    fn read(&mut self) -> Result<Option<Pending>, OrochiError> {
        check_for_interrupts();
        let Some(batch) = self.source.next()? else { return Ok(None) };
        let values = batch.columns.iter().map(|column| Datums::new(column, &batch.rows, batch.len)).collect();
        Ok(Some(Pending { batch, values, next_row: 0 }))
    }

    /// The next encoded batch. It has no rows at the end.
    fn encode(&mut self) -> Result<batch::Batch, OrochiError> {
        let mut encoded = batch::Batch::default();
        loop {
            if self.pending.is_none() {
                self.pending = self.read()?;
            }
            let Some(pending) = &mut self.pending else { return Ok(encoded) };
            let _scratch = ScratchContext::enter();
            while let Some(row) = pending.take_row() {
                // SAFETY: the encoder was created for the types of the child's columns.
                unsafe { self.encoder.append(&mut encoded, |column| pending.value(column, row)) };
                if encoded.0.len() >= BATCH_BYTES {
                    return Ok(encoded);
                }
            }
            self.pending = None;
        }
    }

    fn add_to_exchange(&mut self, id: i64) -> Result<(), OrochiError> {
        let store = store::find(id)?;
        while let Some(mut pending) = self.read()? {
            let _scratch = ScratchContext::enter();
            let mut store = store.borrow_mut();
            while let Some(row) = pending.take_row() {
                // SAFETY: the values are those of the child's columns, and an exchange has one producing query on each node.
                unsafe { store.add_row(|| self.types.clone(), |column| pending.value(column, row)) }?;
            }
        }
        Ok(())
    }
}

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        let slot = node.scan_slot().clear();
        if let Sink::Exchange(id) = self.sink {
            return self.add_to_exchange(id).or_raise();
        }
        let encoded = self.encode().or_raise();
        if encoded.rows() > 0 {
            let text = node.eval_context().row_memory().run(|| varlena::value(&[encoded.to_base64().as_bytes()]));
            // SAFETY: with this sink the scan slot has one column of type text. ExecScan resets the row's memory only for the next row.
            unsafe { slot.store([Some(text)]) };
        }
    }

    fn rescan(&mut self, node: CustomNode) {
        self.pending = None;
        self.source.restart();
        node.base().rescan_child(self.source.node);
    }

    fn close(&mut self) {
        self.pending = None;
    }

    fn explain(&self, _: CustomNode, _: NodeExplain) {}
}
