//! The states of approximate aggregates. HyperLogLog takes a column of hashes, t-digest one of doubles.

use super::members::{Members, side_by_side};
use super::wire::{Reader, put};
use super::{OutOfMemory, grow};
use crate::batch::Operand;
use orochi_encoding::Selection;
use orochi_sketches::SketchKind;
use orochi_sketches::digest::Digest;
use orochi_sketches::distinct::Distinct;

#[derive(Debug, Clone, PartialEq)]
pub enum Sketch {
    Distinct(Distinct),
    Digest(Digest),
}

impl Sketch {
    fn new(kind: SketchKind) -> Self {
        match kind {
            SketchKind::HyperLogLog { precision } => Self::Distinct(Distinct::new(precision)),
            SketchKind::Digest { size } => Self::Digest(Digest::new(size)),
        }
    }

    #[inline]
    fn memory(&self) -> usize {
        match self {
            Self::Distinct(distinct) => distinct.memory(),
            Self::Digest(digest) => digest.memory(),
        }
    }

    pub fn stored(self) -> Vec<u8> {
        match self {
            Self::Distinct(mut distinct) => distinct.stored(),
            Self::Digest(mut digest) => digest.stored(),
        }
    }
}

#[derive(Debug)]
pub struct Sketches {
    kind: SketchKind,
    /// `None` for a group without values.
    groups: Vec<Option<Sketch>>,
    /// The sum of the sketches' memory.
    allocated: usize,
}

impl Sketches {
    pub fn new(kind: SketchKind) -> Self {
        Self { kind, groups: Vec::new(), allocated: 0 }
    }

    pub fn memory(&self) -> usize {
        self.allocated + self.groups.capacity() * size_of::<Option<Sketch>>()
    }

    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        grow(&mut self.groups, groups, None)
    }

    pub fn get(&self, group: usize) -> Option<Sketch> {
        self.groups.get(group).cloned().flatten()
    }

    #[inline]
    fn update<R>(&mut self, group: u32, change: impl FnOnce(&mut Sketch) -> R) -> Option<R> {
        let sketch = self.groups.get_mut(group as usize)?.get_or_insert_with(|| Sketch::new(self.kind));
        let before = sketch.memory();
        let result = change(sketch);
        self.allocated = self.allocated + sketch.memory() - before;
        Some(result)
    }

    pub fn add(&mut self, values: Operand<'_>, rows: &Selection, members: Members<'_>) {
        match (members, side_by_side(values, rows)) {
            (Members::One(group), Some(words)) => self.add_words(group, words),
            _ => rows.iter().for_each(|row| self.add_words(members.of(row), &[values.get(row)])),
        }
    }

    #[inline(always)]
    fn add_words(&mut self, group: u32, words: &[i64]) {
        self.update(group, |sketch| match sketch {
            Sketch::Distinct(distinct) => distinct.add(bytemuck::cast_slice(words)),
            Sketch::Digest(digest) => digest.add_all(words),
        });
    }

    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        put(out, self.get(group).map(Sketch::stored).as_deref());
    }

    /// `None` unless the reader is at what [`Self::save`] wrote.
    pub fn merge(&mut self, group: u32, from: &mut Reader<'_>) -> Option<()> {
        let Some(bytes) = from.value()? else { return Some(()) };
        self.update(group, |sketch| match sketch {
            Sketch::Distinct(distinct) => distinct.merge(&Distinct::from_bytes(bytes).ok()?).then_some(()),
            Sketch::Digest(digest) => Digest::from_bytes(bytes).ok().map(|other| digest.merge(other)),
        })?
    }
}
