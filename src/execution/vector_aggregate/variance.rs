//! Variance and standard deviation of integers and numerics, computed from exact sums with PostgreSQL's result scale.

use super::server::copied;
use crate::pg::executor::values::pointed_bytes;
use crate::pg::pg_sys::{self, Datum, Oid};
use orochi_encoding::NumericParts;
use orochi_kernels::aggregate::VarianceSums;

/// Bits of a numeric's header that only NaN and infinities have.
const SPECIAL: u16 = 0xc000;

/// What `numeric_stddev_internal` of numeric.c computes, by functions that can be called.
///
/// # Safety
/// Must run in a backend; the sums must be numerics with headers of four bytes.
pub unsafe fn numeric(spread: &VarianceSums) -> Datum {
    // SAFETY: the caller's promise; the functions are those of numerics.
    unsafe {
        let header =
            |image: &[u8]| image.get(4..).and_then(|rest| rest.first_chunk()).map_or(0, |b| u16::from_le_bytes(*b));
        if header(&spread.sum) & SPECIAL == SPECIAL {
            let mut nan = (6u32 << 2).to_le_bytes().to_vec();
            nan.extend_from_slice(&SPECIAL.to_le_bytes());
            return copied(&nan);
        }
        let call = |function: u32, a: Datum, b: Datum| {
            pg_sys::OidFunctionCall2Coll(Oid::from(function), pg_sys::InvalidOid, a, b)
        };
        let single = |function: u32, a: Datum| pg_sys::OidFunctionCall1Coll(Oid::from(function), pg_sys::InvalidOid, a);
        let number = |value: i64| single(pg_sys::F_NUMERIC_INT8, Datum::from(value));
        let [above, below] = if let Some(fraction) = spread.fraction() {
            fraction.map(|part| copied(&part))
        } else {
            let (sum, squares, count) = (copied(&spread.sum), copied(&spread.squares), spread.count as i64);
            let all = number(count);
            let above = call(
                pg_sys::F_NUMERIC_SUB,
                call(pg_sys::F_NUMERIC_MUL, all, squares),
                call(pg_sys::F_NUMERIC_MUL, sum, sum),
            );
            // Rounding may not make it negative.
            if call(pg_sys::F_NUMERIC_CMP, above, number(0)).value() as i32 <= 0 {
                return number(0);
            }
            [above, call(pg_sys::F_NUMERIC_MUL, all, number(if spread.sample { count - 1 } else { count }))]
        };
        let variance = call(pg_sys::F_NUMERIC_DIV, above, below);
        if !spread.root {
            return variance;
        }
        let Some(NumericParts::Finite { scale, weight, .. }) = NumericParts::of(pointed_bytes(variance, -1)) else {
            return variance;
        };
        let digits = i32::from(scale);
        // A root of k units in the last place is at least 1 / (8k + 6) units from a tie. With more guard digits than k has, rounding twice is exact.
        let guard_digits = (2 * (i32::from(weight) + 1) + digits).max(0) + 2;
        let round = |value: Datum, digits: i32| call(pg_sys::F_ROUND_NUMERIC_INT4, value, Datum::from(digits));
        round(single(pg_sys::F_SQRT_NUMERIC, round(variance, digits + guard_digits)), digits)
    }
}
