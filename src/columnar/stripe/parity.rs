//! The parity piece of a large blob: the XOR of its pieces, from which `columnar_salvage` rebuilds any one of them (docs/format.md).
//!
//! Without it, losing the page with the footer or a directory would cost the whole stripe or column.

/// A parity piece's number is this plus the length of its blob, which may be lost with the descriptor.
const FIRST_NUMBER: u32 = 1 << 30;
/// Smaller blobs have none, which keeps the overhead below 1.6%.
const MIN_BLOB_BYTES: u64 = 512 << 10;

/// The number of the parity piece of a blob of this length, if it gets one.
pub fn number(len: u64) -> Option<u32> {
    (MIN_BLOB_BYTES..u64::from(FIRST_NUMBER)).contains(&len).then(|| FIRST_NUMBER + len as u32)
}

/// The length of the blob, if this is the number of its parity piece.
pub fn blob_len(piece: u32) -> Option<u64> {
    piece.checked_sub(FIRST_NUMBER).map(u64::from)
}

pub fn add(parity: &mut [u8], piece: &[u8]) {
    parity.iter_mut().zip(piece).for_each(|(sum, byte)| *sum ^= byte);
}
