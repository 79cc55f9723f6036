//! Rebuilds the lost descriptor of a stripe from the footer at the end of its blob.

use crate::columnar::store::Store;
use crate::columnar::stripe::blob::{self, BlobSource};
use crate::columnar::stripe::pieces::Pieces;
use orochi_encoding::{AlignedBuf, BlobRef, ByteSource, Footer, StripeMeta};

/// Enough for a footer of 1,600 columns and 16,000 vectors.
const MAX_FOOTER_PIECES: usize = 64;

/// `None` if the blob is a delete bitmap, has lost its footer, or belongs to a cold stripe, whose objects only the descriptor names.
/// The blob's id stands in for the stripe's.
pub fn rebuild_descriptor(store: &Store, pieces: &Pieces) -> Option<StripeMeta> {
    let (blob, mut tail) = (pieces.blob, AlignedBuf::new());
    let mut starts = (0..blob::pages(blob)).rev().take(MAX_FOOTER_PIECES).map(|piece| piece * blob::PIECE as u64);
    let (footer, footer_len) = starts.find_map(|start| {
        BlobSource { store, blob, pieces, cold: None }.read(start, (blob.len - start) as usize, &mut tail).ok()?;
        Footer::search(tail.as_slice())
    })?;
    (footer.offset() + footer_len as u64 == blob.len).then(|| StripeMeta {
        open: false,
        row_count: footer.row_count(),
        column_count: footer.columns().len() as u16,
        plain_bytes: footer.plain_bytes(),
        blob,
        footer_offset: footer.offset(),
        footer_len: footer_len as u32,
        ..StripeMeta::reservation(blob.id, footer.first_row(), footer.last_row())
    })
}

pub fn problem(blob: BlobRef, rebuilt: Option<&StripeMeta>) -> String {
    let contents = rebuilt.map_or_else(|| format!("{} bytes", blob.len), |meta| format!("{} rows", meta.row_count));
    format!("blob {} with {contents} has lost its stripe descriptor", blob.id)
}
