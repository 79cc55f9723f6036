//! Locates the pieces of a blob.

use super::blob;
use super::extent::Extent;
use crate::columnar::store::key::{Item, ranges};
use crate::columnar::store::{Store, Stored};
use crate::pg::access::page::Page;
use crate::pg::access::tid::Tid;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::BlobRef;
use std::cell::{Cell, RefCell};

/// Larger blobs are always looked up in the index.
const MAX_CACHED_PIECES: u64 = 1 << 16;
/// The hints are reloaded from the index after this many misses.
const MAX_MISSES: u32 = 32;

/// Location hints for a blob's pieces, which readers verify. Each piece fills a page. The pages are consecutive in a
/// new table, but not once free space is reused.
#[derive(Debug)]
pub struct Pieces {
    pub blob: BlobRef,
    /// The first piece's block and offset, assuming consecutive pages.
    first: Cell<Option<(i64, u16)>>,
    /// The TID of each piece, otherwise.
    tids: RefCell<Vec<Tid>>,
    /// The number of wrong hints.
    missed: Cell<u32>,
    /// The TIDs are all there is, so the index is not searched.
    pub is_final: bool,
    /// The contents of the only missing piece, rebuilt from the parity.
    pub rebuilt: Option<Vec<u8>>,
    /// Set for a blob in an index, which has no pieces to look for.
    pub extent: Option<Extent>,
}

impl Pieces {
    /// Starts without hints.
    pub fn new(blob: BlobRef) -> Self {
        Self {
            blob,
            first: Cell::default(),
            tids: RefCell::default(),
            missed: Cell::default(),
            is_final: false,
            rebuilt: None,
            extent: None,
        }
    }

    pub fn in_extent(blob: BlobRef, extent: Extent) -> Self {
        Self { extent: Some(extent), ..Self::new(blob) }
    }

    /// The pieces that a scan of all pages has found. A missing one has an invalid TID.
    pub fn surveyed(blob: BlobRef, tids: Vec<Tid>) -> Self {
        Self { tids: tids.into(), is_final: true, ..Self::new(blob) }
    }

    /// Bytes that the hint takes at most.
    pub fn memory(&self) -> usize {
        blob::pages(self.blob).min(MAX_CACHED_PIECES) as usize * size_of::<Tid>()
    }

    /// The block where a piece probably is.
    pub fn block(&self, piece: u32) -> Option<u32> {
        self.tid(piece).map(|tid| tid.block())
    }

    fn tid(&self, piece: u32) -> Option<Tid> {
        let known = self.tids.borrow().get(piece as usize).copied();
        known.or_else(|| {
            let (first, offset) = self.first.get()?;
            Some(Tid::new(u32::try_from(first + i64::from(piece)).ok()?, offset))
        })
    }

    /// Records where a piece is.
    pub fn note(&self, piece: u32, tid: Tid) {
        let (block, offset) = tid.parts();
        self.first.set(Some((i64::from(block) - i64::from(piece), offset)));
    }

    /// The piece, if there is a correct hint.
    pub fn fetch(&self, store: &Store, piece: u32) -> Option<Stored> {
        if self.is_final {
            return self.fetch_cached(store, piece);
        }
        self.first.get()?;
        self.fetch_cached(store, piece).or_else(|| {
            let missed = self.missed.replace(self.missed.get().wrapping_add(1));
            if !missed.is_multiple_of(MAX_MISSES) {
                return None;
            }
            self.locate(store);
            self.fetch_cached(store, piece)
        })
    }

    fn fetch_cached(&self, store: &Store, piece: u32) -> Option<Stored> {
        let tid = self.tid(piece).filter(|tid| store.has_block(tid.block()))?;
        let stored = store.fetch_on(Page::read_by_hint(store.relation(), tid.block()), tid, Snap::any())?;
        (stored.item == Item::Blob { blob: self.blob.id, piece }).then_some(stored)
    }

    /// Loads all TIDs from the index. That is ambiguous, and clears them, while packed pieces exist twice.
    fn locate(&self, store: &Store) {
        let count = blob::pages(self.blob);
        let Some(last) = count.checked_sub(1).filter(|_| count <= MAX_CACHED_PIECES) else { return };
        // The fallback to an index scan reports any error.
        let mut tids = store.tids(ranges::pieces(self.blob.id, 0, last as u32)).unwrap_or_default();
        if tids.len() as u64 != count {
            tids.clear();
        }
        tids.shrink_to_fit();
        self.tids.replace(tids);
    }
}
