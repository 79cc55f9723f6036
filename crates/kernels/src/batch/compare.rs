//! Comparisons.

use super::column::{Decimals, Operand};
use super::decimals::rescaled;
use super::integers::{any_of_each, each};
use orochi_encoding::{Selection, same_bytes};
use orochi_simd::{bits, kernel};
use std::cmp::Ordering;

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    Less,
    LessOrEqual,
    Equal,
    GreaterOrEqual,
    Greater,
    NotEqual,
}

impl Comparison {
    /// The one that holds when the sides are exchanged.
    pub fn reversed(self) -> Self {
        match self {
            Comparison::Less => Comparison::Greater,
            Comparison::LessOrEqual => Comparison::GreaterOrEqual,
            Comparison::GreaterOrEqual => Comparison::LessOrEqual,
            Comparison::Greater => Comparison::Less,
            Comparison::Equal | Comparison::NotEqual => self,
        }
    }

    /// Whether it is true of values in this order.
    #[inline]
    pub fn holds(self, order: Ordering) -> bool {
        match self {
            Comparison::Less => order.is_lt(),
            Comparison::LessOrEqual => order.is_le(),
            Comparison::Equal => order.is_eq(),
            Comparison::GreaterOrEqual => order.is_ge(),
            Comparison::Greater => order.is_gt(),
            Comparison::NotEqual => order.is_ne(),
        }
    }
}

/// The rows, of as many, in which a condition on both values holds.
#[inline(always)]
fn select(a: Operand<'_>, b: Operand<'_>, rows: usize, holds: impl Fn(i64, i64) -> bool) -> Selection {
    match (a, b) {
        (Operand::Each(a), Operand::Each(b)) => Selection::from_words(where_both(a, b, holds)),
        (Operand::Each(a), Operand::Same(b)) => Selection::from_words(where_each(a, |a| holds(a, b))),
        (Operand::Same(a), Operand::Each(b)) => Selection::from_words(where_each(b, |b| holds(a, b))),
        (Operand::Same(a), Operand::Same(b)) if holds(a, b) => Selection::first(rows),
        (Operand::Same(_), Operand::Same(_)) => Selection::none(),
    }
}

kernel! {
    /// The bits of the rows whose value meets a condition.
    fn where_each<F: Fn(i64) -> bool>(values: &[i64], holds: F) -> [u64; 16] {
        let mut words = [0; 16];
        let (whole, rest) = values.as_chunks::<64>();
        for (word, values) in words.iter_mut().zip(whole) {
            *word = bits(values, |value| holds(*value));
        }
        if let Some(word) = words.get_mut(whole.len()) {
            *word = rest.iter().enumerate().fold(0, |word, (bit, value)| word | u64::from(holds(*value)) << bit);
        }
        words
    }
}

kernel! {
    /// The bits of the rows whose two values meet a condition.
    fn where_both<F: Fn(i64, i64) -> bool>(a: &[i64], b: &[i64], holds: F) -> [u64; 16] {
        let mut words = [0; 16];
        for (word, (a, b)) in words.iter_mut().zip(a.chunks(64).zip(b.chunks(64))) {
            *word = a.iter().zip(b).enumerate().fold(0, |word, (bit, (a, b))| word | u64::from(holds(*a, *b)) << bit);
        }
        words
    }
}

/// Rows in which a comparison of integers is true. NULLs are the caller's business.
pub fn compare_words(op: Comparison, a: Operand<'_>, b: Operand<'_>, rows: usize) -> Selection {
    match op {
        Comparison::Less => select(a, b, rows, |a, b| a < b),
        Comparison::LessOrEqual => select(a, b, rows, |a, b| a <= b),
        Comparison::Equal => select(a, b, rows, |a, b| a == b),
        Comparison::GreaterOrEqual => select(a, b, rows, |a, b| a >= b),
        Comparison::Greater => select(a, b, rows, |a, b| a > b),
        Comparison::NotEqual => select(a, b, rows, |a, b| a != b),
    }
}

/// Microseconds of a day.
const DAY: i64 = 86_400_000_000;
/// Days before and after 2000 whose microseconds are a timestamp.
const DAYS: i64 = 100_000_000;

