//! Iterates over the elements of arrays in PostgreSQL's formats. `content` is always the value without its varlena header.

use crate::execution::expression::Gatherer;
use crate::pg::error::OrochiError;
use orochi_encoding::{Physical, value_at};

const VARLENA_HEADER: usize = 4;

fn word(content: &[u8], index: usize) -> u32 {
    content.get(index * 4..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_ne_bytes(*bytes))
}

fn truncated() -> OrochiError {
    OrochiError::Internal("array element extends beyond the end of its array".into())
}

fn push_null(out: &mut Gatherer) -> Result<(), OrochiError> {
    // SAFETY: NULL is a value of any type.
    unsafe { out.push(None) }
}

/// How the elements of an array type are stored.
#[derive(Clone, Copy)]
pub struct Layout {
    pub physical: Physical,
    pub align: usize,
}

/// A position in an SQL array (utils/array.h).
pub struct ArrayCursor {
    layout: Layout,
    index: usize,
    count: usize,
    bitmap: Option<usize>,
    /// Counted from the varlena header, as alignment is.
    offset: usize,
}

impl ArrayCursor {
    pub fn new(content: &[u8], layout: Layout) -> Self {
        let (dimensions, data) = (word(content, 0) as usize, word(content, 1) as usize);
        let count =
            if dimensions == 0 { 0 } else { (0..dimensions).map(|at| word(content, 3 + at) as usize).product() };
        let header = 12 + 8 * dimensions;
        Self {
            layout,
            index: 0,
            count,
            bitmap: (data != 0).then_some(header),
            offset: data.max(VARLENA_HEADER + header),
        }
    }

    /// Appends the next element; false at the end.
    #[inline]
    pub fn next(&mut self, content: &[u8], out: &mut Gatherer) -> Result<bool, OrochiError> {
        if self.index == self.count {
            return Ok(false);
        }
        if self
            .bitmap
            .and_then(|start| content.get(start + self.index / 8))
            .is_some_and(|bits| bits >> (self.index % 8) & 1 == 0)
        {
            push_null(out)?;
        } else {
            let value = content
                .get(self.offset - VARLENA_HEADER..)
                .and_then(|tail| value_at(self.layout.physical, tail))
                .ok_or_else(truncated)?;
            self.offset = (self.offset + value.len() + self.layout.align - 1) & !(self.layout.align - 1);
            out.push_stored(value)?;
        }
        self.index += 1;
        Ok(true)
    }
}

// The bits of container headers and of entries (utils/jsonb.h).
const LENGTH_MASK: u32 = 0x0fff_ffff;
const IS_SCALAR: u32 = 0x1000_0000;
const IS_ARRAY: u32 = 0x4000_0000;
const HAS_OFFSET: u32 = 0x8000_0000;
const TYPE_MASK: u32 = 0x7000_0000;
const STRING: u32 = 0;
const NUMERIC: u32 = 0x1000_0000;
const NULL: u32 = 0x4000_0000;
const CONTAINER: u32 = 0x5000_0000;

/// A position in a jsonb array.
pub struct JsonbCursor {
    as_text: bool,
    index: usize,
    count: usize,
    offset: usize,
}

impl JsonbCursor {
    /// `None` if the value is no array, or if text is wanted of an element that would have to be formatted.
    pub fn new(content: &[u8], as_text: bool) -> Option<Self> {
        let count = (word(content, 0) & LENGTH_MASK) as usize;
        let is_supported = word(content, 0) & !LENGTH_MASK == IS_ARRAY
            && (!as_text || (1..=count).all(|at| matches!(word(content, at) & TYPE_MASK, STRING | NULL)));
        is_supported.then_some(Self { as_text, index: 0, count, offset: 0 })
    }

    /// Appends the next element; false at the end.
    pub fn next(&mut self, content: &[u8], scratch: &mut Vec<u8>, out: &mut Gatherer) -> Result<bool, OrochiError> {
        if self.index == self.count {
            return Ok(false);
        }
        self.index += 1;
        let (entry, data) = (word(content, self.index), 4 + 4 * self.count);
        let kind = entry & TYPE_MASK;
        let start = if matches!(kind, NUMERIC | CONTAINER) { self.offset.next_multiple_of(4) } else { self.offset };
        self.offset = (entry & LENGTH_MASK) as usize + if entry & HAS_OFFSET == 0 { self.offset } else { 0 };
        let value = content.get(data + start..data + self.offset).ok_or_else(truncated)?;
        if self.as_text && kind == NULL {
            push_null(out)?;
        } else if self.as_text || kind == CONTAINER {
            out.push_text(value)?;
        } else {
            // A scalar is stored as an array of one element.
            scratch.clear();
            scratch.extend((IS_ARRAY | IS_SCALAR | 1).to_ne_bytes());
            scratch.extend((HAS_OFFSET | kind | value.len() as u32).to_ne_bytes());
            scratch.extend_from_slice(value);
            out.push_text(scratch)?;
        }
        Ok(true)
    }
}
