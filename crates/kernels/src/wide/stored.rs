//! Decodes a batch of numerics in PostgreSQL's format. Their lengths and scales are unpredictable in a column of quotients, so a
//! scalar loop only copies their first bytes into arrays, and SIMD loops without branches interpret those.

use super::{POWERS, Wide};
use crate::batch::{Bytes, Column, Comparison, MAX_ROWS, Memory, Operand, compare_words};
use orochi_encoding::{Selection, varlena_content};
use orochi_simd::{collect, kernel};

/// The base-10,000 digits in two words.
const MAX_DIGITS: u64 = 8;
/// The length of so many digits with both headers.
const SHORT_LEN: usize = 3 + 2 * MAX_DIGITS as usize;
/// Stands for the abbreviated key, or the lower half, of a numeric that is not finite or has too many digits.
const UNREADABLE: i64 = i64::MIN;
/// The modular inverses of the powers of five. Multiplying by one divides a multiple of that power.
const INVERSE_FIVES: [u128; 4] = {
    let fifth = u128::MAX / 5 * 4 + 1;
    [1, fifth, fifth.wrapping_pow(2), fifth.wrapping_pow(3)]
};

/// A one-byte varlena header in the lowest bits, followed by the header of a numeric.
#[derive(Clone, Copy)]
struct Head(u64);

impl Head {
    #[inline(always)]
    fn digit_count(self) -> u64 {
        (self.0 >> 1 & 0x7f).wrapping_sub(3) / 2
    }

    /// Whether the numeric has the short format, and all of its digits have been copied.
    #[inline(always)]
    fn is_readable(self) -> bool {
        (self.0 >> 22 & 3 == 2) & (self.digit_count() <= MAX_DIGITS)
    }

    #[inline(always)]
    fn display_scale(self) -> u64 {
        self.0 >> 15 & 0x3f
    }

    /// The digits after the point that the display scale needs.
    #[inline(always)]
    fn fraction_digits(self) -> u64 {
        self.display_scale().wrapping_add(3) / 4
    }

    /// The weight of the first digit, plus 64.
    #[inline(always)]
    fn biased_weight(self) -> u64 {
        self.0 >> 8 & 0x7f ^ 0x40
    }

    #[inline(always)]
    fn signed(self, magnitude: u64) -> i64 {
        if self.0 & 1 << 21 == 0 { magnitude as i64 } else { (magnitude as i64).wrapping_neg() }
    }
}

/// The leading bytes of a batch's numerics, up to the last selected row. Those of other rows are arbitrary.
pub struct StoredNumerics {
    heads: Vec<i64>,
    /// The first four digits, and the next four. The first is in the lowest bits, and arbitrary bytes follow the last.
    digits: [Vec<i64>; 2],
}

impl StoredNumerics {
    /// `None` unless the column holds bytes.
    pub fn read(column: &Column, rows: &Selection) -> Option<Self> {
        let bytes = column.bytes()?;
        let len = rows.before(MAX_ROWS).map_or(0, |last| last + 1);
        let is_dense = bytes.codes.is_none() && !column.same && rows.count() * 2 > len;
        if is_dense && let Some(numerics) = Self::from_digit_words(bytes, len) {
            return Some(numerics);
        }
        let data = bytes.memory.as_slice();
        let (mut heads, mut first, mut second) = (vec![0; len], vec![0; len], vec![0; len]);
        if is_dense {
            let outputs = heads.iter_mut().zip(&mut first).zip(&mut second);
            for (start, ((head, first), second)) in bytes.starts.iter().zip(outputs) {
                (*head, *first, *second) = words_at(data, *start);
            }
        } else {
            for row in rows.iter() {
                let start = bytes.starts.get(bytes.entry(column.place(row))).copied().unwrap_or(u32::MAX);
                (heads[row], first[row], second[row]) = words_at(data, start);
            }
        }
        Some(Self { heads, digits: [first, second] })
    }

