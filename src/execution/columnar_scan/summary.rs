//! Metadata-only results: the footer of a stripe without deleted rows gives its row count and each column's minimum and
//! maximum.

use crate::columnar::store::Store;
use crate::columnar::stripe::{self, OpenStripe, tombstone_cache};
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{ColumnEntry, Order};

/// The zone of a numeric is accurate to 3e-11 of its value, which identifies a scaled integer below this.
const MAX_EXACT_DECIMAL: f64 = 4e9;
/// The stripes that the planner examines.
const SAMPLE: usize = 8;

/// Totals from the metadata of stripes, which the scan then skips.
pub struct Summary {
    snapshot: Snap,
    /// Rows.
    pub rows: u64,
    /// The requested columns.
    pub columns: Vec<ColumnSummary>,
}

/// A minimum or maximum.
#[derive(Debug, Clone, Copy)]
pub struct Bound {
    pub greatest: bool,
    pub order: Order,
    /// That of all values, for a numeric.
    pub scale: u8,
}

impl Bound {
    /// The value behind a zone's key as a word of a batch, if the key determines it.
    pub(super) fn word(self, key: u64) -> Option<i64> {
        let float = f64::from_bits(if key >> 63 == 1 { key ^ 1 << 63 } else { !key });
        // Both zeros have the same key, and so do all NaNs.
        let is_unique = float != 0.0 && !float.is_nan();
        match self.order {
            Order::Signed => Some((key ^ 1 << 63) as i64),
            Order::Float8 if is_unique => Some(float.to_bits() as i64),
            Order::Float4 if is_unique => Some(((float as f32).to_bits() as i32).into()),
            Order::Decimal => {
                let scaled = float * 10f64.powi(self.scale.into());
                (scaled.abs() < MAX_EXACT_DECIMAL).then_some(scaled.round() as i64)
            }
            _ => None,
        }
    }
}

/// The count of a column, and one of its bounds.
#[derive(Debug, Clone)]
pub struct ColumnSummary {
    pub column: usize,
    pub bound: Option<Bound>,
    /// Rows in which it is not NULL.
    pub values: u64,
    /// The bound of the summarized stripes.
    key: Option<u64>,
    /// A bound that the scan finds in a stripe which it reads.
    read_key: Option<u64>,
}

impl ColumnSummary {
    pub fn new(column: usize, bound: Option<Bound>) -> Self {
        Self { column, bound, values: 0, key: None, read_key: None }
    }

    pub fn word(&self) -> Option<i64> {
        self.bound?.word(self.key?)
    }

    /// A stripe's bound, unless the result does not need it.
    fn key_in(&self, entry: &ColumnEntry) -> Option<u64> {
        let key = if self.bound?.greatest { entry.zone?.max } else { entry.zone?.min };
        Some(key).filter(|key| Some(*key) != self.read_key)
    }

    /// False if a stripe without deleted rows has to be read.
    fn accepts(&mut self, entry: Option<&ColumnEntry>, rows: u32) -> bool {
        let (Some(entry), Some(bound)) = (entry, self.bound) else { return entry.is_some() };
        if entry.column_type.order != bound.order || entry.zone.is_none() && entry.null_count < rows {
            return false;
        }
        let unknown = self.key_in(entry).filter(|key| bound.word(*key).is_none());
        self.read_key = unknown.filter(|_| bound.order.is_exact()).or(self.read_key);
        unknown.is_none()
    }
}

impl Summary {
    /// Of nothing yet, as a snapshot sees it.
    pub fn new(snapshot: Snap, columns: Vec<ColumnSummary>) -> Self {
        Self { snapshot, rows: 0, columns }
    }

    /// Adds a stripe; false if it has to be read.
    pub fn add(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        let (entries, rows) = (stripe.footer().columns(), stripe.footer().row_count());
        if stripe.has_deleted()
            || !tombstone_cache::of_stripe(store, stripe, self.snapshot.for_metadata())?.is_empty()
            || !self.columns.iter_mut().all(|known| known.accepts(entries.get(known.column), rows))
        {
            return Ok(false);
        }
        self.rows += u64::from(rows);
        for known in &mut self.columns {
            let entry = &entries[known.column];
            known.values += u64::from(rows - entry.null_count);
            let keys = known.key.into_iter().chain(known.key_in(entry));
            known.key = if known.bound.is_some_and(|bound| bound.greatest) { keys.max() } else { keys.min() };
        }
        Ok(true)
    }
}

/// Estimates how many rows of a table a summary covers.
pub fn covered_rows(table: Rel, columns: Vec<ColumnSummary>) -> Result<f64, OrochiError> {
    if table.is_heap() {
        return Ok(0.0);
    }
    let Some((store, snapshot)) = Store::open(table).zip(Snap::active()) else { return Ok(0.0) };
    let (all, mut summary) = (stripe::list(&store, snapshot.for_metadata())?, Summary::new(snapshot, columns));
    let sampled = all.iter().step_by(all.len().div_ceil(SAMPLE).max(1));
    let weight = all.len() as f64 / sampled.len().max(1) as f64;
    for described in sampled {
        summary.add(&store, &*stripe::open_described(&store, *described)?)?;
    }
    Ok(summary.rows as f64 * weight)
}
