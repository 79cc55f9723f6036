//! Locates the pieces of a blob.

use super::blob;
use crate::columnar::store::key::{Item, KeyRange};
use crate::columnar::store::{Store, Stored, tid};
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::BlobRef;
use pgrx::itemptr::item_pointer_get_both;
use std::cell::{Cell, RefCell};

/// Streams of more pieces are looked up in the index instead.
const MAX_CACHED_PIECES: u64 = 1 << 16;
/// After so many pieces that were not where they had been the index is asked for all of them again.
const MAX_MISSES: u32 = 32;

/// Where the pieces of a stream lie, as far as that is known: they are written one after the other, each on a page of its own. In a new table these pages
/// follow each other; later some of them are ones that VACUUM has found empty. A hint: whoever goes by it looks whether the piece is there.
#[derive(Debug)]
pub struct Pieces {
    blob: BlobRef,
    /// The block that the first piece has if they follow each other, and their place in it.
    first: Cell<Option<(i64, u16)>>,
    /// The place of each, if they do not.
    places: RefCell<Vec<pg_sys::ItemPointerData>>,
    /// Pieces that were not where they should have been.
    missed: Cell<u32>,
}

impl Pieces {
    /// Those of a stream, of which nothing is known yet.
    pub fn new(blob: BlobRef) -> Self {
        Self { blob, first: Cell::default(), places: RefCell::default(), missed: Cell::default() }
    }

    /// Bytes that the hint takes at most.
    pub fn memory(&self) -> usize {
        blob::pages(self.blob).min(MAX_CACHED_PIECES) as usize * size_of::<pg_sys::ItemPointerData>()
    }

    /// The block where a piece probably is.
    pub fn block(&self, piece: u32) -> Option<u32> {
        self.place(piece).map(|place| tid::block(&place))
    }

    fn place(&self, piece: u32) -> Option<pg_sys::ItemPointerData> {
        let known = self.places.borrow().get(piece as usize).copied();
        known.or_else(|| {
            let (first, offset) = self.first.get()?;
            Some(tid::place(u32::try_from(first + i64::from(piece)).ok()?, offset))
        })
    }

    /// Notes where a piece is.
    pub fn note(&self, piece: u32, place: pg_sys::ItemPointerData) {
        let (block, offset) = item_pointer_get_both(place);
        self.first.set(Some((i64::from(block) - i64::from(piece), offset)));
    }

    /// The piece, if something is known, and that is right.
    pub fn fetch(&self, store: &Store, piece: u32) -> Option<Stored> {
        self.first.get()?;
        self.look(store, piece).or_else(|| {
            let missed = self.missed.replace(self.missed.get().wrapping_add(1));
            if !missed.is_multiple_of(MAX_MISSES) {
                return None;
            }
            self.locate(store);
            self.look(store, piece)
        })
    }

    fn look(&self, store: &Store, piece: u32) -> Option<Stored> {
        let place = self.place(piece).filter(|place| store.has_block(tid::block(place)))?;
        let stored = store.fetch(place, Snap::any())?;
        (stored.item == Item::Blob { blob: self.blob.id, piece }).then_some(stored)
    }

    /// Asks the index for the places of all pieces. While some are there twice, which those are for a while that were packed, it cannot tell.
    fn locate(&self, store: &Store) {
        let count = blob::pages(self.blob);
        let Some(last) = count.checked_sub(1).filter(|_| count <= MAX_CACHED_PIECES) else { return };
        // Who reads the piece without knowing its place meets the same error, if it is one.
        let mut places = store.places(KeyRange::pieces(self.blob.id, 0, last as u32)).unwrap_or_default();
        if places.len() as u64 != count {
            places.clear();
        }
        places.shrink_to_fit();
        self.places.replace(places);
    }
}
