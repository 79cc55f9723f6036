//! Maps the operands of range clauses to order-preserving integers.

use crate::execution::expression::Datums;
use crate::pg::catalog::BuiltinType;
use crate::pg::pg_sys::{self, Oid};
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::batch::{Column, MAX_ROWS, Values};

/// The ordinals of equal numerics differ by less than this, because of rounding.
pub const NUMERIC_TOLERANCE: i64 = 64;

/// How one operand becomes comparable with the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conversion {
    Identity,
    Float4,
    Float8,
    /// The only approximate conversion.
    Numeric,
    DateToTimestamp,
    DateToTimestamptz,
    TimestampToTimestamptz,
}

impl Conversion {
    /// For a value of type `own` that is compared with one of type `other`.
    pub fn of(own: Oid, other: Oid) -> Option<Self> {
        Some(match (BuiltinType::of(own)?, BuiltinType::of(other)) {
            (BuiltinType::Date, Some(BuiltinType::Timestamp)) => Self::DateToTimestamp,
            (BuiltinType::Date, Some(BuiltinType::TimestampTz)) => Self::DateToTimestamptz,
            (BuiltinType::Timestamp, Some(BuiltinType::TimestampTz)) => Self::TimestampToTimestamptz,
            (
                BuiltinType::Int2
                | BuiltinType::Int4
                | BuiltinType::Int8
                | BuiltinType::Date
                | BuiltinType::Time
                | BuiltinType::Timestamp
                | BuiltinType::TimestampTz,
                _,
            ) => Self::Identity,
            (BuiltinType::Float4, _) => Self::Float4,
            (BuiltinType::Float8, _) => Self::Float8,
            (BuiltinType::Numeric, _) => Self::Numeric,
            _ => return None,
        })
    }

    /// Converts rows that are not null. The column must have the type for which the conversion was chosen.
    pub fn apply(self, column: &Column, rows: &Selection, out: &mut [i64; MAX_ROWS]) {
        let Some(words) = column.words() else { return of_numerics(column, rows, out) };
        match self {
            Self::Identity | Self::Numeric => rows.iter().for_each(|row| out[row] = words.get(row)),
            Self::Float4 => {
                rows.iter().for_each(|row| out[row] = of_float(f32::from_bits(words.get(row) as u32).into()))
            }
            Self::Float8 => rows.iter().for_each(|row| out[row] = of_float(f64::from_bits(words.get(row) as u64))),
            _ => {
                let mut recent = [None; 256];
                for row in rows.iter() {
                    let time = words.get(row);
                    out[row] = match &mut recent[time as usize % 256] {
                        Some((seen, ordinal)) if *seen == time => *ordinal,
                        slot => slot.insert((time, self.of_time(time))).1,
                    };
                }
            }
        }
    }

    /// As in PostgreSQL's comparisons, a time that is out of range sorts between the finite values and infinity.
    fn of_time(self, time: i64) -> i64 {
        let mut overflow = 0;
        // SAFETY: the functions accept any value, and report overflow through the pointer to a local.
        let converted = unsafe {
            match self {
                Self::DateToTimestamp => pg_sys::date2timestamp_opt_overflow(time as i32, &mut overflow),
                Self::DateToTimestamptz => pg_sys::date2timestamptz_opt_overflow(time as i32, &mut overflow),
                _ => pg_sys::timestamp2timestamptz_opt_overflow(time, &mut overflow),
            }
        };
        match overflow {
            0 => converted,
            1.. => i64::MAX - 1,
            _ => i64::MIN + 1,
        }
    }
}

/// Both zeros are equal, and NaN is greater than any other value.
fn of_float(value: f64) -> i64 {
    let magnitude = value.abs().to_bits() as i64;
    if value.is_nan() {
        i64::MAX
    } else if value < 0.0 {
        -magnitude
    } else {
        magnitude
    }
}

fn of_numerics(column: &Column, rows: &Selection, out: &mut [i64; MAX_ROWS]) {
    if let Some((decimals, integers)) = column.decimals() {
        let unit = 10f64.powi(-i32::from(decimals.scale));
        return rows.iter().for_each(|row| out[row] = of_float(integers.get(row) as f64 * unit));
    }
    let Values::Bytes(bytes) = &column.values else { return };
    let datums = Datums::new(column, rows, MAX_ROWS);
    for row in rows.iter() {
        out[row] = of_float(match Decimal::parse(bytes.value(bytes.entry(column.place(row)))) {
            Some(decimal) => decimal.value as f64 * 10f64.powi(-i32::from(decimal.scale)),
            // SAFETY: the datum is a numeric that is not null.
            None => unsafe { pgrx::direct_function_call(pg_sys::numeric_float8_no_overflow, &[Some(datums.get(row))]) }
                .unwrap_or(f64::NAN),
        });
    }
}
