//! Reads and rewrites PostgreSQL's binary `jsonb` format (`utils/jsonb.h`).
//!
//! A container has a header, an entry for each child, and the children's data. An object's keys precede its values, sorted by length and then by bytes.

use crate::bytes::reserve;
use crate::{EncodingError, Result, canonical_numeric, same_bytes};
use std::cmp::Ordering;

/// The count in a header, and the length or end offset in an entry.
const SIZE_MASK: u32 = 0x0fff_ffff;
const IS_SCALAR: u32 = 0x1000_0000;
const IS_OBJECT: u32 = 0x2000_0000;
const IS_ARRAY: u32 = 0x4000_0000;
const HAS_END_OFFSET: u32 = 0x8000_0000;
const TYPE_SHIFT: u32 = 28;
/// Larger objects use binary search.
const MAX_LINEAR_KEYS: usize = 32;

#[derive(Clone, Copy, PartialEq)]
pub enum Type {
    String,
    Number,
    False,
    True,
    Null,
    Container,
    /// Only in residuals: the number of the subcolumn that has the value.
    Moved,
    /// Only in residuals: an object that may have moved values.
    Residual,
}

impl Type {
    #[inline(always)]
    fn is_aligned(self) -> bool {
        matches!(self, Self::Number | Self::Container | Self::Residual)
    }
}

#[derive(Clone, Copy)]
pub struct Json<'a> {
    pub r#type: Type,
    pub data: &'a [u8],
}

#[derive(Clone, Copy)]
pub struct Container<'a> {
    pub is_object: bool,
    /// Elements or pairs.
    pub count: usize,
    whole: &'a [u8],
    entries: &'a [[u8; 4]],
    data: &'a [u8],
}

/// Where a child ends, given where it starts.
#[inline(always)]
fn end_of(start: usize, entry: &[u8; 4]) -> usize {
    let entry = u32::from_le_bytes(*entry);
    (entry & SIZE_MASK) as usize + if entry & HAS_END_OFFSET == 0 { start } else { 0 }
}

impl<'a> Container<'a> {
    #[inline(always)]
    fn child_at(&self, index: usize, start: usize) -> Option<Json<'a>> {
        const TYPES: [Type; 8] = [
            Type::String,
            Type::Number,
            Type::False,
            Type::True,
            Type::Null,
            Type::Container,
            Type::Moved,
            Type::Residual,
        ];
        let entry = self.entries.get(index)?;
        let r#type = *TYPES.get((u32::from_le_bytes(*entry) >> TYPE_SHIFT & 7) as usize)?;
        let aligned = if r#type.is_aligned() { (start + 3) & !3 } else { start };
        Some(Json { r#type, data: self.data.get(aligned..end_of(start, entry))? })
    }

    #[inline(always)]
    pub fn child(&self, index: usize) -> Option<Json<'a>> {
        self.child_at(index, self.start_of(index)?)
    }

    #[inline(always)]
    fn start_of(&self, index: usize) -> Option<usize> {
        let mut start = 0;
        for entry in self.entries.get(..index)?.iter().rev().map(|entry| u32::from_le_bytes(*entry)) {
            start += (entry & SIZE_MASK) as usize;
            if entry & HAS_END_OFFSET != 0 {
                break;
            }
        }
        Some(start)
    }

    /// An array's elements, or an object's keys.
    #[inline(always)]
    pub fn children(self) -> impl Iterator<Item = Json<'a>> {
        self.children_from(0)
    }

    #[inline(always)]
    fn children_from(self, first: usize) -> impl Iterator<Item = Json<'a>> {
        (first..first + self.count).scan(self.start_of(first).unwrap_or(0), move |next, index| {
            let start = std::mem::replace(next, end_of(*next, self.entries.get(index)?));
            self.child_at(index, start)
        })
    }

    /// An object's keys and values.
    pub fn members(self) -> impl Iterator<Item = (&'a [u8], Json<'a>)> {
        self.children().map(|key| key.data).zip(self.children_from(self.count))
    }

    /// Appends an object with the same keys. `write` appends the replacement of each value, and returns its type.
    #[inline(always)]
    pub(super) fn rewrite(
        self,
        out: &mut Vec<u8>,
        mut write: impl FnMut(Json<'a>, &mut Vec<u8>) -> Result<Type>,
    ) -> Result<()> {
        let mut start = self.start_of(self.count).ok_or_else(malformed)?;
        let head = self.whole.get(..4 + 8 * self.count + start).ok_or_else(malformed)?;
        append(out, head, true)?;
        let (entries, data) = (out.len() - head.len() + 4, out.len() - start);
        for (index, entry) in self.entries.iter().enumerate().skip(self.count) {
            let before = out.len();
            let r#type = write(self.child_at(index, start).ok_or_else(malformed)?, out)?;
            start = end_of(start, entry);
            let has_offset = u32::from_le_bytes(*entry) & HAS_END_OFFSET;
            let size = out.len() - if has_offset == 0 { before } else { data };
            let entry = has_offset | (r#type as u32) << TYPE_SHIFT | size as u32;
            out[entries + 4 * index..][..4].copy_from_slice(&entry.to_le_bytes());
        }
        Ok(())
    }

    /// The value of an object's key.
    #[inline(always)]
    pub fn get(&self, key: &[u8]) -> Option<Json<'a>> {
        if self.count > MAX_LINEAR_KEYS {
            return self.search(key);
        }
        let mut start = 0;
        for (index, entry) in self.entries[..self.count].iter().enumerate() {
            let end = end_of(start, entry);
            if end.wrapping_sub(start) == key.len() && same_bytes(self.data.get(start..end)?, key) {
                return self.child(self.count + index);
            }
            start = end;
        }
        None
    }

    fn search(&self, key: &[u8]) -> Option<Json<'a>> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = (low + high) / 2;
            let other = self.child(middle)?.data;
            match (other.len(), other).cmp(&(key.len(), key)) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return self.child(self.count + middle),
                Ordering::Greater => high = middle,
            }
        }
        None
    }
}

