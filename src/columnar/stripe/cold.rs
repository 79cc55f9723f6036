//! Reading the vectors of cold stripes, each of which is a block of a [blob](crate::objects::blob).
//!
//! A lookup downloads only the vectors that it needs. The more often a statement misses in one column, the more neighbors it reads
//! along with each. Scans know what they need and [`prefetch`] it.

pub mod failures;
pub mod lookahead;
pub mod usage;

use super::OpenStripe;
use super::blob::ReadError;
use crate::columnar::settings;
use crate::columnar::store::Store;
use crate::objects::blob::{BlobId, Block, Downloads};
use crate::objects::cache::{ENTRY_OVERHEAD, ranges::RangeCache};
use crate::objects::client;
use crate::objects::fault::Fault;
use crate::pg::error::OrochiError;
use crate::pg::server;
use crate::pg::session_state::Scoped;
use orochi_encoding::{AlignedBuf, ColdRef, VectorEntry};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;

/// Size of a session's buffer, which saves round trips to the worker.
const BUFFER_BYTES: u64 = 16 << 20;
/// Limits of the window around a vector.
const MAX_WINDOW_BYTES: u64 = 512 << 10;
const MAX_WINDOW_VECTORS: u64 = 256;
/// Columns of stripes whose misses are counted.
const MAX_TRACKED_COLUMNS: usize = 16_384;
/// Blocks in one prefetch, which bounds the size of its message.
const MAX_PREFETCH_BLOCKS: usize = 32_768;

struct Session {
    buffer: RangeCache<Vec<u8>>,
    statement: i64,
    /// The statement's buffer misses in each column.
    misses: HashMap<(BlobId, usize), u32>,
}

thread_local! {
    static SESSION: RefCell<Session> =
        RefCell::new(Session { buffer: RangeCache::new(BUFFER_BYTES), statement: 0, misses: HashMap::new() });
    static SAMPLING: Cell<bool> = const { Cell::new(false) };
}

impl Session {
    fn misses(&mut self, blob: BlobId, column: usize) -> &mut u32 {
        let statement = server::statement_start();
        if std::mem::replace(&mut self.statement, statement) != statement || self.misses.len() >= MAX_TRACKED_COLUMNS {
            self.misses.clear();
        }
        self.misses.entry((blob, column)).or_default()
    }

    /// The adjacent blocks to read for a vector; none if it is buffered. Windows are aligned, so they suit any order of access.
    fn window(
        &mut self,
        stripe: &OpenStripe,
        blob: BlobId,
        column: usize,
        entries: &[VectorEntry],
        vector: usize,
    ) -> Vec<Block> {
        let Some(entry) = entries.get(vector).filter(|entry| self.buffer.get(blob, block(entry).range()).is_none())
        else {
            return Vec::new();
        };
        // The buffer has to hold a window of every column.
        let bytes = MAX_WINDOW_BYTES.min(BUFFER_BYTES / 2 / stripe.footer().stored_columns().len().max(1) as u64);
        let limit = (bytes / u64::from(entry.stored_len.max(1))).clamp(1, MAX_WINDOW_VECTORS);
        let doublings = if SAMPLING.get() { 0 } else { self.misses(blob, column).saturating_sub(1) };
        let size = 1usize << doublings.min(limit.ilog2());
        let first = vector / size * size;
        let mut is_missing = |entry: &&VectorEntry| self.buffer.get(blob, block(entry).range()).is_none();
        let before = entries[first..vector].iter().rev().take_while(&mut is_missing).count();
        entries[vector - before..entries.len().min(first + size)].iter().take_while(is_missing).map(block).collect()
    }
}

/// Frees the session's buffer.
pub(super) fn release() {
    SESSION.with_borrow_mut(|session| session.buffer = RangeCache::new(BUFFER_BYTES));
}

/// Runs `body` for ANALYZE, which also reads frozen stripes and needs no neighboring vectors.
pub fn sampling<R>(body: impl FnOnce() -> R) -> R {
    let _scope = Scoped::set(&SAMPLING, true);
    body()
}

pub fn blob_id(cold: &ColdRef) -> BlobId {
    BlobId { group: cold.group, number: cold.number }
}

/// The key of one of a stripe's objects.
pub fn key(cold: &ColdRef, part: u64) -> String {
    blob_id(cold).key(part)
}

pub fn block(entry: &VectorEntry) -> Block {
    Block { offset: entry.offset, len: entry.stored_len, checksum: entry.checksum }
}

