//! Exact sums and sums of squares, for the variance of integers and numerics.

use super::OutOfMemory;
use super::big_moments::{BigMoments, is_extreme};
use super::exact::{Server, Sums};
use super::members::Members;
use super::wire::Reader;
use crate::batch::{Column, Values};
use orochi_encoding::Selection;
use std::collections::HashMap;

/// Both sums by group.
#[derive(Debug, Default)]
pub struct Squares {
    values: Sums,
    squares: Sums,
    /// By group, the extreme numerics, which the two sums exclude.
    extreme: HashMap<u32, BigMoments>,
}

impl Squares {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.values.memory() + self.squares.memory() + self.extreme.values().map(BigMoments::memory).sum::<usize>()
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
        let rows = self.add_extreme(column, rows, members, server);
        self.values.add(column, &rows, members, server)?;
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

    /// Adds the extreme numerics, and returns the other rows.
    fn add_extreme(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        server: &mut dyn Server,
    ) -> Selection {
        let Values::Bytes(bytes) = &column.values else { return *rows };
        let value = |row| bytes.value(bytes.entry(column.place(row)));
        let extreme = rows.filter(|row| is_extreme(value(row)));
        for row in extreme.iter() {
            server.check_for_interrupts();
            if let Some(moments) = BigMoments::of_value(value(row)) {
                self.extreme.entry(members.of(row)).or_default().add(&moments);
            }
        }
        rows.and_not(&extreme)
    }

    /// Appends the sums of a group, for [`Self::merge`].
    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        let extreme = self.extreme(group);
        out.push(extreme.is_some().into());
        if let Some(moments) = extreme {
            moments.save(out);
        }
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
        if from.byte() == Some(1) {
            server.check_for_interrupts();
            let Some(moments) = BigMoments::load(from) else { return Ok(None) };
            self.extreme.entry(group).or_default().add(&moments);
        }
        let Some(()) = self.values.merge(group, from, server)? else { return Ok(None) };
        self.squares.merge(group, from, server)
    }

    /// How many values a group has.
    pub fn count(&self, group: usize) -> u64 {
        self.values.count(group) + self.extreme(group).map_or(0, |moments| moments.count)
    }

    fn extreme(&self, group: usize) -> Option<&BigMoments> {
        self.extreme.get(&(group as u32))
    }

    /// The moments of all values of a group, if some are extreme and all are finite.
    pub fn big_moments(&self, group: usize, server: &mut dyn Server) -> Option<BigMoments> {
        let extreme = self.extreme(group)?;
        server.check_for_interrupts();
        let (sum, squares) = self.numerics(group, server);
        let mut all = BigMoments::of_sums(self.values.count(group), &sum, &squares)?;
        all.add(extreme);
        Some(all)
    }

    /// The sums of a group without its extreme values, as numerics with their headers.
    pub fn numerics(&self, group: usize, server: &mut dyn Server) -> (Vec<u8>, Vec<u8>) {
        (self.values.numeric(group, server), self.squares.numeric(group, server))
    }
}
