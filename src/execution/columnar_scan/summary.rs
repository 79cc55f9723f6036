//! Metadata-only results: the footer of a stripe without deleted rows gives its row count and each column's minimum and
//! maximum.

use crate::columnar::store::Store;
use crate::columnar::stripe::{OpenStripe, tombstone_cache};
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{Order, Zone};

/// Totals from the metadata of stripes, which the scan then skips.
pub struct Summary {
    snapshot: Snap,
    /// Rows.
    pub rows: u64,
    /// The requested columns.
    pub columns: Vec<ColumnSummary>,
}

/// The count and bounds of an integer, date or time column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ColumnSummary {
    /// Its number.
    pub column: usize,
    /// Rows in which it is not NULL.
    pub values: u64,
    /// Keys of the least and the greatest value.
    zone: Option<Zone>,
}

impl ColumnSummary {
    /// Nothing yet of a column.
    pub fn new(column: usize) -> Self {
        Self { column, values: 0, zone: None }
    }

    /// The least and the greatest value.
    pub fn bounds(&self) -> Option<[i64; 2]> {
        self.zone.map(|zone| [zone.min, zone.max].map(|key| (key ^ 1 << 63) as i64))
    }
}

impl Summary {
    /// Of nothing yet, as a snapshot sees it.
    pub fn new(snapshot: Snap, columns: Vec<ColumnSummary>) -> Self {
        Self { snapshot, rows: 0, columns }
    }

    /// Adds a stripe; false if it has to be read.
    pub fn add(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        let footer = stripe.footer();
        let fits = |known: &ColumnSummary| {
            footer.columns().get(known.column).is_some_and(|column| column.column_type.order == Order::Signed)
        };
        if stripe.has_deleted() || !self.columns.iter().all(fits) {
            return Ok(false);
        }
        if !tombstone_cache::of_stripe(store, &stripe.meta, self.snapshot.for_metadata()).is_empty() {
            return Ok(false);
        }
        self.rows += u64::from(footer.row_count());
        for known in &mut self.columns {
            let Some(column) = footer.columns().get(known.column) else { continue };
            known.values += u64::from(footer.row_count() - column.null_count);
            known.zone = match (known.zone, column.zone) {
                (Some(a), Some(b)) => Some(Zone { min: a.min.min(b.min), max: a.max.max(b.max) }),
                (known, new) => known.or(new),
            };
        }
        Ok(true)
    }
}