    /// The first `len` numerics of a vector that was stored by digit position, unless its rows have been rearranged.
    fn from_digit_words(bytes: &Bytes, len: usize) -> Option<Self> {
        let Memory::Vector(vector) = &*bytes.memory else { return None };
        let (words, row_words) = vector.digit_words()?;
        if bytes.starts.get(..len)? != vector.starts().get(..len)? {
            return None;
        }
        let words = words.get(..len * row_words)?;
        let (heads, first, second) = match row_words {
            2 => deinterleave(words.as_chunks::<2>().0),
            3 => deinterleave(words.as_chunks::<3>().0),
            4 => deinterleave(words.as_chunks::<4>().0),
            _ => return None,
        };
        Some(Self { heads, digits: [first, second] })
    }

    /// The rows that have a value, given their keys or lower halves.
    pub fn readable(words: &[i64]) -> Selection {
        Self::readable_rows(Operand::Each(words), words.len())
    }

    /// The same among `len` rows, which may have one key.
    pub fn readable_rows(words: Operand<'_>, len: usize) -> Selection {
        compare_words(Comparison::NotEqual, words, Operand::Same(UNREADABLE), len)
    }

    /// Abbreviated keys of the sign, the weight and three digits, for the [readable](Self::readable) rows. Numerics with different keys have the order
    /// of their keys. Those with the same key are equal if it is even.
    pub fn order_keys(&self) -> Vec<i64> {
        order_keys(&self.heads, &self.digits[0])
    }

    /// Converts each numeric at its own scale.
    pub fn decode(self) -> ScaledNumerics {
        self.decode_with(0)
    }

    /// Converts all numerics at the same scale, which is returned too.
    pub fn decode_aligned(self) -> (ScaledNumerics, u8) {
        let fraction_digits = max_fraction_digits(&self.heads);
        (self.decode_with(fraction_digits), 4 * fraction_digits as u8)
    }

    fn decode_with(self, min_fraction_digits: u64) -> ScaledNumerics {
        let Self { heads, digits: [mut upper, mut lower] } = self;
        convert(&heads, &mut upper, &mut lower, min_fraction_digits);
        ScaledNumerics { heads, upper, lower }
    }
}

kernel! {
    /// The heads, the first four digits and the next four, from rows of [`Vector::digit_words`](orochi_encoding::Vector::digit_words).
    fn deinterleave<R: AsRef<[u64]>>(rows: &[R]) -> (Vec<i64>, Vec<i64>, Vec<i64>) {
        let word = |row: &R, index: usize| row.as_ref().get(index).map_or(0, |word| u64::from_le(*word));
        let heads = collect(rows.iter().map(|row| (word(row, 0) >> 40) as i64));
        let first = collect(rows.iter().map(|row| word(row, 1) as i64));
        let second = collect(rows.iter().map(|row| word(row, 2) as i64));
        (heads, first, second)
    }
}

/// The head and the digits of a numeric with a one-byte header.
#[inline(always)]
fn words_of(numeric: &[u8; SHORT_LEN]) -> (i64, i64, i64) {
    let word = |start: usize| numeric[start..].first_chunk().map_or(0, |bytes| i64::from_le_bytes(*bytes));
    (word(0), word(3), word(11))
}

/// The same for any value.
#[inline(always)]
fn words_at(data: &[u8], start: u32) -> (i64, i64, i64) {
    let start = start as usize;
    let mut buffer;
    let numeric = match data.get(start..start + SHORT_LEN).and_then(<[u8]>::first_chunk) {
        Some(numeric) if numeric[0] & 1 == 1 => numeric,
        _ => {
            buffer = [0; SHORT_LEN];
            repack(data.get(start..).unwrap_or_default(), &mut buffer);
            &buffer
        }
    };
    words_of(numeric)
}

/// Copies a value that has a four-byte header, or is at the end of its memory. A longer one leaves the zeros, which are unreadable.
#[inline(never)]
fn repack(tail: &[u8], numeric: &mut [u8; SHORT_LEN]) {
    if let Some(content) = varlena_content(tail).filter(|content| content.len() < SHORT_LEN) {
        numeric[0] = (content.len() as u8 + 1) << 1 | 1;
        // A copy of fixed length is faster.
        match tail.get(4..3 + SHORT_LEN).filter(|_| tail[0] & 1 == 0) {
            Some(bytes) => numeric[1..].copy_from_slice(bytes),
            None => numeric[1..=content.len()].copy_from_slice(content),
        }
    }
}