/// The same of dates, as days, and timestamps, as microseconds, both since 2000; `None` if a date is too far away, or infinite.
pub fn compare_days(
    op: Comparison,
    dates: Operand<'_>,
    moments: Operand<'_>,
    date_first: bool,
    rows: usize,
) -> Option<Selection> {
    let far = |day: i64| !(-DAYS..=DAYS).contains(&day);
    let midnights;
    let (dates, moments) = match (dates, moments) {
        // Midnight, as in `date '2024-01-01' + interval '1 year'`, compares like its date.
        (_, Operand::Same(moment)) if moment % DAY == 0 => (dates, Operand::Same(moment / DAY)),
        (Operand::Each(days), _) => {
            if any_of_each(days, far) {
                return None;
            }
            midnights = each(days, |day| day * DAY);
            (Operand::Each(&midnights), moments)
        }
        (Operand::Same(day), _) if far(day) => return None,
        (Operand::Same(day), _) => (Operand::Same(day * DAY), moments),
    };
    let (left, right) = if date_first { (dates, moments) } else { (moments, dates) };
    Some(compare_words(op, left, right, rows))
}

/// The same of floats, of which both sides give the value in a row: NaN equals NaN and is greatest.
pub fn compare_doubles(op: Comparison, a: impl Fn(usize) -> f64, b: impl Fn(usize) -> f64, rows: usize) -> Selection {
    let mut words = [0u64; 16];
    for row in 0..rows {
        words[row / 64 % 16] |= u64::from(op.holds(double_order(a(row), b(row)))) << (row % 64);
    }
    Selection::from_words(words)
}

/// Rows whose float compares with a constant, which is no NaN. `value` takes the float out of its word.
pub fn compare_with_double(op: Comparison, words: &[i64], value: impl Fn(i64) -> f64, with: f64) -> Selection {
    // NaN is greater than the constant.
    Selection::from_words(match op {
        Comparison::Less => where_each(words, |word| value(word) < with),
        Comparison::LessOrEqual => where_each(words, |word| value(word) <= with),
        Comparison::Equal => where_each(words, |word| value(word) == with),
        Comparison::GreaterOrEqual => where_each(words, |word| (value(word) >= with) | value(word).is_nan()),
        Comparison::Greater => where_each(words, |word| (value(word) > with) | value(word).is_nan()),
        Comparison::NotEqual => where_each(words, |word| value(word) != with),
    })
}

/// The order of floats in PostgreSQL.
#[inline]
pub fn double_order(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Rows in which a comparison of decimals is true.
pub fn compare_decimals(
    op: Comparison,
    (a, a_values): (&Decimals, Operand<'_>),
    (b, b_values): (&Decimals, Operand<'_>),
    rows: usize,
) -> Selection {
    if a.scale == b.scale {
        return compare_words(op, a_values, b_values, rows);
    }
    let scale = a.scale.max(b.scale);
    let scaled = (rescaled(a, a_values, scale), rescaled(b, b_values, scale));
    if let (Some(a), Some(b)) = &scaled {
        return compare_words(op, a.operand(), b.operand(), rows);
    }
    let wide = |value: i64, from: u8| i128::from(value) * 10i128.pow(u32::from(scale - from));
    let mut set = Selection::none();
    for row in 0..rows {
        let order = wide(a_values.get(row), a.scale).cmp(&wide(b_values.get(row), b.scale));
        if op.holds(order) {
            set.insert(row);
        }
    }
    set
}

/// Rows of a selection whose bytes are those of a constant, or are not.
pub fn equal_bytes<'a>(wanted: bool, rows: &Selection, of: impl Fn(usize) -> &'a [u8], constant: &[u8]) -> Selection {
    let mut equal = rows.filter(|row| of(row).len() == constant.len());
    if !constant.is_empty() {
        equal = equal.filter(|row| same_bytes(of(row), constant));
    }
    if wanted { equal } else { rows.and_not(&equal) }
}

/// Rows of a selection in which a comparison of bytes, as unsigned, is true.
pub fn compare_bytes<'a>(
    op: Comparison,
    rows: &Selection,
    a: impl Fn(usize) -> &'a [u8],
    b: impl Fn(usize) -> &'a [u8],
) -> Selection {
    rows.filter(|row| op.holds(a(row).cmp(b(row))))
}
