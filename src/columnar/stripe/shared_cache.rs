//! Shared-memory cache of decompressed vectors for lookups, where decompressing one costs more than the rest of the
//! statement, and of decoded strings for repeated scans.
//!
//! Entries are never invalidated. A key includes the column directory's checksum, which covers the vector checksums, so
//! a reused file number cannot return another table's values.

use super::OpenStripe;
use super::ring::{self, Key};
use crate::columnar::settings;
use crate::pg::server::shared_words::{PARTS, SharedWords};
use orochi_encoding::{RowBlock, Vector, image};
use xxhash_rust::xxh3::xxh3_64;

pub static AREA: SharedWords = SharedWords::new(c"orochi shared cache", settings::shared_cache_bytes, ring::clear);

/// The column number in the keys of row numbers.
const ROW_NUMBERS: u32 = u32::MAX;

/// Added to the vector number in the keys of scans, whose entries have another layout.
const FOR_SCANS: u32 = 1 << 31;
/// In a key, the vector number of the time at which a column was first scanned.
const FIRST_SCAN: u32 = u32::MAX;

/// A key, its partition, and its hash within that.
type CacheAddress = (Key, usize, usize);

/// `None` for a frozen stripe, which must not be readable through the cache.
#[inline]
fn address(stripe: &OpenStripe, checksum: u64, column: u32, vector: u32) -> Option<CacheAddress> {
    let pair = |high: u32, low: u32| u64::from(high) << 32 | u64::from(low);
    let file = pair(stripe.file.database, stripe.file.number);
    let key = [checksum, file, stripe.meta.blob.id.into(), pair(column, vector)];
    let hash = xxh3_64(bytemuck::bytes_of(&key)) as usize;
    stripe.meta.cold.is_none_or(|cold| !cold.frozen).then_some((key, hash % PARTS, hash / PARTS))
}

#[inline]
fn values_address(stripe: &OpenStripe, column: usize, vector: u32) -> Option<CacheAddress> {
    address(stripe, stripe.footer().column(column).ok()?.directory_checksum, column as u32, vector)
}

fn rows_address(stripe: &OpenStripe, vector: usize) -> Option<CacheAddress> {
    address(stripe, stripe.footer().row_block_checksum(vector)?, ROW_NUMBERS, vector as u32)
}

/// Caches `len` bytes, unless they exceed the maximum entry size.
fn keep(address: Option<CacheAddress>, len: usize, fill: impl FnOnce(&mut [u8])) {
    if let Some((key, part, hash)) = address.filter(|_| len <= ring::max_len(AREA.part_len())) {
        AREA.write(part, |words| ring::put(words, hash, &key, len, fill));
    }
}

#[inline]
pub(super) fn is_enabled() -> bool {
    AREA.part_len() > 0
}

/// Passes `take` a decompressed vector, if it is cached. `take` must not raise an error.
#[inline]
pub(super) fn with_payload<T>(
    stripe: &OpenStripe,
    column: usize,
    vector: u32,
    take: impl FnOnce(&[u8]) -> T,
) -> Option<T> {
    let (key, part, hash) = values_address(stripe, column, vector)?;
    AREA.read(part, |words| ring::get(words, hash, &key).map(take))
}

/// Caches a verified and decompressed vector.
pub(super) fn put_payload(stripe: &OpenStripe, column: usize, vector: u32, payload: &[u8]) {
    keep(values_address(stripe, column, vector), payload.len(), |bytes| bytes.copy_from_slice(payload));
}

/// The index of a row number in an ascending vector. `Some(None)` if it is absent, and `None` on a cache miss.
pub(super) fn find_row(stripe: &OpenStripe, vector: usize, number: u64) -> Option<Option<u16>> {
    let (key, part, hash) = rows_address(stripe, vector)?;
    let (least, greatest) = stripe.footer().bounds(vector).ok()?.into_inner();
    let offset = u32::try_from(number.checked_sub(least)?).ok()?;
    AREA.read(part, |words| {
        let offsets: &[u32] = bytemuck::try_cast_slice(ring::get(words, hash, &key)?).ok()?;
        let index = orochi_encoding::search::among_even(offsets, offset.into(), greatest.saturating_sub(least), |it| {
            *it < offset
        });
        Some((offsets.get(index) == Some(&offset)).then_some(index as u16))
    })
}

/// Caches row numbers as offsets from the smallest.
pub(super) fn put_rows(stripe: &OpenStripe, vector: usize, rows: &RowBlock) {
    let Ok(bounds) = stripe.footer().bounds(vector) else { return };
    keep(rows_address(stripe, vector), rows.len() * size_of::<u32>(), |bytes| {
        for (address, number) in bytes.as_chunks_mut().0.iter_mut().zip(rows.iter()) {
            *address = ((number - bounds.start()) as u32).to_ne_bytes();
        }
    });
}

/// Records a statement's scan of a column, and returns whether another statement has scanned it recently.
pub(super) fn mark_scanned(stripe: &OpenStripe, column: usize, statement: i64) -> bool {
    let (address, time) = (values_address(stripe, column, FIRST_SCAN), statement.to_ne_bytes());
    let found =
        address.and_then(|(key, part, hash)| AREA.read(part, |words| Some(ring::get(words, hash, &key)? != time)));
    if found.is_none() {
        keep(address, time.len(), |bytes| bytes.copy_from_slice(&time));
    }
    found == Some(true)
}

/// Overwrites `into` with what [`put_scanned`] has cached, if that is still here.
pub(super) fn get_scanned(stripe: &OpenStripe, column: usize, number: u32, into: &mut Vector) -> Option<()> {
    let (key, part, hash) = values_address(stripe, column, number | FOR_SCANS)?;
    let physical = stripe.footer().column(column).ok()?.column_type.physical;
    AREA.read(part, |words| image::read(ring::get(words, hash, &key)?, physical, into))
}

/// Caches a whole vector of strings, with its dictionary.
pub(super) fn put_scanned(stripe: &OpenStripe, column: usize, number: u32, vector: &Vector) {
    keep(values_address(stripe, column, number | FOR_SCANS), image::len(vector), |bytes| image::write(vector, bytes));
}
