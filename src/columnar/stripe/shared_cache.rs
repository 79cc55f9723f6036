//! Decoded vectors in shared memory, for statements that want a few rows: to decode 1,024 values of each column takes as long as all the rest of them.
//!
//! Nothing is ever taken out. A key has the checksum of the column's directory, which has those of its vectors, so a file number that is used again finds no other
//! table's values.

use super::OpenStripe;
use super::ring::{self, Key};
use crate::encoding::{Position, Vector, flat};
use crate::pg::server::shared_words::{PARTS, SharedWords};
use crate::settings;
use xxhash_rust::xxh3::xxh3_64;

pub static AREA: SharedWords = SharedWords::new(c"orochi shared cache", settings::shared_cache_bytes, ring::clear);

/// A vector's key, its part, and its hash there. What is frozen is not to be read by accident, from here either.
#[inline]
fn place(stripe: &OpenStripe, column: usize, vector: u32) -> Option<(Key, usize, usize)> {
    let entry = stripe.footer().columns().get(column).filter(|_| stripe.meta.far.is_none_or(|far| !far.frozen))?;
    let pair = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    let file = pair(stripe.file.database, stripe.file.number);
    let key = [entry.directory_checksum, file, stripe.meta.blob.id.into(), pair(column as u32, vector)];
    let hash = xxh3_64(bytemuck::bytes_of(&key)) as usize;
    Some((key, hash % PARTS, hash / PARTS))
}

/// Hands a value to `take`, nothing for NULL, if its vector is here.
#[inline]
pub fn value<T>(
    stripe: &OpenStripe,
    column: usize,
    at: Position,
    take: impl FnOnce(Option<&[u8]>) -> Option<T>,
) -> Option<T> {
    let (key, part, hash) = place(stripe, column, at.vector)?;
    let physical = stripe.footer().columns().get(column)?.column_type.physical;
    AREA.read(part, |words| take(flat::get(ring::get(words, hash, &key)?, physical, at.index.into())?))
}

/// Keeps a vector all of whose values are ready, unless it is large.
pub(super) fn put(stripe: &OpenStripe, column: usize, number: u32, vector: &Vector) {
    let len = flat::len(vector);
    if let Some((key, part, hash)) = place(stripe, column, number).filter(|_| len <= ring::max_len(AREA.part_len())) {
        AREA.write(part, |words| ring::put(words, hash, &key, len, |bytes| flat::write(vector, bytes)));
    }
}
