//! Blobs: byte streams stored as page-sized pieces in the storage relation.

use super::pieces::Pieces;
use crate::columnar::store::key::{Item, KeyRange};
use crate::columnar::store::{Store, metapage};
use crate::objects::fault::{Fault, FaultExt};
use crate::pg::access::heap;
use crate::pg::access::tuple::MAX_PAYLOAD;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::process::yield_cpu;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{AlignedBuf, BlobRef, ByteSource, ColdRef, EncodingError};

/// Bytes of one piece.
pub const PIECE: usize = MAX_PAYLOAD;

/// Pieces that a byte stream has.
pub fn pages(blob: BlobRef) -> u64 {
    blob.len.div_ceil(PIECE as u64)
}

/// Writes a byte stream given in parts and returns where it is.
pub fn write(store: &Store, parts: &[Vec<u8>], cid: pg_sys::CommandId) -> BlobRef {
    let mut writer = BlobWriter::begin(store, cid);
    parts.iter().for_each(|part| writer.append(store, part));
    writer.finish(store)
}

/// A byte stream that is being written. It holds less than a piece.
pub struct BlobWriter {
    id: u32,
    cid: pg_sys::CommandId,
    piece: u32,
    len: u64,
    pending: Vec<u8>,
}

impl BlobWriter {
    /// Begins a stream.
    pub fn begin(store: &Store, cid: pg_sys::CommandId) -> Self {
        let id = metapage::reserve_blob(store.table());
        Self { id, cid, piece: 0, len: 0, pending: Vec::with_capacity(PIECE) }
    }

    /// Goes on with it.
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

    /// Ends it, and says where it is.
    pub fn finish(mut self, store: &Store) -> BlobRef {
        if !self.pending.is_empty() {
            self.write_piece(store);
        }
        BlobRef { id: self.id, len: self.len }
    }

    fn write_piece(&mut self, store: &Store) {
        yield_cpu();
        store.insert(Item::Blob { blob: self.id, piece: self.piece }.key(), &self.pending, self.cid, 0);
        self.pending.clear();
        self.piece += 1;
    }
}

/// Deletes a byte stream.
pub fn delete(store: &Store, blob: BlobRef, cid: pg_sys::CommandId) {
    if blob.len == 0 {
        return;
    }
    let last = ((blob.len - 1) / PIECE as u64) as u32;
    // A piece that was packed has left a dead tuple behind.
    let mut items = store.scan(KeyRange::pieces(blob.id, 0, last), Snap::latest());
    while let Some(stored) = items.next_visible() {
        yield_cpu();
        heap::delete(store.relation(), stored.pinned.tid(), cid, std::ptr::null_mut(), true, false);
    }
}

/// What reading a stored stream can end in.
#[derive(Debug)]
pub enum ReadError {
    /// The bytes are wrong.
    Encoding(EncodingError),
    /// The bytes are not there.
    Missing { piece: u32 },
    /// The object store does not give them.
    Far(Fault),
    /// They are frozen, and nobody has asked for such.
    Frozen,
}

impl From<EncodingError> for ReadError {
    fn from(error: EncodingError) -> Self {
        Self::Encoding(error)
    }
}

impl ReadError {
    /// The error for the user, who is told the table and the `place` in it.
    pub fn at(self, table: &str, place: &str) -> OrochiError {
        match self {
            Self::Encoding(EncodingError::OutOfMemory { bytes }) => OrochiError::OutOfMemory {
                detail: format!("Failed to allocate {bytes} bytes for {place} of columnar table \"{table}\"."),
            },
            Self::Encoding(EncodingError::UnsupportedVersion { version, known, .. }) => {
                OrochiError::UnknownFormat { relation: table.to_owned(), found: version, known }
            }
            Self::Encoding(error) => {
                OrochiError::Corrupted { relation: table.to_owned(), what: format!("{place}: {error}") }
            }
            Self::Missing { piece } => OrochiError::Corrupted {
                relation: table.to_owned(),
                what: format!("{place}: blob piece {piece} is missing"),
            },
            Self::Far(fault) => fault.at(format!("could not read {place} of cold table \"{table}\"")),
            Self::Frozen => OrochiError::Frozen { relation: table.to_owned() },
        }
    }
}

/// Reads ranges of a stored stream.
pub struct BlobSource<'a> {
    /// Where it is stored.
    pub store: &'a Store,
    /// Which one.
    pub blob: BlobRef,
    /// Where its pieces are.
    pub pieces: &'a Pieces,
    /// What comes before it in the stripe, and is not in the table.
    pub far: Option<ColdRef>,
}

impl BlobSource<'_> {
    /// The blocks where a range probably lies, as far as something is known of the stream's pieces.
    pub fn blocks(&self, offset: u64, len: usize) -> impl Iterator<Item = u32> {
        let piece = |offset: u64| (offset / PIECE as u64) as u32;
        let end = if len == 0 { piece(offset) } else { piece(offset.saturating_add(len as u64 - 1)).saturating_add(1) };
        (piece(offset)..end).filter_map(|piece| self.pieces.block(piece))
    }
}

/// A range that is being read.
struct Reading<'a> {
    offset: u64,
    end: u64,
    into: &'a mut [u8],
}

impl Reading<'_> {
    /// Takes what a piece has of the range.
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
        let offset = match self.far {
            // Only vectors are in the bucket, and `far::read` reads those.
            Some(far) if offset < far.len => return Err(ReadError::Missing { piece: 0 }),
            Some(far) => offset - far.len,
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
        let mut next = (offset / PIECE as u64) as u32;
        let last = ((end - 1) / PIECE as u64) as u32;
        while next <= last
            && let Some(stored) = self.pieces.fetch(self.store, next)
        {
            reading.take(next, stored.pinned.payload())?;
            next += 1;
        }
        if next > last {
            return Ok(());
        }
        // Pieces need no visibility test: whoever sees the stripe's description may read its bytes.
        let mut items = self.store.scan(KeyRange::pieces(self.blob.id, next, last), Snap::any());
        while let Some(stored) = items.next_any() {
            let Item::Blob { piece, .. } = stored.item else { continue };
            // A piece that was packed is there twice for a while.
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
