//! Filters a row selection by a column's values.

use super::selection::{Selection, Test};
use super::values::value_at;
use super::vector::{Decimals, Nulls, Vector};
use crate::summaries::zone::{Zone, order_keys, scaled_zone};
use crate::types::{Order, Physical};
use std::cell::Cell;

/// Up to this many ranges of a list are each compared with all values.
const FEW_RANGES: usize = 16;
/// A longer list is hashed into 2 to this power of bits, which rule out most rows before the binary search.
const SIEVE_BITS: u32 = 15;
/// With more values, filling the sieve for each vector would take longer than it saves.
const MAX_SIEVED_VALUES: u64 = 4096;

impl Vector {
    /// Takes out of `rows` those whose value cannot pass the test. `order` is that of the column, and of the test's keys.
    ///
    /// Rows may stay whose value does not pass, where keys only bound values.
    pub fn narrow(&self, order: Order, test: &Test, rows: &mut Selection) {
        match test {
            Test::Never => return *rows = Selection::first(0),
            Test::Null => return rows.retain(|row| self.is_null(row)),
            _ => match self.nulls() {
                Nulls::None => {}
                Nulls::All => return *rows = Selection::first(0),
                Nulls::Some(bitmap) => *rows = rows.and_not(&Selection::from_bytes(bitmap)),
            },
        }
        if !test.needs_order() {
            return;
        }
        if let Some(decimals) = &self.decimals {
            return decimals.narrow(test, rows);
        }
        let physical = self.physical;
        let passes = |value: Option<&[u8]>| {
            let keys = value.and_then(|value| order_keys(order, physical, value));
            keys.is_none_or(|keys| test.meets(keys))
        };
        let data = self.data();
        let is_text = order == Order::Bytes && matches!(physical, Physical::Varlena { .. });
        let start_passes = |start: u32| match short_prefix_key(data, start as usize).filter(|_| is_text) {
            Some(key) => test.meets(Zone { min: key, max: key }),
            None => passes(data.get(start as usize..).and_then(|tail| value_at(physical, tail))),
        };
        if let Some((codes, entries)) = self.dictionary().filter(|(_, entries)| entries.len() <= rows.count()) {
            let passing = Selection::first(entries.len()).filter(|entry| start_passes(entries[entry]));
            return *rows = rows.with_codes(codes, &passing);
        }
        if is_text {
            let (codes, starts) = self.dictionary().unwrap_or((&[], self.starts()));
            let entry = |row: usize| codes.get(row).map_or(row, |code| usize::from(*code));
            return rows.retain(|row| starts.get(entry(row)).is_none_or(|start| start_passes(*start)));
        }
        match (self.fixed(), test) {
            (Some((data, len @ (2 | 4 | 8))), Test::Between(low, high)) if order == Order::Signed => {
                *rows = integers_within(data, len, Zone { min: *low, max: *high }, *rows);
            }
            (Some((data, len @ (2 | 4 | 8))), Test::OneOf(zones))
                if order == Order::Signed && zones.len() <= FEW_RANGES =>
            {
                let passing = zones.iter().map(|zone| integers_within(data, len, *zone, *rows));
                *rows = passing.fold(Selection::none(), |all, some| all.or(&some));
            }
            (Some((data, len @ (2 | 4 | 8))), Test::OneOf(zones)) if order == Order::Signed => {
                // Filling the sieve pays only if there are enough rows to search for.
                if rows.count() * 8 > zones.len()
                    && let Some(sieve) = Sieve::new(zones)
                {
                    keep_integers(data, len, rows, |value| sieve.may_have(value));
                }
                rows.retain(|row| passes(self.get(row)));
            }
            (Some((data, 8)), Test::Between(low, high)) if order == Order::Float8 => {
                rows.keep(data.as_chunks().0, |value| {
                    (*low..=*high).contains(&crate::summaries::zone::float_key(f64::from_le_bytes(*value)))
                });
            }
            (Some((data, 1)), _) if order == Order::Bool => {
                let if_false = passes(Some(&[0]));
                let if_true = passes(Some(&[1]));
                rows.keep(data, |value| if *value == 0 { if_false } else { if_true });
            }
            _ => rows.retain(|row| passes(self.get(row))),
        }
    }
}

/// The signed integer that has an order key.
fn integer_of(key: u64) -> i64 {
    (key ^ (1 << 63)) as i64
}

/// Keeps the rows whose signed integer of `len` bytes passes.
#[inline(always)]
fn keep_integers(data: &[u8], len: usize, rows: &mut Selection, passes: impl Fn(i64) -> bool) {
    match len {
        8 => rows.keep(data.as_chunks().0, |value| passes(i64::from_le_bytes(*value))),
        4 => rows.keep(data.as_chunks().0, |value| passes(i32::from_le_bytes(*value).into())),
        _ => rows.keep(data.as_chunks().0, |value| passes(i16::from_le_bytes(*value).into())),
    }
}

/// The rows whose signed integer of `len` bytes has a key within a zone.
fn integers_within(data: &[u8], len: usize, zone: Zone, mut rows: Selection) -> Selection {
    let range = integer_of(zone.min)..=integer_of(zone.max);
    keep_integers(data, len, &mut rows, |value| range.contains(&value));
    rows
}

