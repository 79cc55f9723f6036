//! Reads PostgreSQL's binary `jsonb` format (`utils/jsonb.h`) in place.
//!
//! A container has a header, an entry for each child, and the children's data. An object's keys precede its values, sorted by length and then by bytes.

use super::arguments::Output;
use orochi_encoding::canonical_numeric;
use orochi_kernels::batch::same_bytes;
use orochi_kernels::wide::Wide;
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
        const TYPES: [Type; 6] = [Type::String, Type::Number, Type::False, Type::True, Type::Null, Type::Container];
        let entry = self.entries.get(index)?;
        let r#type = *TYPES.get((u32::from_le_bytes(*entry) >> TYPE_SHIFT & 7) as usize)?;
        let aligned = if matches!(r#type, Type::Number | Type::Container) { (start + 3) & !3 } else { start };
        Some(Json { r#type, data: self.data.get(aligned..end_of(start, entry))? })
    }

    #[inline(always)]
    pub fn child(&self, index: usize) -> Option<Json<'a>> {
        let mut start = 0;
        for entry in self.entries.get(..index)?.iter().rev().map(|entry| u32::from_le_bytes(*entry)) {
            start += (entry & SIZE_MASK) as usize;
            if entry & HAS_END_OFFSET != 0 {
                break;
            }
        }
        self.child_at(index, start)
    }

    /// An array's elements, or an object's keys.
    #[inline(always)]
    pub fn children(self) -> impl Iterator<Item = Json<'a>> {
        (0..self.count).scan(0, move |next, index| {
            let start = std::mem::replace(next, end_of(*next, &self.entries[index]));
            self.child_at(index, start)
        })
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
        let (header, rest) = self.data.split_first_chunk().filter(|_| self.r#type == Type::Container)?;
        let header = u32::from_le_bytes(*header);
        let (count, is_object) = ((header & SIZE_MASK) as usize, header & IS_OBJECT != 0);
        let (entries, data) = rest.split_at_checked(count * if is_object { 8 } else { 4 })?;
        Some(Container { is_object, count, entries: entries.as_chunks().0, data })
    }

    pub fn number(self) -> Option<Wide> {
        (self.r#type == Type::Number).then(|| Wide::parse(self.data))?
    }

    /// Writes the content of a `jsonb` value.
    #[inline]
    pub fn write(self, output: &mut Output) -> Option<()> {
        if self.r#type != Type::Container {
            output.push(&(IS_ARRAY | IS_SCALAR | 1).to_le_bytes())?;
            output
                .push(&(HAS_END_OFFSET | (self.r#type as u32) << TYPE_SHIFT | self.data.len() as u32).to_le_bytes())?;
        }
        output.push(self.data)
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