/// Numerics as integers of up to 32 decimal digits, at a scale that is a multiple of four.
pub struct ScaledNumerics {
    heads: Vec<i64>,
    /// Each integer is `upper * 10^16 + lower`, if its row is [readable](StoredNumerics::readable).
    pub upper: Vec<i64>,
    pub lower: Vec<i64>,
}

impl ScaledNumerics {
    #[inline(always)]
    pub fn display_scale(&self, row: usize) -> u8 {
        Head(self.heads[row] as u64).display_scale() as u8
    }

    #[inline(always)]
    pub fn integer(&self, row: usize) -> Option<i128> {
        let (upper, lower) = (self.upper[row], self.lower[row]);
        if lower == UNREADABLE { None } else { Some(Self::combine(upper.into(), lower.into())) }
    }

    /// Also for sums of halves.
    #[inline(always)]
    pub fn combine(upper: i128, lower: i128) -> i128 {
        upper.wrapping_mul(POWERS[16] as i128).wrapping_add(lower)
    }

    /// A value from [`StoredNumerics::decode`].
    #[inline(always)]
    pub fn get(&self, row: usize) -> Option<Wide> {
        let (integer, scale) = (self.integer(row)?, self.display_scale(row));
        let value = match scale.wrapping_neg() % 4 {
            0 => integer,
            zeros => (integer >> zeros).wrapping_mul(INVERSE_FIVES[usize::from(zeros)] as i128),
        };
        Some(Wide { value, scale: scale.into() })
    }
}

/// Shifts by a number of digits. The result is zero from four on, and for a count that has wrapped around.
#[inline(always)]
fn shift_left(word: u64, digits: u64) -> u64 {
    if digits < 4 { word.wrapping_shl((digits as u32).wrapping_mul(16)) } else { 0 }
}

#[inline(always)]
fn shift_right(word: u64, digits: u64) -> u64 {
    if digits < 4 { word.wrapping_shr((digits as u32).wrapping_mul(16)) } else { 0 }
}

#[inline(always)]
fn first_digits(word: i64, count: u64) -> u64 {
    word as u64 & !shift_left(u64::MAX, count)
}

/// The value of four digits, of which the first is in the lowest bits.
#[inline(always)]
fn value_of(digits: u64) -> u64 {
    const ALTERNATE: u64 = 0x0000_ffff_0000_ffff;
    let pairs = (digits & ALTERNATE).wrapping_mul(10_000).wrapping_add(digits >> 16 & ALTERNATE);
    (pairs & 0xffff_ffff).wrapping_mul(100_000_000).wrapping_add(pairs >> 32)
}

#[inline(always)]
fn order_key(head: Head, digits: i64) -> i64 {
    let count = head.digit_count();
    let digits = first_digits(digits, count.min(3));
    let leading = (digits & 0xffff) << 32 | digits & 0xffff_0000 | digits >> 32;
    let weight = if count == 0 { 0 } else { head.biased_weight() };
    let key = head.signed((weight << 48 | leading) << 1 | u64::from(count > 3));
    if head.is_readable() { key } else { UNREADABLE }
}

kernel! {
    fn order_keys(heads: &[i64], digits: &[i64]) -> Vec<i64> {
        collect(heads.iter().zip(digits).map(|(head, digits)| order_key(Head(*head as u64), *digits)))
    }
}

kernel! {
    fn max_fraction_digits(heads: &[i64]) -> u64 {
        // A set of bits, unlike a conditional maximum, is vectorized.
        let bit = |head: Head| u64::from(head.is_readable()) << head.fraction_digits();
        heads.iter().fold(1, |bits, head| bits | bit(Head(*head as u64))).ilog2().into()
    }
}

