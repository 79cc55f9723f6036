//! Integer arithmetic with PostgreSQL's errors, raised only for selected rows.

use super::column::Operand;
use orochi_encoding::Selection;
use orochi_simd::{collect, kernel};

/// An operation on integers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntegerOp {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

/// What is wrong with the operands of some row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntegerFault {
    OutOfRange,
    DivisionByZero,
}

/// Applies a function to pairs; one value if both sides have one.
#[inline(always)]
pub(super) fn zip(a: Operand<'_>, b: Operand<'_>, f: impl Fn(i64, i64) -> i64) -> Vec<i64> {
    match (a, b) {
        (Operand::Each(a), Operand::Each(b)) => both(a, b, f),
        (Operand::Each(a), Operand::Same(b)) => each(a, |a| f(a, b)),
        (Operand::Same(a), Operand::Each(b)) => each(b, |b| f(a, b)),
        (Operand::Same(a), Operand::Same(b)) => vec![f(a, b)],
    }
}

kernel! {
    fn both<F: Fn(i64, i64) -> i64>(a: &[i64], b: &[i64], f: F) -> Vec<i64> {
        collect(a.iter().zip(b).map(|(a, b)| f(*a, *b)))
    }
}

kernel! {
    /// Applies a function to values.
    pub fn each<F: Fn(i64) -> i64>(values: &[i64], f: F) -> Vec<i64> {
        collect(values.iter().map(|value| f(*value)))
    }
}

kernel! {
    /// Of `first` and what is greater by multiples of `length`, the greatest that is not above each value. No value may be below `first`, or above it by 2^51 or more.
    ///
    /// Processors have no vector instructions for the division of integers. That of floats is off by one at most, and numbers below 2^52 become floats, and
    /// integers again, by the bits in front of them.
    pub fn multiples_below(values: &[i64], first: i64, length: i64) -> Vec<i64> {
        const EXPONENT_BITS: u64 = 0x4330 << 48;
        const DIGITS: u64 = (1 << 52) - 1;
        let (front, part) = (f64::from_bits(EXPONENT_BITS), 1.0 / length as f64);
        let below = |value: &i64| {
            let above = f64::from_bits(value.wrapping_sub(first) as u64 & DIGITS | EXPONENT_BITS) - front;
            let nearest = (above * part + front - front) * length as f64;
            let below = nearest - if nearest > above { length as f64 } else { 0.0 };
            first.wrapping_add(((below + front).to_bits() & DIGITS) as i64)
        };
        collect(values.iter().map(below))
    }
}

kernel! {
    fn any_of_both<F: Fn(i64, i64) -> bool>(a: &[i64], b: &[i64], f: F) -> bool {
        a.iter().zip(b).fold(false, |any, (a, b)| any | f(*a, *b))
    }
}

kernel! {
    /// Whether a condition holds for some value.
    pub(super) fn any_of_each<F: Fn(i64) -> bool>(values: &[i64], f: F) -> bool {
        values.iter().fold(false, |any, value| any | f(*value))
    }
}

kernel! {
    /// Whether a value needs more than so many bits, including its sign.
    fn any_exceeds(values: &[i64], bits: u8) -> bool {
        values.iter().fold(0, |all, value| all | value.wrapping_add(1 << (bits - 1))) >> bits != 0
    }
}

/// Both words as integers of a width of `bytes`.
fn exact(op: IntegerOp, a: i64, b: i64, bytes: u8) -> Result<i64, IntegerFault> {
    let value = match op {
        IntegerOp::Add => a.checked_add(b),
        IntegerOp::Subtract => a.checked_sub(b),
        IntegerOp::Multiply => a.checked_mul(b),
        IntegerOp::Divide | IntegerOp::Modulo if b == 0 => return Err(IntegerFault::DivisionByZero),
        IntegerOp::Divide => a.checked_div(b),
        // The remainder of the least integer by -1 does not fail in PostgreSQL.
        IntegerOp::Modulo => Some(a.wrapping_rem(b)),
    };
    value.filter(|value| fits(*value, bytes)).ok_or(IntegerFault::OutOfRange)
}

#[inline(always)]
fn fits(value: i64, bytes: u8) -> bool {
    match bytes {
        2 => value == i64::from(value as i16),
        4 => value == i64::from(value as i32),
        _ => true,
    }
}

/// The results for all rows, whose faults are those of `rows`, which must not be NULL. `bytes` is the width of the result.
pub fn integer_arithmetic(
    op: IntegerOp,
    bytes: u8,
    a: Operand<'_>,
    b: Operand<'_>,
    rows: &Selection,
) -> Result<Vec<i64>, IntegerFault> {
    if let (IntegerOp::Divide | IntegerOp::Modulo, Operand::Each(values), Operand::Same(divisor @ 1..)) = (op, a, b)
        && !any_of_each(values, |value| value >> 51 != 0)
    {
        return Ok(divide_small(values, divisor, op == IntegerOp::Modulo));
    }
    let out = match op {
        IntegerOp::Add => zip(a, b, i64::wrapping_add),
        IntegerOp::Subtract => zip(a, b, i64::wrapping_sub),
        IntegerOp::Multiply => zip(a, b, i64::wrapping_mul),
        IntegerOp::Divide => zip(a, b, |a, b| if b == 0 { 0 } else { a.wrapping_div(b) }),
        IntegerOp::Modulo => zip(a, b, |a, b| if b == 0 { 0 } else { a.wrapping_rem(b) }),
    };
    let suspect = match op {
        IntegerOp::Divide | IntegerOp::Modulo => any(a, b, |_, b| (b == 0) | (b == -1)),
        // Operands of the narrower widths do not overflow 64 bits, so that the result says it all.
        _ if bytes < 8 => any_exceeds(&out, bytes * 8),
        IntegerOp::Add => any(a, b, |a, b| (a ^ a.wrapping_add(b)) & (b ^ a.wrapping_add(b)) < 0),
        IntegerOp::Subtract => any(a, b, |a, b| (a ^ b) & (a ^ a.wrapping_sub(b)) < 0),
        IntegerOp::Multiply => any(a, b, |a, b| a.overflowing_mul(b).1),
    };
    if suspect {
        for row in rows.iter() {
            exact(op, a.get(row), b.get(row), bytes)?;
        }
    }
    Ok(out)
}

