//! An inventory of a storage relation, from a scan of its pages. It needs neither the metapage nor the storage index, and skips
//! unreadable pages. It takes about 20 bytes per page, and 16 per tombstone.

use crate::columnar::store::key::{Item, RowNumber};
use crate::columnar::store::tombstones::{self, Word};
use crate::columnar::store::{Store, Stored};
use crate::columnar::stripe::pieces::Pieces;
use crate::columnar::stripe::{self, blob, parity};
use crate::pg::access::page::Page;
use crate::pg::access::tid::Tid;
use crate::pg::error::{Failure, OrochiError};
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::transaction::{state, subtransaction};
use crate::pg::{check_for_interrupts, server};
use orochi_encoding::{BlobRef, StripeMeta};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the message of an error that damaged storage causes, whether PostgreSQL or Orochi raises it.
pub fn tolerating_damage<R>(body: impl FnOnce() -> R) -> Result<R, String> {
    catch_damage(body).map_err(|failure| failure.message)
}

/// The same with the whole error.
pub fn catch_damage<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    use pgrx::PgSqlErrorCode::{
        ERRCODE_DATA_CORRUPTED, ERRCODE_INDEX_CORRUPTED, ERRCODE_INTERNAL_ERROR, ERRCODE_IO_ERROR,
        ERRCODE_UNDEFINED_FILE,
    };
    // Before 0.5.0, columnar_check was declared to allow parallel mode, which forbids subtransactions.
    if state::in_parallel_mode() {
        return Ok(body());
    }
    let damage = [
        ERRCODE_DATA_CORRUPTED,
        ERRCODE_INDEX_CORRUPTED,
        ERRCODE_IO_ERROR,
        ERRCODE_UNDEFINED_FILE,
        ERRCODE_INTERNAL_ERROR,
    ];
    subtransaction::catch_any(&damage, body)
}

/// A snapshot that also sees all of this transaction's writes: a blob and its descriptor can come from different commands.
pub fn snapshot() -> LatestMvcc {
    if !state::in_parallel_mode() {
        server::next_command();
    }
    LatestMvcc::take()
}

/// The visible tuples of a page.
pub fn tuples(store: &Store, block: u32, snapshot: Snap) -> impl Iterator<Item = Stored> {
    check_for_interrupts();
    let items = Page::read(store.relation(), block).items();
    (1..=items).filter_map(move |offset| store.fetch(Tid::new(block, offset), snapshot)).filter(Stored::visible)
}

/// The remains of a blob.
#[derive(Default)]
pub struct FoundBlob {
    pub pieces: BTreeMap<u32, Tid>,
    parity: Option<Tid>,
    /// Without a parity piece, where the last piece that was found ends.
    len: u64,
}

/// What one MVCC snapshot sees. That snapshot keeps the TIDs valid.
#[derive(Default)]
pub struct Survey {
    /// In the order of their rows.
    pub stripes: Vec<StripeMeta>,
    pub blobs: BTreeMap<u32, FoundBlob>,
    pub tombstones: Vec<Word>,
    /// The pages with row store rows.
    pub row_pages: BTreeSet<u32>,
    pub last_row: Option<RowNumber>,
    /// The number of tuples for which [`is_counted`] holds.
    pub counted: u64,
    pub unreadable_pages: BTreeSet<u32>,
    pub problems: Vec<String>,
    pages: u32,
}

/// Blob pieces are compared with the index one by one. A lock tuple is frozen, so it can appear during a snapshot's life.
pub fn is_counted(item: Item) -> bool {
    !matches!(item, Item::Blob { .. } | Item::LockTuple(_))
}

impl Survey {
    pub fn take(store: &Store, snapshot: Snap) -> Self {
        let (mut survey, mut block) = (Self { pages: store.relation().physical_blocks(), ..Self::default() }, 0);
        while let Err(problem) = tolerating_damage(|| survey.read_from(store, &mut block, snapshot)) {
            survey.problems.push(format!("block {block} of the storage relation is unreadable: {problem}"));
            survey.unreadable_pages.insert(block);
            survey.row_pages.remove(&block);
            block += 1;
        }
        survey.stripes.sort_by_key(|meta| (meta.first_row, meta.stripe_id));
        survey
    }

