//! Lazy conversion of numbers to `text` or `jsonb`.
//!
//! In `(doc ->> 'price')::numeric`, a scan can extract the text early, but the cast may fail and has to wait for joins and conditions.
//! The text is therefore written only if something reads it, and a cast takes the original numbers.

use super::{Bytes, Column, Decimals, Memory, Values};
use orochi_encoding::json::{Json, Type};
use orochi_encoding::{Decimal, Physical, Selection};
use std::cell::OnceCell;
use std::rc::Rc;

/// The space for each value, which has a one-byte header.
const STRIDE: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NumberFormat {
    Text,
    Jsonb,
}

#[derive(Debug)]
pub struct NumberTexts {
    numbers: Decimals,
    /// The other entries read as zero.
    used: Selection,
    format: NumberFormat,
    bytes: OnceCell<Vec<[u8; STRIDE]>>,
}

impl NumberTexts {
    /// The values of some rows, which must be [small](Decimal::is_small). Numbers from a narrow range yield a dictionary.
    pub fn values(mut numbers: Decimals, rows: &Selection, format: NumberFormat) -> Values {
        let ((low, high), mut used, mut codes) = (numbers.bounds(), *rows, None);
        if numbers.shown.is_none() && high.abs_diff(low) < rows.count() as u64 / 4 {
            codes = Some(numbers.integers.iter().map(|integer| integer.wrapping_sub(low) as u16).collect());
            numbers = Decimals::within(Vec::from_iter(low..=high), numbers.scale, (low, high));
            used = Selection::first(numbers.integers.len());
        }
        let starts = (0..numbers.integers.len() as u32).map(|entry| entry.wrapping_mul(STRIDE as u32)).collect();
        let memory = Rc::new(Memory::Numbers(Box::new(Self { numbers, used, format, bytes: OnceCell::new() })));
        Values::Bytes(Bytes { memory, physical: Physical::Varlena { align: 4 }, starts, codes })
    }

    /// The numbers behind a column that was derived from [`Self::values`].
    pub fn numbers_of(column: &Column) -> Option<Column> {
        let bytes = column.bytes().filter(|_| !column.same)?;
        let Memory::Numbers(texts) = &*bytes.memory else { return None };
        let mut entries = Vec::from_iter(bytes.starts.iter().map(|start| start / STRIDE as u32));
        if let Some(codes) = &bytes.codes {
            entries = codes.iter().map(|code| entries.get(usize::from(*code)).copied().unwrap_or(0)).collect();
        }
        let all = Column { values: Values::Decimals(texts.numbers.clone()), nulls: Selection::none(), same: false };
        let is_unchanged = entries.len() == texts.numbers.integers.len()
            && entries.iter().zip(0..entries.len() as u32).fold(true, |all, (entry, row)| all & (*entry == row));
        Some(Column { nulls: column.nulls, ..if is_unchanged { all } else { all.take(&entries) } })
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.integers.len() * STRIDE
    }

    #[inline(never)]
    pub(super) fn bytes(&self) -> &[u8] {
        let write = if self.format == NumberFormat::Text { decimal_text } else { jsonb };
        let write_all = || {
            let mut all = vec![write(Decimal { value: 0, scale: 0 }); self.numbers.integers.len()];
            self.used.iter().for_each(|entry| all[entry] = write(self.numbers.decimal(entry)));
            all
        };
        self.bytes.get_or_init(write_all).as_flattened()
    }
}

/// What `numeric_out` prints for a [small](Decimal::is_small) decimal, as a string with a one-byte header.
#[inline]
pub fn decimal_text(Decimal { value, scale }: Decimal) -> [u8; STRIDE] {
    let (mut out, mut rest, scale) = ([0; STRIDE], value.unsigned_abs(), usize::from(scale));
    let digits = (rest.max(1).ilog10() as usize).max(scale) + 1;
    let mut end = 1 + usize::from(value < 0) + digits + usize::from(scale > 0);
    (out[0], out[1]) = ((end as u8) << 1 | 1, b'-');
    for written in 1..=digits {
        end -= 1;
        out[end] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if written == scale {
            end -= 1;
            out[end] = b'.';
        }
    }
    out
}

fn jsonb(number: Decimal) -> [u8; STRIDE] {
    let (mut out, mut numeric) = ([0; STRIDE], [0; Decimal::MAX_LEN]);
    let len = number.render(&mut numeric);
    out[0] = (9 + len as u8) << 1 | 1;
    out[1..9].copy_from_slice(&Json { r#type: Type::Number, data: &numeric[..len] }.scalar_header());
    out[9..][..numeric.len()].copy_from_slice(&numeric);
    out
}