#[inline(always)]
fn any(a: Operand<'_>, b: Operand<'_>, f: impl Fn(i64, i64) -> bool) -> bool {
    match (a, b) {
        (Operand::Each(a), Operand::Each(b)) => any_of_both(a, b, f),
        (Operand::Each(a), Operand::Same(b)) => any_of_each(a, |a| f(a, b)),
        (Operand::Same(a), Operand::Each(b)) => any_of_each(b, |b| f(a, b)),
        (Operand::Same(a), Operand::Same(b)) => f(a, b),
    }
}

kernel! {
    /// Quotients or remainders of values from 0 to 2^51 by a positive divisor, computed like [`multiples_below`].
    fn divide_small(values: &[i64], divisor: i64, wants_remainder: bool) -> Vec<i64> {
        const EXPONENT_BITS: u64 = 0x4330 << 48;
        let front = f64::from_bits(EXPONENT_BITS);
        collect(values.iter().map(|value| {
            let float = f64::from_bits(*value as u64 | EXPONENT_BITS) - front;
            let nearest = ((float / divisor as f64 + front).to_bits() ^ EXPONENT_BITS) as i64;
            let rest = value.wrapping_sub(nearest.wrapping_mul(divisor));
            if wants_remainder { rest.wrapping_add(divisor & (rest >> 63)) } else { nearest.wrapping_add(rest >> 63) }
        }))
    }
}

kernel! {
    /// Copies the values of the selected rows.
    pub fn overwrite(target: &mut [i64], rows: &Selection, values: Operand<'_>) {
        for (block, (target, bits)) in target.chunks_mut(64).zip(rows.words()).enumerate().filter(|(_, (_, bits))| **bits != 0) {
            let set = |(bit, word): (usize, &mut i64), value: i64| *word ^= (*word ^ value) & -((bits >> (bit % 64) & 1) as i64);
            let words = target.iter_mut().enumerate();
            match values {
                Operand::Each(values) => words.zip(&values[block * 64..]).for_each(|(word, value)| set(word, *value)),
                Operand::Same(value) => words.for_each(|word| set(word, value)),
            }
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn run(op: IntegerOp, bytes: u8, a: &[i64], b: i64, rows: &[usize]) -> Result<Vec<i64>, IntegerFault> {
        let mut set = Selection::none();
        rows.iter().for_each(|row| set.insert(*row));
        integer_arithmetic(op, bytes, Operand::Each(a), Operand::Same(b), &set)
    }

    #[test]
    fn values_are_rounded_down() {
        let lengths = [1, 7, 1_000_000, 60_000_000, 3_600_000_000, 86_400_000_000, 604_800_000_000];
        for length in lengths {
            for first in [0, -31 * length, 700_000_000_000_000 / length * length] {
                let most = (1i64 << 51) / length - 1;
                let numbers = (0..300).chain((0..300).map(|n| most / 300 * n + n % 3)).chain([most - 1]);
                let values: Vec<i64> = numbers
                    .flat_map(|number| {
                        [0, 1, length / 2, length - 1].map(|more| first + number * length + more.min(length - 1))
                    })
                    .collect();
                let wanted: Vec<i64> = values.iter().map(|value| value - (value - first).rem_euclid(length)).collect();
                assert_eq!(multiples_below(&values, first, length), wanted, "{length} {first}");
            }
        }
    }

    #[test]
    fn only_rows_that_count_fail() {
        let max = i64::from(i32::MAX);
        assert_eq!(run(IntegerOp::Add, 4, &[1, max], 1, &[0, 1]), Err(IntegerFault::OutOfRange));
        assert_eq!(run(IntegerOp::Add, 4, &[1, max], 1, &[0]).map(|out| out[0]), Ok(2));
        assert_eq!(run(IntegerOp::Add, 8, &[1, i64::MAX], 1, &[1]), Err(IntegerFault::OutOfRange));
        assert_eq!(run(IntegerOp::Divide, 8, &[7, 1], 0, &[0]), Err(IntegerFault::DivisionByZero));
        assert_eq!(run(IntegerOp::Divide, 8, &[7, 1], 0, &[]).map(|out| out.len()), Ok(2));
        assert_eq!(run(IntegerOp::Divide, 8, &[i64::MIN], -1, &[0]), Err(IntegerFault::OutOfRange));
        assert_eq!(run(IntegerOp::Divide, 4, &[i64::from(i32::MIN)], -1, &[0]), Err(IntegerFault::OutOfRange));
        assert_eq!(run(IntegerOp::Modulo, 8, &[i64::MIN, -7], -1, &[0, 1]), Ok(vec![0, 0]));
        assert_eq!(run(IntegerOp::Multiply, 2, &[-181, 182], 181, &[0]).map(|out| out[0]), Ok(-32761));
    }
}
