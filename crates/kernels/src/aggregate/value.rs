//! A single value of any column.

use super::wire::{Reader, put};
use crate::batch::{Column, Values};
use orochi_encoding::Decimal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    Null,
    Word(i64),
    Decimal(Decimal),
    /// With its header, if it has one.
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    #[inline(always)]
    pub fn of(column: &'a Column, row: usize) -> Self {
        let place = column.place(row);
        match &column.values {
            _ if column.is_null(row) => Self::Null,
            Values::Words(words) => Self::Word(words[place]),
            Values::Truth(truth) => Self::Word(truth.contains(place).into()),
            Values::Decimals(decimals) => Self::Decimal(decimals.decimal(place)),
            Values::Bytes(bytes) => Self::Bytes(bytes.value(bytes.entry(place))),
        }
    }

    #[inline(always)]
    pub fn is_null(self) -> bool {
        matches!(self, Self::Null)
    }

    pub fn save(self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0),
            Self::Word(word) => {
                out.push(1);
                out.extend_from_slice(&word.to_le_bytes());
            }
            Self::Decimal(Decimal { value, scale }) => {
                out.extend_from_slice(&[2, scale]);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Self::Bytes(bytes) => {
                out.push(3);
                put(out, Some(bytes));
            }
        }
    }

    /// Reads what [`Self::save`] wrote. Bytes are not aligned.
    pub fn load(from: &mut Reader<'a>) -> Option<Self> {
        Some(match from.byte()? {
            0 => Self::Null,
            1 => Self::Word(from.word()?),
            2 => Self::Decimal(Decimal { scale: from.byte()?, value: from.word()? }),
            _ => Self::Bytes(from.value()??),
        })
    }
}

/// The microseconds, days and months of an `interval`.
#[inline]
pub fn interval_fields(image: &[u8]) -> (i64, i32, i32) {
    let bits = image.first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes));
    (bits as i64, (bits >> 64) as i32, (bits >> 96) as i32)
}

/// The microseconds by which intervals compare: a month has 30 days of 24 hours.
#[inline]
pub fn interval_span(image: &[u8]) -> i128 {
    let (time, days, months) = interval_fields(image);
    i128::from(i64::from(months) * 30 + i64::from(days)) * 86_400_000_000 + i128::from(time)
}