impl<'a> Json<'a> {
    /// From the content of a `jsonb` value, which wraps a scalar in an array.
    #[inline(always)]
    pub fn root(data: &'a [u8]) -> Option<Self> {
        let root = Self { r#type: Type::Container, data };
        if u32::from_le_bytes(*data.first_chunk()?) & IS_SCALAR == 0 { Some(root) } else { root.container()?.child(0) }
    }

    #[inline(always)]
    pub fn container(self) -> Option<Container<'a>> {
        let (header, rest) =
            self.data.split_first_chunk().filter(|_| matches!(self.r#type, Type::Container | Type::Residual))?;
        let header = u32::from_le_bytes(*header);
        let (count, is_object) = ((header & SIZE_MASK) as usize, header & IS_OBJECT != 0);
        let (entries, data) = rest.split_at_checked(count * if is_object { 8 } else { 4 })?;
        Some(Container { is_object, count, whole: self.data, entries: entries.as_chunks().0, data })
    }

    #[inline(always)]
    pub fn object(self) -> Option<Container<'a>> {
        self.container().filter(|container| container.is_object)
    }

    /// What precedes a scalar's data in the content of a `jsonb` value.
    #[inline(always)]
    pub fn scalar_header(self) -> [u8; 8] {
        bytemuck::cast([
            IS_ARRAY | IS_SCALAR | 1,
            HAS_END_OFFSET | (self.r#type as u32) << TYPE_SHIFT | self.data.len() as u32,
        ])
    }

    /// Appends the value as the child of a container.
    #[inline(always)]
    pub(super) fn append_to(self, out: &mut Vec<u8>) -> Result<Type> {
        append(out, self.data, self.r#type.is_aligned()).map(|()| self.r#type)
    }

    /// `@>`, except that an array does not contain a bare scalar. Recurses as deep as `other` is nested.
    #[inline(always)]
    pub fn contains(self, other: Json<'_>) -> bool {
        self.r#type == other.r#type
            && match self.r#type {
                Type::Container => self.contains_children(other),
                Type::Number => canonical_numeric(self.data) == canonical_numeric(other.data),
                _ => same_bytes(self.data, other.data),
            }
    }

    fn contains_children(self, other: Json<'_>) -> bool {
        let (Some(own), Some(other)) = (self.container(), other.container()) else { return false };
        match (own.is_object, other.is_object) {
            (true, true) => other.children().enumerate().all(|(index, key)| {
                own.get(key.data).zip(other.child(other.count + index)).is_some_and(|(own, other)| own.contains(other))
            }),
            (false, false) => other.children().all(|wanted| own.children().any(|element| element.contains(wanted))),
            _ => false,
        }
    }
}

#[cold]
pub(super) fn malformed() -> EncodingError {
    EncodingError::inconsistent("jsonb value", "invalid container or subcolumn reference")
}

/// Appends bytes, optionally at a multiple of four.
#[inline(always)]
pub(super) fn append(out: &mut Vec<u8>, bytes: &[u8], is_aligned: bool) -> Result<()> {
    if out.capacity() - out.len() < bytes.len() + 4 {
        reserve(out, bytes.len() + 4)?;
    }
    if is_aligned {
        out.extend_from_slice(&[0; 4]);
        out.truncate((out.len() - 1) & !3);
    }
    out.extend_from_slice(bytes);
    Ok(())
}

/// Appends an aligned four-byte varlena header, and the content that `write` appends.
#[inline(always)]
pub(super) fn append_varlena(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Result<()>) -> Result<()> {
    append(out, &[0; 4], true)?;
    let start = out.len() - 4;
    write(out)?;
    let header = ((out.len() - start) as u32) << 2;
    out[start..][..4].copy_from_slice(&header.to_le_bytes());
    Ok(())
}
