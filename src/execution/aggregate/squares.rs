//! Exact sums and sums of squares, for the variance of integers and numerics.

use super::OutOfMemory;
use super::exact::{Server, Sums};
use super::members::Members;
use super::wire::Reader;
use crate::encoding::Selection;
use crate::execution::batch::{Column, Values};

/// Both sums by group.
#[derive(Debug, Default)]
pub struct Squares {
    values: Sums,
    squares: Sums,
}

impl Squares {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.values.memory() + self.squares.memory()
    }

    /// Makes room for so many groups.
    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        self.values.grow(groups)?;
        self.squares.grow(groups)
    }

    /// Adds values that are not NULL.
    pub fn add(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        self.values.add(column, rows, members, server)?;
        let words = column.words();
        for row in rows.iter() {
            let group = members.of(row);
            let (value, scale) = match &column.values {
                Values::Words(_) => (words.map_or(0, |words| words.get(row)), 0),
                Values::Decimals(decimals) => {
                    let decimal = decimals.decimal(column.place(row));
                    (decimal.value, decimal.scale)
                }
                Values::Bytes(bytes) => {
                    let value = bytes.value(bytes.entry(column.place(row)));
                    let square = server.multiply(value, value);
                    self.squares.put_other(group, &square, 1, server)?;
                    continue;
                }
                Values::Truth(_) => continue,
            };
            let (square, scale) = (i128::from(value) * i128::from(value), scale * 2);
            self.squares.put(group, square, scale, scale, 1, server)?;
        }
        Ok(())
    }

    /// Appends the sums of a group, for [`Self::merge`].
    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        self.values.save(group, out);
        self.squares.save(group, out);
    }

    /// Adds what [`Self::save`] wrote to those of a group.
    pub fn merge(
        &mut self,
        group: u32,
        from: &mut Reader<'_>,
        server: &mut dyn Server,
    ) -> Result<Option<()>, OutOfMemory> {
        let Some(()) = self.values.merge(group, from, server)? else { return Ok(None) };
        self.squares.merge(group, from, server)
    }

    /// How many values a group has.
    pub fn count(&self, group: usize) -> u64 {
        self.values.count(group)
    }

    /// The sums of a group, as numerics with their headers.
    pub fn numerics(&self, group: usize, server: &mut dyn Server) -> (Vec<u8>, Vec<u8>) {
        (self.values.numeric(group, server), self.squares.numeric(group, server))
    }
}
