//! Reads single values of a local stripe for lookups, without decoding their vectors.
//!
//! A stored vector is copied and verified as a whole, unless its values have their own checksums. A compressed one is
//! decompressed into the shared cache.

use super::blob::{PIECE, ReadError};
use super::{CachePolicy, MAX_RAW, OpenStripe, shared_cache};
use crate::columnar::store::Store;
use crate::monitor::counters::{self, Counter};
use crate::pg::access::relation::FileId;
use crate::pg::access::tuple::OVERHEAD;
use crate::pg::error::OrochiError;
use crate::pg::storage::buffer_hints;
use orochi_encoding::{
    AlignedBuf, Encoding, Method, Physical, Position, Selection, ValueDecoder, Vector, VectorEntry, json, read_payload,
    read_wide_value,
};
use std::cell::RefCell;
use std::rc::Rc;

/// A larger vector is decoded into the session's cache instead.
const MAX_PAYLOAD_BYTES: u32 = 1 << 20;
/// The session keeps the last payload of this many columns, because an UPDATE or a range reads it again.
const KEPT_PAYLOADS: usize = 64;
/// The limit of their total size, and of the other buffers.
const KEPT_BYTES: usize = 2 << 20;
/// The hardware prefetches the rest of a vector.
const PREFETCHED_BYTES: usize = 128;

/// A verified and decompressed vector.
#[derive(Default)]
struct Payload {
    /// Its file, blob, column and number. An offset would not do, because a vector of NULLs shares it with the next.
    source: Option<(FileId, u32, usize, u32)>,
    bytes: AlignedBuf,
}

#[derive(Default)]
struct Buffers {
    payloads: Vec<Payload>,
    payload_bytes: usize,
    scratch: AlignedBuf,
    decoder: ValueDecoder,
}

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::default();
}

/// Frees the session's buffers.
pub(super) fn release() {
    BUFFERS.take();
}

impl OpenStripe {
    /// Starts loading what [`Self::with_value`] reads first into the CPU cache, so that the misses of several columns overlap.
    #[inline]
    pub fn prefetch_value(&self, store: &Store, column: usize, at: Position) {
        let Some(directory) = self.footer.directory(column) else { return };
        let Ok(entry) = directory.entry(at.vector as usize) else { return };
        let Some(block) = self.footer.pieces.block((entry.offset / PIECE as u64) as u32) else { return };
        let start = OVERHEAD + (entry.offset % PIECE as u64) as usize;
        buffer_hints::prefetch(store.relation(), block, 0..OVERHEAD);
        buffer_hints::prefetch(store.relation(), block, start..start + PREFETCHED_BYTES);
    }

    /// Passes `take` the value of a column with its header, or `None` for NULL. It need not be aligned.
    pub fn with_value<T>(
        &self,
        store: &Store,
        column: usize,
        at: Position,
        mut take: impl FnMut(Option<&[u8]>) -> T,
    ) -> Result<T, OrochiError> {
        if self.footer().is_shredded(column) {
            return Ok(take(self.document(store, column, at)?.get(0)));
        }
        let fail = |error| self.column_error(store, column, error);
        let entry = *self.lookup_directory(store, column)?.entry(at.vector as usize).map_err(|it| fail(it.into()))?;
        if entry.raw_len > MAX_PAYLOAD_BYTES && entry.encoding != Encoding::Wide {
            let vector = self.vector(store, column, at.vector as usize, CachePolicy::InSession, None)?;
            return Ok(take(vector.get(at.index.into())));
        }
        BUFFERS.with_borrow_mut(|buffers| {
            let result = buffers.read(store, self, column, &entry, at, &mut take);
            if buffers.payload_bytes + buffers.scratch.capacity() > KEPT_BYTES {
                *buffers = Buffers::default();
            }
            result.map_err(fail)
        })
    }

    /// Assembles one shredded document, as a vector of one row.
    #[inline(never)]
    fn document(&self, store: &Store, column: usize, at: Position) -> Result<Vector, OrochiError> {
        let fail = |error| self.column_error(store, column, ReadError::Encoding(error));
        let read = |number: usize| {
            let mut to_vector = |value: Option<&[u8]>| Vector::of_value(Physical::Varlena { align: 4 }, value);
            let take: &mut dyn FnMut(Option<&[u8]>) -> _ = &mut to_vector;
            self.with_value(store, number, at, take)?.map_err(fail)
        };
        let residual = read(self.footer().residual(column))?;
        let mut subcolumns = Vec::new();
        if !residual.is_all_null() {
            for (number, subcolumn) in self.footer().subcolumns(column) {
                subcolumns.push(Some((subcolumn.kind, Rc::new(read(number)?))));
            }
        }
        let root = json::KeyPath::default();
        json::assemble(&residual, &subcolumns, &root, &Selection::first(1), Vector::default()).map_err(fail)
    }
}

impl Buffers {
    fn read<T>(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        column: usize,
        entry: &VectorEntry,
        at: Position,
        take: &mut impl FnMut(Option<&[u8]>) -> T,
    ) -> Result<T, ReadError> {
        let physical = stripe.footer().column(column)?.column_type.physical;
        let row = usize::from(at.index);
        if let (Encoding::Wide, Physical::Varlena { align }) = (entry.encoding, physical) {
            return read_wide_value(&mut stripe.source(store), align, entry, row, &mut self.scratch).map(take);
        }

        let slot = column % KEPT_PAYLOADS;
        if self.payloads.len() <= slot {
            self.payloads.resize_with(slot + 1, Payload::default);
        }
        let payload = &mut self.payloads[slot];
        let source = Some((stripe.file, stripe.meta.blob.id, column, at.vector));
        if payload.source != source {
            let is_shared = entry.compression != Method::None && shared_cache::is_enabled();
            if is_shared {
                let decode = |bytes: &[u8]| self.decoder.value(physical, entry, bytes, row).map(&mut *take);
                if let Some(result) = shared_cache::with_payload(stripe, column, at.vector, decode) {
                    counters::add(Counter::SharedCacheHits, 1);
                    return Ok(result?);
                }
                counters::add(Counter::SharedCacheMisses, 1);
            }
            payload.source = None;
            let capacity = payload.bytes.capacity();
            read_payload(&mut stripe.source(store), entry, MAX_RAW, &mut self.scratch, &mut payload.bytes)?;
            self.payload_bytes += payload.bytes.capacity().saturating_sub(capacity);
            payload.source = source;
            if is_shared {
                shared_cache::put_payload(stripe, column, at.vector, payload.bytes.as_slice());
            }
        }
        Ok(take(self.decoder.value(physical, entry, payload.bytes.as_slice(), row)?))
    }
}
