//! Deforms row store images in place. An image is a heap tuple from `t_infomask2` onward.

use crate::pg::access::tuple::IMAGE_SKIP;
use crate::pg::executor::values;
use crate::pg::pg_sys;
use orochi_encoding::{Physical, next_value};
use std::ops::Range;

/// A column of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field<'a> {
    Null,
    /// The row is older than the column.
    Missing,
    /// The in-memory representation, with its header.
    Value(&'a [u8]),
}

#[derive(Debug, Clone, Copy)]
struct Column {
    number: usize,
    physical: Physical,
    /// The alignment of a fixed-length value.
    align: usize,
    wanted: bool,
    /// Where the value before it ends, if that is the same in all rows without NULLs.
    from: Option<usize>,
}

/// How the rows of a table are laid out, and which columns are wanted.
pub struct Layout {
    /// Up to the last one that is wanted.
    columns: Vec<Column>,
    /// Those that must be visited in rows without NULLs.
    steps: Vec<Column>,
}

impl Layout {
    /// A column without an entry in `wanted` is skipped.
    pub fn new(attributes: &[pg_sys::FormData_pg_attribute], wanted: impl Iterator<Item = bool>) -> Self {
        let mut end = Some(0);
        let mut columns: Vec<Column> = Vec::with_capacity(attributes.len());
        for (number, (attribute, wanted)) in attributes.iter().zip(wanted).enumerate() {
            let align = values::alignment(attribute.attalign);
            let physical = match attribute.attlen {
                -1 => Physical::Varlena { align },
                -2 => Physical::CString,
                len => Physical::Fixed { len: len as u16 },
            };
            let align = usize::from(align);
            columns.push(Column { number, physical, align, wanted, from: end });
            end = match physical {
                Physical::Fixed { len } => end.map(|end| end.next_multiple_of(align) + usize::from(len)),
                _ => None,
            };
        }
        columns.truncate(columns.iter().rposition(|column| column.wanted).map_or(0, |last| last + 1));
        let locates_next = |number: usize| columns.get(number + 1).is_some_and(|next| next.from.is_none());
        let steps = columns.iter().filter(|column| column.wanted || locates_next(column.number)).copied().collect();
        Self { columns, steps }
    }

    /// Calls `each` with the wanted columns of a row, in order. `None` if the image is damaged.
    #[inline]
    pub fn read<'a>(&self, image: &'a [u8], mut each: impl FnMut(usize, Field<'a>)) -> Option<()> {
        let [count_low, count_high, flags, _, start] = *image.first_chunk()?;
        let count = usize::from(u16::from_le_bytes([count_low, count_high]) & pg_sys::HEAP_NATTS_MASK as u16);
        let start = usize::from(start).checked_sub(IMAGE_SKIP)?;
        let data = image.get(start..)?;
        let has_nulls = u32::from(flags) & pg_sys::HEAP_HASNULL != 0;
        let nulls = if has_nulls { image.get(NULLS..start)? } else { &[] };
        let mut end = 0;
        for column in if has_nulls { &self.columns } else { &self.steps } {
            let field = if column.number >= count {
                Field::Missing
            } else if has_nulls && nulls.get(column.number / 8)? >> (column.number % 8) & 1 == 0 {
                Field::Null
            } else {
                let from = column.from.filter(|_| !has_nulls).unwrap_or(end);
                let value = column.value(data, from)?;
                end = value.end;
                if !column.wanted {
                    continue;
                }
                Field::Value(data.get(value)?)
            };
            // With a single call, the compiler inlines `each`.
            if column.wanted {
                each(column.number, field);
            }
        }
        Some(())
    }
}

/// Where the bitmap of NULLs begins in an image.
const NULLS: usize = values::MIN_IMAGE;

impl Column {
    /// The byte range of the value, if the previous one ends at `end`.
    #[inline]
    fn value(&self, data: &[u8], end: usize) -> Option<Range<usize>> {
        match self.physical {
            Physical::Fixed { len } => {
                // Alignments are powers of two, so a mask avoids the division.
                let start = (end + self.align - 1) & !(self.align - 1);
                Some(start..start + usize::from(len))
            }
            _ => next_value(self.physical, data, end),
        }
    }
}
