//! Blobs: byte streams stored as page-sized pieces in the storage relation.

use super::pieces::Pieces;
use super::{extent, parity};
use crate::columnar::store::key::{Item, ranges};
use crate::columnar::store::{Store, metapage};
use crate::objects::fault::{Fault, FaultExt};
use crate::pg::access::heap;
use crate::pg::access::tuple::{MAX_PAYLOAD, OVERHEAD};
use crate::pg::error::OrochiError;
use crate::pg::server::process::yield_cpu;
use crate::pg::storage::buffer_hints;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{AlignedBuf, BlobRef, ByteSource, ColdRef, EncodingError};

/// Bytes of one piece.
pub const PIECE: usize = MAX_PAYLOAD;

/// The number of pieces in a blob.
pub fn pages(blob: BlobRef) -> u64 {
    blob.len.div_ceil(PIECE as u64)
}

/// The same with its parity piece.
pub fn stored_pages(blob: BlobRef) -> u64 {
    pages(blob) + u64::from(parity::number(blob.len).is_some())
}

/// Writes the concatenated parts as a blob.
pub fn write(store: &Store, parts: &[Vec<u8>], cid: Cid) -> BlobRef {
    let mut writer = BlobWriter::begin(store, cid);
    parts.iter().for_each(|part| writer.append(store, part));
    writer.finish(store)
}

/// A blob that is being written. It buffers less than one piece.
pub struct BlobWriter {
    id: u32,
    cid: Cid,
    piece: u32,
    len: u64,
    pending: Vec<u8>,
    parity: Vec<u8>,
}

impl BlobWriter {
    pub fn begin(store: &Store, cid: Cid) -> Self {
        let id = metapage::reserve_blob(store.table());
        Self { id, cid, piece: 0, len: 0, pending: Vec::with_capacity(PIECE), parity: vec![0; PIECE] }
    }

    pub fn append(&mut self, store: &Store, bytes: &[u8]) {
        self.len += bytes.len() as u64;
        let mut rest = bytes;
        while !rest.is_empty() {
            let take = rest.len().min(PIECE - self.pending.len());
            self.pending.extend_from_slice(&rest[..take]);
            rest = &rest[take..];
            if self.pending.len() == PIECE {
                self.write_piece(store);
            }
        }
    }

    /// Writes the last piece, and the parity.
    pub fn finish(mut self, store: &Store) -> BlobRef {
        if !self.pending.is_empty() {
            self.write_piece(store);
        }
        if let Some(piece) = parity::number(self.len) {
            store.insert(Item::Blob { blob: self.id, piece }.key(), &self.parity, self.cid);
        }
        BlobRef { id: self.id, len: self.len }
    }

    fn write_piece(&mut self, store: &Store) {
        yield_cpu();
        store.insert(Item::Blob { blob: self.id, piece: self.piece }.key(), &self.pending, self.cid);
        parity::add(&mut self.parity, &self.pending);
        self.pending.clear();
        self.piece += 1;
    }
}

/// Deletes a byte stream.
pub fn delete(store: &Store, blob: BlobRef, cid: Cid) {
    if blob.len == 0 {
        return;
    }
    let last = parity::number(blob.len).unwrap_or(((blob.len - 1) / PIECE as u64) as u32);
    // A piece that was packed has left a dead tuple behind.
    let mut items = store.scan(ranges::pieces(blob.id, 0, last), Snap::latest());
    while let Some(stored) = items.next_visible() {
        yield_cpu();
        heap::delete(store.relation(), stored.pinned.tid(), cid, None, true, false);
    }
}

/// An error while reading a blob.
#[derive(Debug)]
pub enum ReadError {
    /// The data is corrupted.
    Encoding(EncodingError),
    /// A piece does not exist.
    Missing { piece: u32 },
    /// The object store request failed.
    Cold(Fault),
    /// The stripe is frozen, and `orochi.read_frozen` is off.
    Frozen,
}

impl From<EncodingError> for ReadError {
    fn from(error: EncodingError) -> Self {
        Self::Encoding(error)
    }
}

impl ReadError {
    /// The user-facing error, which names the table and the location in it.
    pub fn at(self, table: &str, location: &str) -> OrochiError {
        match self {
            Self::Encoding(EncodingError::OutOfMemory { bytes }) => OrochiError::OutOfMemory {
                detail: format!("Failed to allocate {bytes} bytes for {location} of columnar table \"{table}\"."),
            },
            Self::Encoding(EncodingError::UnsupportedVersion { version, known, .. }) => {
                OrochiError::UnknownFormat { relation: table.to_owned(), found: version, known }
            }
            Self::Encoding(error) => {
                OrochiError::Corrupted { relation: table.to_owned(), what: format!("{location}: {error}") }
            }
            Self::Missing { piece } => OrochiError::Corrupted {
                relation: table.to_owned(),
                what: format!("{location}: blob piece {piece} is missing"),
            },
            Self::Cold(fault) => fault.at(format!("could not read {location} of cold table \"{table}\"")),
            Self::Frozen => OrochiError::Frozen { relation: table.to_owned() },
        }
    }
}

