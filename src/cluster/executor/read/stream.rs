//! One node's sorted rows, fetched in batches.
//!
//! Each batch is a statement of its own, with a larger LIMIT, under the snapshot that the node holds for the query. The node keeps no
//! cursor, so savepoints, errors and other statements on the connection do not affect the scan.
//!
//! Two executions may order equal keys differently, and a vector index may find other rows. So batches divide the keys, not the rows:
//! a batch contributes the keys from the previous batch's last one up to, but excluding, its own last one. No row is returned twice.
//! If a vector index finds a row below that range, the scan is [restarted](crate::ann::sys::restart) with a larger first batch.

use super::rows::RowBuffer;
use crate::cluster::executor::remote_query::{MergeOrder, RemoteQuery};
use crate::cluster::metadata::map::NodeId;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, Slot, SlotKind};
use crate::pg::pg_sys::Oid;
use crate::pg::sort::comparator::RowComparator;
use pgrx::PgSqlErrorCode;

/// Each batch is this many times larger than the one before.
const GROWTH: u64 = 8;

/// Invariant: the slots have the descriptor of `rows` and live until the query ends. Comparators are those for that descriptor.
pub struct Stream {
    pub node: NodeId,
    /// The current batch.
    pub rows: RowBuffer,
    /// The last two rows read from it.
    current: Slot,
    previous: Slot,
    /// The range of keys that it contributes. An empty slot is no bound.
    lower: Slot,
    upper: Slot,
    /// `current` is the stream's next row.
    has_head: bool,
    is_last_batch: bool,
    /// Of the next batch; `None` for all rows.
    limit: Option<u64>,
    /// The number of rows that the stream has contributed.
    position: u64,
    /// The rows of the current batch that precede its range of keys, and how many of those earlier batches have contributed.
    early: u64,
    expected_early: u64,
}

fn clear(slots: &[Slot]) {
    slots.iter().for_each(|slot| _ = slot.clear());
}

impl Stream {
    /// Allocates in the current memory context. The slots are not released, so the descriptor must not be reference counted.
    pub fn new(
        node: NodeId,
        descriptor: Descriptor<'static>,
        query: &RemoteQuery,
        kilobytes: i32,
        limit: Option<u64>,
    ) -> Self {
        let rows = RowBuffer::with_memory(descriptor, query, kilobytes);
        let [current, previous, lower, upper] = [(); 4].map(|()| Slot::standalone(descriptor, SlotKind::Minimal));
        Self {
            node,
            rows,
            current,
            previous,
            lower,
            upper,
            has_head: false,
            is_last_batch: false,
            limit,
            position: 0,
            early: 0,
            expected_early: 0,
        }
    }

    pub fn head(&self) -> Option<Slot> {
        self.has_head.then_some(self.current)
    }

    pub fn needs_batch(&self) -> bool {
        !self.has_head && !self.is_last_batch
    }

    /// LIMIT and OFFSET of the next batch.
    pub fn clauses(&self, order: &MergeOrder) -> String {
        match self.limit {
            Some(limit) if order.is_repeatable && self.position > 0 => {
                format!(" LIMIT {limit} OFFSET {}", self.position)
            }
            Some(limit) => format!(" LIMIT {limit}"),
            // Without a LIMIT, a forced scan of a vector index would omit NULL vectors.
            None if order.is_approximate => format!(" LIMIT {}", i64::MAX),
            None => String::new(),
        }
    }

    /// Empties `rows` for the next batch.
    pub fn discard_batch(&mut self, comparator: &mut RowComparator) {
        // SAFETY: the comparator is for the slots' descriptor, and it is called only if both slots hold rows.
        let mut has_advanced = || unsafe { comparator.compare(self.upper.raw(), self.lower.raw()) }.is_gt();
        if !self.upper.is_empty() && (self.lower.is_empty() || has_advanced()) {
            std::mem::swap(&mut self.lower, &mut self.upper);
        }
        clear(&[self.current, self.previous, self.upper]);
        self.rows.clear();
    }

    /// To be called when `rows` hold the batch.
    pub fn begin_batch(&mut self) {
        (self.early, self.expected_early) = (0, self.position);
        self.is_last_batch = self.limit.is_none_or(|limit| (self.rows.len() as u64) < limit);
        self.limit =
            self.limit.and_then(|limit| limit.checked_mul(GROWTH)).filter(|limit| i64::try_from(*limit).is_ok());
        if !self.is_last_batch {
            // SAFETY: `new` has created the slot for minimal tuples, with the buffer's descriptor.
            unsafe { self.rows.copy_last(self.upper) };
        }
    }

    /// Moves to the batch's next row within its range of keys, if there is one.
    pub fn advance(&mut self, comparator: &mut RowComparator, order: &MergeOrder) -> Result<(), OrochiError> {
        self.has_head = false;
        while !self.has_head {
            check_for_interrupts();
            std::mem::swap(&mut self.current, &mut self.previous);
            // SAFETY: `new` has created the slot for minimal tuples, with the buffer's descriptor.
            unsafe { self.rows.next(self.current, Oid::INVALID, true) };
            if self.current.is_empty() {
                break;
            }
            let mut precedes = |other: Slot| {
                // SAFETY: the comparator is for the slots' descriptor, and both slots hold rows.
                !other.is_empty() && unsafe { comparator.compare(self.current.raw(), other.raw()) }.is_lt()
            };
            let is_early = precedes(self.lower);
            if !order.is_approximate && (precedes(self.previous) || is_early && order.is_repeatable) {
                return Err(out_of_order(self.node));
            }
            self.early += u64::from(is_early);
            self.has_head = !is_early && (self.is_last_batch || precedes(self.upper));
        }
        self.position += u64::from(self.has_head);
        Ok(())
    }

    /// If the current batch has rows that earlier ones missed, a size of the first batch that includes them.
    pub fn needed_batch(&self) -> Option<usize> {
        (self.early > self.expected_early).then(|| self.rows.len() + 1)
    }

    pub fn end(self) {
        clear(&[self.current, self.previous, self.lower, self.upper]);
        self.rows.end();
    }
}

fn out_of_order(node: NodeId) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not merge the sorted rows of node {node}"),
        sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
        detail: "The node returned them in an order that differs from the coordinator's.".into(),
        hint: Some("Check that all nodes have the same collation versions, and that their indexes are intact."),
    }
}
