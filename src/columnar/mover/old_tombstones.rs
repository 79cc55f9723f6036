//! Finds tombstones visible to all snapshots, and those that become obsolete when rows leave their stripes.

use super::rewrite::remove;
use crate::columnar::store::Store;
use crate::columnar::store::bulk_tombstone::SpanRows;
use crate::columnar::store::key::{Item, RowNumber, Span};
use crate::columnar::store::tombstones::{self, TombstoneSet};
use crate::columnar::stripe::{self, StripeDescriptor};
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::server::process::yield_cpu_at;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use hashbrown::HashMap;

/// A bulk tombstone, its rows, and those that are being dropped.
type Bulk = (Tid, SpanRows, SpanRows);

/// The tombstones of some stripes that all snapshots see.
#[derive(Default)]
pub struct OldTombstones {
    single: HashMap<RowNumber, Tid>,
    bulk: HashMap<Span, Vec<Bulk>>,
    /// Single tombstones whose rows are being dropped.
    spent: Vec<Tid>,
}

impl OldTombstones {
    /// Adds the tombstones within a stripe's interval, and returns their rows there, which may be those of other stripes.
    pub fn load(&mut self, store: &Store, described: &StripeDescriptor, snapshot: &LatestMvcc) -> TombstoneSet {
        let (horizon, mut words) = (Horizon::oldest(store.table()), Vec::new());
        let (first, last) = (RowNumber(described.meta.first_row), RowNumber(described.meta.last_row));
        tombstones::each(store, first, last, snapshot.snap(), |seen, word| {
            if !horizon.passed(seen.tuple.xmin()) {
                return;
            }
            words.push(word);
            match seen.item {
                Item::Tombstone(row) => _ = self.single.insert(row, seen.tid),
                Item::BulkTombstone(row) => {
                    let known = self.bulk.entry(Span::of(row)).or_default();
                    if !known.iter().any(|(_, rows, _)| rows.contains(row)) {
                        let rows = tombstones::bulk_rows(store, row, seen.tuple.payload());
                        known.push((seen.tid, rows, SpanRows::none(Span::of(row))));
                    }
                }
                _ => {}
            }
        });
        words.into()
    }

    /// Records that a deleted row is dropped from its stripe.
    pub fn mark_dropped(&mut self, row: RowNumber) {
        self.spent.extend(self.single.remove(&row));
        let mut bulk = self.bulk.get_mut(&Span::of(row)).into_iter().flatten();
        if let Some((.., leaving)) = bulk.find(|(_, rows, _)| rows.contains(row)) {
            leaving.insert(row);
        }
    }

    /// Deletes the tombstones that no longer cover any stripe row.
    pub fn remove_spent(self, store: &Store, cid: Cid) -> Result<(), OrochiError> {
        for (at, rows, leaving) in self.bulk.into_values().flatten() {
            let mut remaining = rows.rows().filter(|row| !leaving.contains(*row));
            let is_needed = |row| stripe::find_row(store, row, Snap::latest()).transpose();
            if leaving.words().next().is_some() && remaining.find_map(is_needed).transpose()?.is_none() {
                remove(store, at, cid)?;
            }
        }
        for (step, at) in self.spent.into_iter().enumerate() {
            yield_cpu_at(step);
            remove(store, at, cid)?;
        }
        Ok(())
    }
}