kernel! {
    /// Replaces digits by the halves of their integer.
    fn convert(heads: &[i64], upper: &mut [i64], lower: &mut [i64], min_fraction_digits: u64) {
        for ((head, upper), lower) in heads.iter().zip(upper).zip(lower) {
            let head = Head(*head as u64);
            let count = head.digit_count();
            let (first, second) = (first_digits(*upper, count), first_digits(*lower, count.max(4).wrapping_sub(4)));
            // The number of leading zeros that puts the last decimal place at the end of the eight digits.
            let fraction_digits = head.fraction_digits().max(min_fraction_digits);
            let zeros = (MAX_DIGITS + 63).wrapping_sub(head.biased_weight()).wrapping_sub(fraction_digits);
            let carried = shift_right(first, 4u64.wrapping_sub(zeros)) | shift_left(first, zeros.wrapping_sub(4));
            let fits = head.is_readable() & (zeros <= MAX_DIGITS.wrapping_sub(count));
            *upper = head.signed(value_of(shift_left(first, zeros)));
            *lower = if fits { head.signed(value_of(shift_left(second, zeros) | carried)) } else { UNREADABLE };
        }
    }
}

impl Wide {
    /// See [`StoredNumerics::order_keys`].
    pub fn order_key(self) -> i64 {
        if self.scale > super::MAX_SCALE {
            return UNREADABLE;
        }
        let mut image = [0; 16];
        self.render(&mut image);
        let (head, digits, _) = words_at(bytemuck::cast_slice(&image), 0);
        order_key(Head(head as u64), digits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Bytes, Memory, Values};
    use crate::wide::random_values;
    use num_bigint::BigInt;
    use orochi_encoding::Physical;
    use std::rc::Rc;

    /// Every third value has a four-byte header.
    fn stored(values: &[Wide]) -> StoredNumerics {
        let (mut data, mut starts) = (Vec::new(), Vec::new());
        for (index, value) in values.iter().enumerate() {
            let mut image = [0; 16];
            value.render(&mut image);
            let long = &bytemuck::cast_slice::<_, u8>(&image)[..usize::from(image[0] >> 2)];
            starts.push(data.len() as u32);
            if index % 3 == 0 {
                data.extend(long);
            } else {
                data.push((long.len() as u8 - 3) << 1 | 1);
                data.extend(&long[4..]);
            }
        }
        let memory = Rc::new(Memory::Common(data.leak()));
        let bytes = Bytes { memory, physical: Physical::Varlena { align: 4 }, starts: starts.into(), codes: None };
        let column = Column { values: Values::Bytes(bytes), nulls: Selection::none(), same: false };
        StoredNumerics::read(&column, &Selection::first(values.len())).expect("bytes")
    }

    #[test]
    fn values_are_decoded_at_their_own_scale_and_a_common_one() {
        let mut decoded = [0; 2];
        for values in Vec::from_iter(random_values(20_000)).chunks(37) {
            let (own, (aligned, scale)) = (stored(values).decode(), stored(values).decode_aligned());
            for (row, value) in values.iter().enumerate() {
                if let Some(found) = own.get(row) {
                    assert_eq!((found.value, found.scale), (value.value, value.scale));
                    decoded[0] += 1;
                }
                if let Some(found) = aligned.integer(row) {
                    assert_eq!(Some(found), value.at_scale(scale.into()), "{value:?} at {scale}");
                    decoded[1] += 1;
                }
            }
        }
        assert!(decoded[0] > 14_000 && decoded[1] > 5_000, "{decoded:?}");
    }

    #[test]
    fn keys_have_the_order_of_their_values() {
        let exact = |value: Wide| BigInt::from(value.value) * BigInt::from(10).pow((40 - value.scale) as u32);
        let neighbors = |value: Wide| [-1, 0, 1].map(|step| Wide { value: value.value + step, ..value });
        let mut keys = Vec::new();
        for values in Vec::from_iter(random_values(10_000).flat_map(neighbors)).chunks(100) {
            for (value, key) in values.iter().zip(stored(values).order_keys()) {
                assert_eq!(key, value.order_key());
                keys.extend((key != UNREADABLE).then(|| (exact(*value), key)));
            }
        }
        keys.sort();
        assert!(keys.len() > 20_000);
        for ((low, low_key), (high, high_key)) in keys.iter().zip(&keys[1..]) {
            let is_undecided = low_key == high_key && low_key % 2 != 0;
            assert!(low.cmp(high) == low_key.cmp(high_key) || is_undecided, "{low} {high}");
        }
    }
}
