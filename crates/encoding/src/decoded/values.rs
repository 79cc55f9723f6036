//! Sequences of variable-length values in their in-memory layout, traversed by their headers.

use std::ops::Range;

use crate::bytes::align_up;
use crate::types::Physical;

/// Length that the header of a variable-length value states, header included; `None` if it is cut off or stands for a
/// value that is stored elsewhere.
#[inline]
pub(crate) fn varlena_len(bytes: &[u8]) -> Option<usize> {
    match *bytes.first()? {
        0x01 => None,
        short if short & 1 == 1 => Some(usize::from(short >> 1)),
        _ => Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize >> 2),
    }
}

/// The length of a pointer into a TOAST table, which equals its tag. Batches can hold such pointers, but stripes never do.
#[inline]
fn toast_pointer_len(bytes: &[u8]) -> Option<usize> {
    const VARTAG_ONDISK: u8 = 18;
    bytes.starts_with(&[0x01, VARTAG_ONDISK]).then_some(VARTAG_ONDISK.into())
}

/// The value at the front of the bytes, with its header or NUL byte.
#[inline]
pub fn value_at(physical: Physical, bytes: &[u8]) -> Option<&[u8]> {
    match physical {
        Physical::Fixed { len } => bytes.get(..usize::from(len)),
        Physical::Varlena { .. } => bytes.get(..varlena_len(bytes).or_else(|| toast_pointer_len(bytes))?),
        Physical::CString => bytes.split_inclusive(|byte| *byte == 0).next(),
    }
}

/// What follows the header of a variable-length value that PostgreSQL has not compressed.
#[inline]
pub fn varlena_content(value: &[u8]) -> Option<&[u8]> {
    match *value.first()? {
        0x01 => None,
        short if short & 1 == 1 => value.get(1..usize::from(short >> 1)),
        long if long & 2 == 0 => value.get(4..varlena_len(value)?),
        _ => None,
    }
}

/// Whether PostgreSQL has compressed the value that begins at `start`.
#[inline]
pub(crate) fn is_compressed(physical: Physical, data: &[u8], start: usize) -> bool {
    matches!(physical, Physical::Varlena { .. }) && data.get(start).is_some_and(|byte| byte & 3 == 2)
}

/// Where the value begins whose predecessor ends at `end`. No header starts with a zero byte where padding is needed, for a short one is
/// odd and a long one is padded.
#[inline]
pub(crate) fn skip_padding(data: &[u8], end: usize, align: u8) -> usize {
    if data.get(end) == Some(&0) { align_up(end, usize::from(align)) } else { end }
}

/// Where the value lies that follows the one that ends at `end`, if a whole one does.
#[inline]
pub fn next_value(physical: Physical, data: &[u8], end: usize) -> Option<Range<usize>> {
    let range = match physical {
        Physical::Fixed { .. } => return None,
        Physical::Varlena { align } => {
            let start = skip_padding(data, end, align);
            let rest = data.get(start..)?;
            let len = varlena_len(rest)?;
            let long = rest.first()? & 1 == 0;
            if long && (len < 4 || !start.is_multiple_of(usize::from(align))) {
                return None;
            }
            start..start.checked_add(len)?
        }
        Physical::CString => {
            let len = data.get(end..)?.iter().position(|byte| *byte == 0)?;
            end..end + len + 1
        }
    };
    (range.end <= data.len()).then_some(range)
}

/// Bytes of padding in front of `value` in data of `len` bytes.
#[inline]
pub(crate) fn padding(physical: Physical, value: &[u8], len: usize) -> usize {
    match physical {
        Physical::Varlena { align } if value.first().is_some_and(|byte| byte & 1 == 0) => {
            align_up(len, usize::from(align)) - len
        }
        _ => 0,
    }
}