/// A bit for the hash of each integer of a list.
struct Sieve([u64; 1 << (SIEVE_BITS - 6)]);

impl Sieve {
    /// `None` if the zones have too many integers.
    fn new(zones: &[Zone]) -> Option<Self> {
        let widths = zones.iter().map(|zone| zone.max.saturating_sub(zone.min).saturating_add(1));
        if zones.len() as u64 > MAX_SIEVED_VALUES || widths.fold(0, u64::saturating_add) > MAX_SIEVED_VALUES {
            return None;
        }
        let mut sieve = Self([0; _]);
        for key in zones.iter().flat_map(|zone| zone.min..=zone.max) {
            let bit = Self::bit_of(integer_of(key));
            sieve.0[bit / 64] |= 1 << (bit % 64);
        }
        Some(sieve)
    }

    /// Fibonacci hashing.
    #[inline(always)]
    fn bit_of(value: i64) -> usize {
        ((value as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (64 - SIEVE_BITS)) as usize
    }

    #[inline(always)]
    fn may_have(&self, value: i64) -> bool {
        let bit = Self::bit_of(value);
        self.0[bit / 64] >> (bit % 64) & 1 == 1
    }
}

/// The order key of a string with a one-byte header, without a branch on its length. `None` for others, and near the end of the data.
#[inline(always)]
fn short_prefix_key(data: &[u8], start: usize) -> Option<u64> {
    let [header, prefix @ ..] = data.get(start..)?.first_chunk::<9>()?;
    if header & 1 == 0 || *header == 1 {
        return None;
    }
    let len = u32::from(header >> 1) - 1;
    Some(u64::from_be_bytes(*prefix) & !u64::MAX.unbounded_shr(8 * len))
}

impl Vector {
    /// Whether all values may lie within a zone of the column's order, as far as their keys say. They have to be ready.
    pub fn lies_within(&self, order: Order, zone: Option<Zone>) -> bool {
        order == Order::None
            || (0..self.rows).filter_map(|row| self.get(row)).all(|value| {
                let keys = order_keys(order, self.physical, value);
                keys.is_none_or(|keys| zone.is_some_and(|zone| zone.overlaps(keys.min, keys.max)))
            })
    }
}

/// All that the result of [`Decimals::integers_between`] depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Search {
    low: u64,
    high: u64,
    unit: i64,
    scale: u8,
}

type SearchResult = (Search, Option<(i64, i64)>);

const RECENT_SEARCHES: usize = 16;

thread_local! {
    /// The binary searches take longer than testing a vector, and most vectors of a column have the same scale.
    static RECENT: [Cell<Option<SearchResult>>; RECENT_SEARCHES] = const { [const { Cell::new(None) }; _] };
}

impl Decimals {
    fn narrow(&self, test: &Test, rows: &mut Selection) {
        match test {
            Test::Between(low, high) => {
                let Some((least, greatest)) = self.integers_between(*low, *high) else {
                    return *rows = Selection::none();
                };
                rows.keep(&self.integers, |value| (least..=greatest).contains(value));
            }
            _ => rows.retain(|row| self.integers.get(row).is_none_or(|value| test.meets(self.zone(*value)))),
        }
    }

    /// The range of the integers whose keys may lie between two keys; `None` if there are none.
    fn integers_between(&self, low: u64, high: u64) -> Option<(i64, i64)> {
        let search = Search { low, high, unit: self.unit, scale: self.scale };
        let slot = (low ^ high.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - RECENT_SEARCHES.ilog2());
        RECENT.with(|recent| {
            let slot = &recent[slot as usize];
            if let Some((_, range)) = slot.get().filter(|(known, _)| *known == search) {
                return range;
            }
            let least = first_integer(|value| self.zone(value).max >= low);
            let beyond = first_integer(|value| self.zone(value).min > high);
            let range = least.zip(beyond.map_or(Some(i64::MAX), |beyond| beyond.checked_sub(1)));
            slot.set(Some((search, range)));
            range
        })
    }

    /// Keys between which an integer lies as a numeric; they grow with it.
    fn zone(&self, value: i64) -> Zone {
        scaled_zone(value, self.unit, self.scale)
    }
}

/// The least integer for which a condition holds that holds for all greater ones, too.
pub fn first_integer(holds: impl Fn(i64) -> bool) -> Option<i64> {
    let (mut low, mut high) = (i64::MIN, i64::MAX);
    if !holds(high) {
        return None;
    }
    while low < high {
        let middle = low.midpoint(high);
        // The middle is rounded towards zero, so it may be the upper end.
        let middle = if middle == high { low } else { middle };
        if holds(middle) { high = middle } else { low = middle + 1 }
    }
    Some(low)
}

#[cfg(test)]
mod unit {
    use super::first_integer;

    #[test]
    fn the_least_integer_is_found() {
        for bound in [i64::MIN, -5, 0, 1, i64::MAX - 1, i64::MAX] {
            assert_eq!(first_integer(|value| value >= bound), Some(bound));
        }
        assert_eq!(first_integer(|_| false), None);
    }
}
