//! Counts reads of cold stripes, for EXPLAIN ANALYZE and the metrics.

use crate::columnar::store::Store;
use crate::columnar::stripe::OpenStripe;
use crate::monitor::counters::{self, Counter};
use crate::objects::blob::Downloads;
use crate::pg::pg_sys::Oid;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Tables that can be watched at once. A failed statement leaves its entries behind.
const MAX_WATCHED: usize = 65_536;

/// What one plan node has read. Parallel scans add it up in shared memory.
#[derive(Default)]
#[repr(C)]
pub struct Usage {
    requests: AtomicU64,
    bytes: AtomicU64,
    vectors_downloaded: AtomicU64,
    vectors_read: AtomicU64,
}

impl Usage {
    fn fields(&self) -> [&AtomicU64; 4] {
        [&self.requests, &self.bytes, &self.vectors_downloaded, &self.vectors_read]
    }

    fn add(&self, amounts: [u64; 4]) {
        for (field, amount) in self.fields().into_iter().zip(amounts) {
            field.fetch_add(amount, Relaxed);
        }
    }

    /// Adds the counts of `other`.
    pub fn include(&self, other: &Self) {
        self.add(other.fields().map(|field| field.load(Relaxed)));
    }

    /// Moves the counts of `other` here.
    pub fn absorb(&self, other: &Self) {
        self.add(other.fields().map(|field| field.swap(0, Relaxed)));
    }

    /// Requests, bytes and cache hits; `None` if nothing was cold.
    pub fn totals(&self) -> Option<[u64; 3]> {
        let [requests, bytes, downloaded, read] = self.fields().map(|field| field.load(Relaxed));
        (requests + read > 0).then(|| [requests, bytes, read.saturating_sub(downloaded)])
    }
}

thread_local! {
    static VECTORS_READ: Cell<u64> = const { Cell::new(0) };
    static WATCHED: RefCell<HashMap<Oid, Usage>> = RefCell::default();
}

/// Cold vectors that this process has read.
pub fn vectors_read() -> u64 {
    VECTORS_READ.get()
}

/// Starts counting the reads of a table that no columnar scan claims with [`OpenStripe::charge_to`].
pub fn watch(table: Oid) {
    WATCHED.with_borrow_mut(|watched| {
        if watched.len() >= MAX_WATCHED {
            watched.clear();
        }
        watched.insert(table, Usage::default());
    });
}

/// Ends [`watch`].
pub fn take(table: Oid) -> Option<Usage> {
    WATCHED.with_borrow_mut(|watched| watched.remove(&table))
}

pub(super) fn record(store: &Store, stripe: &OpenStripe, vectors: u64, downloads: Downloads) {
    VECTORS_READ.set(VECTORS_READ.get() + vectors);
    if downloads.requests > 0 {
        counters::add(Counter::S3ReadRequests, downloads.requests);
        counters::add(Counter::S3ReadBytes, downloads.bytes);
    }
    WATCHED.with_borrow(|watched| {
        if let Some(usage) = stripe.usage.get().map(AsRef::as_ref).or_else(|| watched.get(&store.table().oid())) {
            usage.add([downloads.requests, downloads.bytes, downloads.blocks, vectors]);
        }
    });
}
