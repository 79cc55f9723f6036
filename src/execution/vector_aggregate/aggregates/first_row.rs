//! Keeps the row of each group that sorts first: `first`, `last`, `(array_agg(x ORDER BY y))[1]`, and `min` and `max` of enums and intervals.

use super::Accumulator;
use super::comparator::Comparator;
use super::values::{ArrayBuilder, push};
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::execution::vector_aggregate::state::out_of_memory;
use crate::pg::error::OrochiError;
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::aggregate::{Members, OutOfMemory, Reader, Value, grow};
use orochi_kernels::batch::Column;
use orochi_simd::prefetch_element;

#[derive(Clone)]
enum Cell {
    /// The group has no row.
    Empty,
    Null,
    Word(i64),
    Decimal(Decimal),
    Bytes(Vec<u8>),
}

impl Cell {
    #[inline(always)]
    fn get(&self) -> Value<'_> {
        match self {
            Self::Empty | Self::Null => Value::Null,
            Self::Word(word) => Value::Word(*word),
            Self::Decimal(decimal) => Value::Decimal(*decimal),
            Self::Bytes(bytes) => Value::Bytes(bytes),
        }
    }

    /// Reuses the allocation, and updates the total of `allocated` bytes.
    #[inline(always)]
    fn set(&mut self, value: Value<'_>, allocated: &mut usize) -> Result<(), OutOfMemory> {
        let mut buffer = if let Self::Bytes(bytes) = self { std::mem::take(bytes) } else { Vec::new() };
        *allocated -= buffer.capacity();
        *self = match value {
            Value::Null => Self::Null,
            Value::Word(word) => Self::Word(word),
            Value::Decimal(decimal) => Self::Decimal(decimal),
            Value::Bytes(bytes) => {
                buffer.clear();
                buffer.try_reserve(bytes.len())?;
                buffer.extend_from_slice(bytes);
                *allocated += buffer.capacity();
                Self::Bytes(buffer)
            }
        };
        Ok(())
    }
}

pub struct FirstRows {
    comparators: Vec<Comparator>,
    /// The number of arguments.
    width: usize,
    /// For `array_agg`, which returns a one-element array. Only there do rows with a NULL key count.
    array: Option<ArrayBuilder>,
    cells: Vec<Cell>,
    /// By group, the best integer key of the first sort column among the added rows.
    bounds: Vec<i64>,
    allocated: usize,
    /// Scratch space.
    other: Vec<Cell>,
    image: Vec<u8>,
}

impl FirstRows {
    pub fn new(comparators: Vec<Comparator>, width: usize, array: Option<ArrayBuilder>) -> Self {
        Self {
            comparators,
            width,
            array,
            cells: Vec::new(),
            bounds: Vec::new(),
            allocated: 0,
            other: Vec::new(),
            image: Vec::new(),
        }
    }

    #[inline(always)]
    fn consider<'a>(&mut self, group: usize, value: impl Fn(usize) -> Value<'a>) -> Result<(), OutOfMemory> {
        let cells = &mut self.cells[group * self.width..][..self.width];
        // Among equal rows, `min` and `max` keep the last, and the others the first.
        let wins_tie = self.width == 1 && self.array.is_none();
        let mut orders =
            self.comparators.iter_mut().map(|key| key.compare(value(key.argument), cells[key.argument].get()));
        if matches!(cells[0], Cell::Empty) || orders.find(|order| order.is_ne()).map_or(wins_tie, |order| order.is_lt())
        {
            for (argument, cell) in cells.iter_mut().enumerate() {
                cell.set(value(argument), &mut self.allocated)?;
            }
        }
        Ok(())
    }
}

impl Accumulator for FirstRows {
    fn reset(&mut self) {
        *self = Self::new(std::mem::take(&mut self.comparators), self.width, self.array.take());
    }

    fn memory(&self) -> usize {
        self.cells.capacity() * size_of::<Cell>() + self.bounds.capacity() * 8 + self.allocated
    }

    fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        grow(&mut self.cells, groups * self.width, Cell::Empty)
            .and(grow(&mut self.bounds, groups, i64::MAX))
            .map_err(out_of_memory)
    }

    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError> {
        let first = &self.comparators[0];
        let nulls = arguments[first.argument].null_rows().and(rows);
        let mut candidates = rows.and_not(&nulls);
        if let Some(words) = arguments[first.argument].words().filter(|_| first.orders_numbers()) {
            candidates.iter().for_each(|row| {
                let bound = &mut self.bounds[members.of(row) as usize];
                *bound = first.key(words.get(row)).min(*bound);
            });
            candidates = candidates.filter(|row| first.key(words.get(row)) == self.bounds[members.of(row) as usize]);
        }
        if self.array.is_some() {
            candidates = candidates.or(&nulls);
        }
        for cell in candidates.iter().map(|row| members.of(row) as usize * self.width) {
            prefetch_element(&self.cells, cell);
            prefetch_element(&self.cells, cell + self.width);
        }
        for row in candidates.iter() {
            self.consider(members.of(row) as usize, |argument| Value::of(arguments[argument], row))
                .map_err(out_of_memory)?;
        }
        Ok(())
    }

    fn save(&mut self, group: usize, out: &mut Vec<u8>) {
        match &self.cells[group * self.width..][..self.width] {
            [Cell::Empty, ..] => out.push(0),
            cells => {
                out.push(1);
                cells.iter().for_each(|cell| cell.get().save(out));
            }
        }
    }

    fn merge(&mut self, group: usize, from: &mut Reader<'_>) -> Result<(), OrochiError> {
        if from.byte().ok_or_else(broken)? == 0 {
            return Ok(());
        }
        // Copying aligns the values.
        let mut other = std::mem::take(&mut self.other);
        other.resize(self.width, Cell::Empty);
        for cell in &mut other {
            cell.set(Value::load(from).ok_or_else(broken)?, &mut self.allocated).map_err(out_of_memory)?;
        }
        self.consider(group, |argument| other[argument].get()).map_err(out_of_memory)?;
        self.other = other;
        Ok(())
    }

    fn finalize(&mut self, group: usize, out: &mut Gatherer) -> Result<(), OrochiError> {
        match (&self.cells[group * self.width], &self.array) {
            (cell @ Cell::Empty, _) | (cell, None) => push(out, cell.get()),
            (cell, Some(array)) => array.push(1, |_| cell.get(), &mut self.image, out),
        }
    }
}