/// The blob of a cold stripe that this session may read.
fn readable(stripe: &OpenStripe) -> Option<BlobId> {
    stripe.meta.cold.filter(|cold| !cold.frozen || settings::read_frozen() || SAMPLING.get()).as_ref().map(blob_id)
}

/// Reads the stored bytes of a cold vector. `entries` is the directory of its column.
pub fn read(
    store: &Store,
    stripe: &OpenStripe,
    column: usize,
    entries: &[VectorEntry],
    vector: usize,
    into: &mut AlignedBuf,
) -> Result<(), ReadError> {
    let (blob, wanted) = (readable(stripe).ok_or(ReadError::Frozen)?, block(&entries[vector]));
    let into = into.prepare(wanted.len as usize)?;
    if into.is_empty() {
        return Ok(());
    }
    let mut copy = |start: u64, bytes: &[u8]| wanted.slice(start, bytes).map(|found| into.copy_from_slice(found));
    let window = SESSION.with_borrow_mut(|session| {
        let buffered = session.buffer.get(blob, wanted.range()).and_then(|(range, bytes)| copy(range.start, bytes));
        buffered.is_none().then(|| session.window(stripe, blob, column, entries, vector))
    });
    let Some(window) = window else {
        usage::record(store, stripe, 1, Downloads::default());
        return Ok(());
    };
    let (start, bytes, downloads) = client::read(blob, wanted, window)
        .inspect_err(|fault| failures::record(store.table().oid(), blob, failures::Access::Block(wanted), fault))
        .map_err(ReadError::Cold)?;
    usage::record(store, stripe, 1, downloads);
    copy(start, &bytes).ok_or(ReadError::Cold(Fault::NoWorker))?;
    SESSION.with_borrow_mut(|session| {
        *session.misses(blob, column) += 1;
        let len = bytes.len() as u64;
        session.buffer.insert(blob, start..start + len, bytes, len + ENTRY_OVERHEAD);
    });
    Ok(())
}

/// Prefetches some columns of the first `vectors` until `budget` bytes are reached. Returns the number of vectors and their bytes.
pub fn prefetch(
    store: &Store,
    stripe: &OpenStripe,
    columns: &[usize],
    vectors: &[u32],
    budget: u64,
) -> Result<(usize, u64), OrochiError> {
    let Some(blob) = readable(stripe).filter(|_| budget > 0) else { return Ok((vectors.len(), 0)) };
    let directories = columns.iter().map(|column| stripe.directory(store, *column)).collect::<Result<Vec<_>, _>>()?;
    let (mut blocks, mut count, mut bytes) = (Vec::new(), 0, 0);
    while let Some(vector) = vectors.get(count).filter(|_| bytes < budget && blocks.len() < MAX_PREFETCH_BLOCKS) {
        for entry in directories.iter().filter_map(|directory| directory.entries().get(*vector as usize)) {
            bytes += u64::from(entry.stored_len);
            blocks.push(block(entry));
        }
        count += 1;
    }
    SESSION.with_borrow_mut(|session| blocks.retain(|block| session.buffer.get(blob, block.range()).is_none()));
    submit(store, stripe, blob, blocks);
    Ok((count, bytes))
}

/// Prefetches what [`read`] is about to request for several columns of one vector, so that the requests run concurrently.
pub fn prefetch_columns(store: &Store, stripe: &OpenStripe, columns: &[usize], vector: usize) {
    let Some(blob) = readable(stripe).filter(|_| columns.len() > 1) else { return };
    let mut blocks = Vec::new();
    for column in columns {
        // The reader reports a damaged directory.
        let Ok(directory) = stripe.directory(store, *column) else { continue };
        blocks.extend(
            SESSION.with_borrow_mut(|session| session.window(stripe, blob, *column, directory.entries(), vector)),
        );
    }
    blocks.truncate(MAX_PREFETCH_BLOCKS);
    submit(store, stripe, blob, blocks);
}

fn submit(store: &Store, stripe: &OpenStripe, blob: BlobId, mut blocks: Vec<Block>) {
    // What does not fit into the cache would be evicted before it is read.
    let bytes: u64 = blocks.iter().map(|block| u64::from(block.len)).sum();
    if bytes == 0 || bytes > 2 * lookahead::budget() {
        return;
    }
    blocks.sort_unstable_by_key(|block| block.offset);
    // The reader gets the same error.
    if let Ok(downloads) = client::prefetch(blob, blocks) {
        usage::record(store, stripe, 0, downloads);
    }
}