    /// After an error, `block` is the one that has failed.
    fn read_from(&mut self, store: &Store, block: &mut u32, snapshot: Snap) {
        while *block < self.pages {
            let mut counted = 0;
            for stored in tuples(store, *block, snapshot) {
                counted += u64::from(is_counted(stored.item));
                self.add(store, &stored);
            }
            self.counted += counted;
            *block += 1;
        }
    }

    fn add(&mut self, store: &Store, stored: &Stored) {
        let (tid, payload) = (stored.pinned.tid(), stored.pinned.payload());
        match stored.item {
            Item::Row { row, .. } => {
                self.row_pages.insert(tid.block());
                self.last_row = self.last_row.max(Some(row));
            }
            Item::LockTuple(_) => {}
            Item::Tombstone(row) => self.tombstones.push((row.0 / 64, 1 << (row.0 % 64))),
            Item::BulkTombstone(row) => self.tombstones.extend(tombstones::bulk_rows(store, row, payload).words()),
            Item::Stripe { .. } => match stripe::parse_meta(store, stored) {
                Ok(meta) if meta.open => {}
                Ok(meta) => {
                    self.last_row = self.last_row.max(Some(RowNumber(meta.last_row)));
                    self.stripes.push(meta);
                }
                Err(error @ OrochiError::Corrupted { .. }) => self.problems.push(error.to_string()),
                Err(error) => error.raise(),
            },
            Item::Blob { blob, piece } => {
                let found = self.blobs.entry(blob).or_default();
                if let Some(len) = parity::blob_len(piece) {
                    (found.parity, found.len) = (Some(tid), len);
                    return;
                }
                found.pieces.insert(piece, tid);
                found.len = found.len.max(u64::from(piece) * blob::PIECE as u64 + payload.len() as u64);
            }
        }
    }

    /// The readable pieces of a blob.
    pub fn pieces(&self, blob: BlobRef) -> Pieces {
        let tid = |piece| {
            self.blobs.get(&blob.id).and_then(|found| found.pieces.get(&piece).copied()).unwrap_or(Tid::INVALID)
        };
        // The length of an orphan comes from a key, which may be damaged.
        let count = blob::pages(blob).min(self.pages.into()) as u32;
        Pieces::surveyed(blob, (0..count).map(tid).collect())
    }

    /// The same, with a single missing piece rebuilt from the parity. The stripe's checksums verify the result.
    pub fn repaired_pieces(&self, store: &Store, blob: BlobRef) -> Pieces {
        let mut pieces = self.pieces(blob);
        pieces.rebuilt =
            self.blobs.get(&blob.id).filter(|found| found.pieces.len() as u64 + 1 == blob::pages(blob)).and_then(
                |found| {
                    let mut missing = vec![0; blob::PIECE];
                    for tid in found.pieces.values().copied().chain([found.parity?]) {
                        check_for_interrupts();
                        parity::add(&mut missing, store.fetch(tid, Snap::any())?.pinned.payload());
                    }
                    Some(missing)
                },
            );
        pieces
    }

    /// The blobs that no descriptor refers to. A transaction writes and deletes both together, but 0.4.0 leaves parity pieces behind.
    pub fn orphans(&self) -> Vec<BlobRef> {
        let used: BTreeSet<_> = self
            .stripes
            .iter()
            .flat_map(|meta| meta.deleted.into_iter().chain([meta.blob]))
            .map(|blob| blob.id)
            .collect();
        self.blobs
            .iter()
            .filter(|(id, found)| !used.contains(id) && !found.pieces.is_empty())
            .map(|(id, found)| BlobRef { id: *id, len: found.len })
            .collect()
    }
}
