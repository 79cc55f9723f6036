//! Prefetches the vectors that a scan will read.

use super::{OpenStripe, cold};
use crate::columnar::store::Store;
use crate::pg::error::OrochiError;
use crate::pg::storage::read_ahead as blocks;

/// The first prefetch is small, because the scan may stop early.
const FIRST_WINDOW: usize = 4;
/// Maximum number of vectors per prefetch.
const LAST_WINDOW: usize = 64;
/// Size of the first prefetch of a cold stripe. Each further one is four times as large, up to the budget.
const FIRST_COLD_BYTES: u64 = 256 << 10;

/// The prefetch state for one stripe.
#[derive(Default)]
pub struct ReadAhead {
    /// Vectors before this index have been prefetched.
    until: usize,
    window: usize,
    off: bool,
    /// Where the last prefetch of a cold stripe began, and the size of the next.
    cold_start: usize,
    cold_bytes: u64,
}

impl ReadAhead {
    /// Local prefetching follows the server's settings.
    pub fn new(store: &Store) -> Self {
        Self {
            cold_start: 0,
            cold_bytes: FIRST_COLD_BYTES,
            until: 0,
            window: FIRST_WINDOW,
            off: !blocks::is_wanted(store.relation()),
        }
    }

    /// Call with each `index` of `vectors` in turn. Prefetches the next window when the previous one is exhausted.
    pub fn reach(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        columns: impl FnOnce() -> Vec<usize>,
        vectors: &[u32],
        index: usize,
    ) -> Result<(), OrochiError> {
        if stripe.meta.cold.is_some() {
            return self.reach_cold(store, stripe, columns, vectors, index);
        }
        if self.off || index < self.until {
            return Ok(());
        }
        self.until = index + self.window;
        self.window = (self.window * 2).min(LAST_WINDOW);
        let source = stripe.source(store);
        let mut wanted = Vec::new();
        for column in columns() {
            let directory = stripe.directory(store, column)?;
            for vector in vectors.iter().skip(index).take(self.until - index) {
                if let Some(entry) = directory.entries().get(*vector as usize) {
                    wanted.extend(source.blocks(entry.offset, entry.stored_len as usize));
                }
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        blocks::read_ahead(store.relation(), &wanted);
        Ok(())
    }

    /// Starts the next prefetch once the scan is past the first vector of the previous one, so downloads overlap with decoding.
    fn reach_cold(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        columns: impl FnOnce() -> Vec<usize>,
        vectors: &[u32],
        index: usize,
    ) -> Result<(), OrochiError> {
        let start = self.until.max(index);
        if start >= vectors.len() || (index <= self.cold_start && index < self.until) {
            return Ok(());
        }
        let budget = self.cold_bytes.min(cold::lookahead::budget() / 2);
        let (count, _) = cold::prefetch(store, stripe, &columns(), &vectors[start..], budget)?;
        (self.cold_start, self.until, self.cold_bytes) = (start, start + count, budget * 4);
        Ok(())
    }
}
