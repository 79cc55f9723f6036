//! The rows that ANALYZE samples from in a table with cold stripes.
//!
//! A uniform sample touches every vector, and so would download the whole table. ANALYZE is offered every n-th cold vector instead,
//! and the same fraction of the local rows.

use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::columnar::stripe::{self, OpenStripe};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{MAX_VECTOR_ROWS, checksum};
use std::collections::BTreeMap;

/// PostgreSQL's sample size for each unit of the statistics target.
const ROWS_PER_TARGET: u64 = 300;
/// Of a large table, or of a partition for its parent, ANALYZE visits few blocks. These still have to yield enough rows.
const MAX_STEP: u64 = 64;

pub struct ColdSample {
    step: u64,
    /// For each cold stripe, the number of cold vectors before it.
    offsets: BTreeMap<u32, u64>,
}

impl ColdSample {
    pub fn new(store: &Store, snapshot: Snap) -> Result<Self, OrochiError> {
        let (mut offsets, mut vectors, mut rows) = (BTreeMap::new(), 0, 0);
        for cold in stripe::list(store, snapshot)?.iter().filter(|described| described.meta.cold.is_some()) {
            offsets.insert(cold.meta.blob.id, vectors);
            vectors += u64::from(cold.meta.row_count).div_ceil(MAX_VECTOR_ROWS as u64);
            rows += u64::from(cold.meta.row_count.saturating_sub(cold.meta.deleted_count));
        }
        // SAFETY: reads a setting of this process.
        let target = u64::from(unsafe { pg_sys::default_statistics_target }.unsigned_abs());
        let wanted = (target * ROWS_PER_TARGET).max(MAX_VECTOR_ROWS as u64);
        Ok(Self { step: (rows / wanted).clamp(1, MAX_STEP), offsets })
    }

    pub fn is_everything(&self) -> bool {
        self.step == 1
    }

    /// `location` is the row's stripe and vector, unless it is in the row store.
    pub fn includes(&self, row: RowNumber, location: Option<(&OpenStripe, u32)>) -> bool {
        let cold =
            location.and_then(|(stripe, vector)| Some(self.offsets.get(&stripe.meta.blob.id)? + u64::from(vector)));
        cold.unwrap_or_else(|| checksum(&row.0.to_le_bytes())) % self.step == self.step / 2
    }
}
