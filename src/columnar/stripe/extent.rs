//! Blobs that are stored in consecutive pages of an index. Each page starts with a tag that names its blob and its position there.

use super::blob::ReadError;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::index::index_pages;
use pgrx::PgSqlErrorCode;
use std::ops::Range;

pub const TAG_BYTES: usize = 8;
/// The bytes of a page after its tag.
pub const PAYLOAD_BYTES: usize = index_pages::CONTENT - TAG_BYTES;

pub fn tag(owner: u32, position: u32) -> [u8; TAG_BYTES] {
    (u64::from(owner) | u64::from(position) << 32).to_le_bytes()
}

/// The pages that a blob of this length fills.
pub fn pages_for(bytes: u64) -> u32 {
    bytes.div_ceil(PAYLOAD_BYTES as u64) as u32
}

/// The error for damage in a columnstore index.
pub fn corrupted(index: Rel, problem: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("columnstore index \"{}\" is corrupted", index.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_INDEX_CORRUPTED,
        detail: format!("Found {problem}."),
        hint: Some("The table is not affected. REINDEX or drop the index."),
    }
}

/// The location of a blob.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    pub blob: u32,
    pub first_block: u32,
}

impl Extent {
    /// The blocks that hold a range of the blob.
    pub fn blocks(self, offset: u64, len: usize) -> Range<u32> {
        let first = (offset / PAYLOAD_BYTES as u64) as u32;
        let end = if len == 0 { first } else { pages_for(offset.saturating_add(len as u64)) };
        self.first_block.saturating_add(first)..self.first_block.saturating_add(end)
    }

    /// Fills `into` with the bytes from `offset` on.
    pub fn read(self, index: Rel, offset: u64, mut into: &mut [u8]) -> Result<(), ReadError> {
        let mut skipped = (offset % PAYLOAD_BYTES as u64) as usize;
        for block in self.blocks(offset, into.len()) {
            let piece = block - self.first_block;
            let (target, rest) = into.split_at_mut(into.len().min(PAYLOAD_BYTES - skipped));
            index_pages::read(index, block, |page| {
                let payload = page.strip_prefix(&tag(self.blob, piece)).ok_or(ReadError::Missing { piece })?;
                target.copy_from_slice(&payload[skipped..skipped + target.len()]);
                Ok::<(), ReadError>(())
            })?;
            into = rest;
            skipped = 0;
        }
        if into.is_empty() { Ok(()) } else { Err(ReadError::Missing { piece: 0 }) }
    }

    /// Writes the concatenated parts over pages that exist and that nothing refers to.
    pub fn write(self, index: Rel, parts: &[Vec<u8>]) {
        let mut position = 0;
        let mut page = tag(self.blob, position).to_vec();
        for mut part in parts.iter().map(Vec::as_slice) {
            while !part.is_empty() {
                let (taken, rest) = part.split_at(part.len().min(index_pages::CONTENT - page.len()));
                page.extend_from_slice(taken);
                part = rest;
                if page.len() == index_pages::CONTENT {
                    index_pages::replace(index, self.first_block + position, &page);
                    position += 1;
                    page.clear();
                    page.extend(tag(self.blob, position));
                }
            }
        }
        if page.len() > TAG_BYTES {
            index_pages::replace(index, self.first_block + position, &page);
        }
    }
}