/// Reads ranges of a blob.
pub struct BlobSource<'a> {
    pub store: &'a Store<'a>,
    pub blob: BlobRef,
    pub pieces: &'a Pieces,
    /// The prefix of the stripe that is in the object store.
    pub cold: Option<ColdRef>,
}

impl BlobSource<'_> {
    /// The probable blocks of a range, if there are hints for its pieces.
    pub fn blocks(&self, offset: u64, len: usize) -> impl Iterator<Item = u32> {
        let piece = |offset: u64| (offset / PIECE as u64) as u32;
        let end = if len == 0 { piece(offset) } else { piece(offset.saturating_add(len as u64 - 1)).saturating_add(1) };
        let in_extent = self.pieces.extent.into_iter().flat_map(move |extent| extent.blocks(offset, len));
        in_extent.chain((piece(offset)..end).filter_map(|piece| self.pieces.block(piece)))
    }

    /// Starts loading a range into the CPU cache, as far as its buffers are known. The positions within pages are approximate.
    pub fn prefetch(&self, offset: u64, len: usize) {
        let (piece_bytes, head) =
            if self.pieces.extent.is_some() { (extent::PAYLOAD_BYTES, extent::TAG_BYTES) } else { (PIECE, OVERHEAD) };
        let mut start = (offset % piece_bytes as u64) as usize;
        let mut rest = len;
        for block in self.blocks(offset, len) {
            let count = rest.min(piece_bytes - start);
            buffer_hints::prefetch(self.store.relation(), block, head + start..head + start + count);
            (start, rest) = (0, rest - count);
        }
    }
}

/// A range that is being read.
struct Reading<'a> {
    offset: u64,
    end: u64,
    into: &'a mut [u8],
}

impl Reading<'_> {
    /// Copies the part of the range that a piece holds.
    fn take(&mut self, piece: u32, bytes: &[u8]) -> Result<(), ReadError> {
        let start = u64::from(piece) * PIECE as u64;
        let from = self.offset.saturating_sub(start) as usize;
        let to = ((self.end - start) as usize).min(PIECE);
        let target = (start + from as u64 - self.offset) as usize;
        let source = bytes.get(from..to).ok_or(ReadError::Missing { piece })?;
        let target = self.into.get_mut(target..target + source.len()).ok_or(ReadError::Missing { piece })?;
        target.copy_from_slice(source);
        Ok(())
    }
}

impl ByteSource for BlobSource<'_> {
    type Error = ReadError;

    fn read(&mut self, offset: u64, len: usize, into: &mut AlignedBuf) -> Result<(), ReadError> {
        let offset = match self.cold {
            // Only vectors are in the bucket, and `cold::read` reads those.
            Some(cold) if offset < cold.len => return Err(ReadError::Missing { piece: 0 }),
            Some(cold) => offset - cold.len,
            None => offset,
        };
        let end = offset.checked_add(len as u64).filter(|end| *end <= self.blob.len);
        let Some(end) = end else {
            let truncated = EncodingError::Truncated {
                what: "stripe",
                needed: offset.saturating_add(len as u64),
                available: self.blob.len,
            };
            return Err(truncated.into());
        };
        let mut reading = Reading { offset, end, into: into.prepare(len)? };
        if len == 0 {
            return Ok(());
        }
        if let Some(extent) = self.pieces.extent {
            return extent.read(self.store.relation(), offset, reading.into);
        }
        let mut next = (offset / PIECE as u64) as u32;
        let last = ((end - 1) / PIECE as u64) as u32;
        while next <= last {
            match (self.pieces.fetch(self.store, next), &self.pieces.rebuilt) {
                (Some(stored), _) => reading.take(next, stored.pinned.payload())?,
                (None, Some(only_missing)) => reading.take(next, only_missing)?,
                (None, None) => break,
            }
            next += 1;
        }
        if next > last {
            return Ok(());
        }
        if self.pieces.is_final {
            return Err(ReadError::Missing { piece: next });
        }
        // Pieces need no visibility test, because a visible descriptor protects its blob.
        let mut items = self.store.scan(ranges::pieces(self.blob.id, next, last), Snap::any());
        while let Some(stored) = items.next_any() {
            let Item::Blob { piece, .. } = stored.item else { continue };
            // A packed piece exists twice until VACUUM.
            if piece < next {
                continue;
            }
            if piece != next {
                break;
            }
            reading.take(piece, stored.pinned.payload())?;
            self.pieces.note(piece, stored.pinned.tid());
            next += 1;
        }
        if next == last + 1 { Ok(()) } else { Err(ReadError::Missing { piece: next }) }
    }
}
