//! Reads adjacent vectors of a column together. Many vectors are smaller than a page, and pinning it for each of them
//! would cost more than decoding.

use super::blob::{BlobSource, ReadError};
use orochi_encoding::{AlignedBuf, ByteSource, VectorEntry};

const MAX_BYTES: u64 = 32 << 10;

/// The most recently read bytes of one column of one stripe.
#[derive(Default)]
pub struct Window {
    offset: u64,
    bytes: AlignedBuf,
    /// The number of vectors to read. It grows while access is sequential.
    vectors: usize,
}

impl Window {
    /// Larger vectors gain nothing from a window.
    pub fn suits(entry: &VectorEntry) -> bool {
        u64::from(entry.stored_len) <= MAX_BYTES / 4
    }

    /// The stored bytes of `entry`, which `following` succeed in the column.
    pub fn read(
        &mut self,
        source: &mut BlobSource<'_>,
        entry: &VectorEntry,
        following: &[VectorEntry],
    ) -> Result<&[u8], ReadError> {
        let end_of = |entry: &VectorEntry| entry.offset.saturating_add(entry.stored_len.into());
        let buffered = self.offset + self.bytes.as_slice().len() as u64;
        if entry.offset < self.offset || end_of(entry) > buffered {
            self.vectors = if entry.offset == buffered { (self.vectors * 8 + 7).min(64) } else { 0 };
            let mut end = end_of(entry);
            for next in following.iter().take(self.vectors) {
                if next.offset != end || end_of(next) - entry.offset > MAX_BYTES {
                    break;
                }
                end = end_of(next);
            }
            let mut bytes = std::mem::take(&mut self.bytes);
            source.read(entry.offset, (end - entry.offset) as usize, &mut bytes)?;
            (self.offset, self.bytes) = (entry.offset, bytes);
        }
        if self.vectors > 0 {
            // Spread over the vectors of this window, loading the next one overlaps with their processing.
            source.prefetch(entry.offset + self.bytes.as_slice().len() as u64, entry.stored_len as usize);
        }
        Ok(&self.bytes.as_slice()[(entry.offset - self.offset) as usize..][..entry.stored_len as usize])
    }
}
