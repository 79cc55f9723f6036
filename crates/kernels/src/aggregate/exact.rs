//! Exact sums of integers and numerics.

use super::OutOfMemory;
use super::members::{FEW_GROUPS as FEW, Members, reduce_few};
use super::sum_states::{Sum, SumStates};
use super::wide_decimal;
use super::wire::{Reader, put};
use crate::batch::{Column, Decimals, MAX_ROWS, Operand, Values};
use crate::wide::{ScaledNumerics, StoredNumerics};
use orochi_encoding::{Decimal, Selection};
use orochi_simd::{kernel, masked};
use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;

/// What only PostgreSQL can do with values. These have their headers, if they have any.
pub trait Server {
    /// The sum of two numerics.
    fn add(&mut self, a: &[u8], b: &[u8]) -> Vec<u8>;

    /// The product of two numerics.
    fn multiply(&mut self, a: &[u8], b: &[u8]) -> Vec<u8>;

    /// The order of two values of the argument of an aggregate.
    fn order(&mut self, aggregate: usize, a: &[u8], b: &[u8]) -> Ordering;

    /// Lets a long computation be cancelled.
    fn check_for_interrupts(&mut self) {}
}

impl Sum {
    /// The total at the scale `shown`.
    fn displayed(&self) -> i128 {
        if self.scale == self.shown {
            return self.total;
        }
        self.total / wide_decimal::shifted(1, self.scale.saturating_sub(self.shown)).unwrap_or(1)
    }

    fn image(&self) -> Vec<u8> {
        wide_numeric(self.displayed(), self.shown)
    }
}

/// The low bits of a word that count a batch's rows, while the others hold their sum.
const COUNT_BITS: u32 = MAX_ROWS.ilog2() + 1;
/// The formats of a serialized sum.
const NARROW: u8 = 0;
const WIDE: u8 = 1;

/// Sums by group.
#[derive(Debug, Default)]
pub struct Sums {
    sums: SumStates,
    /// What is no decimal, or did not fit, as numerics by group.
    others: HashMap<u32, Vec<u8>>,
}

impl Sums {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.sums.memory() + self.others.capacity() * 96
    }

    /// Makes room for so many groups.
    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        self.sums.grow(groups)
    }

    /// Adds values that are not NULL.
    pub fn add(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        match (&column.values, members) {
            (Values::Words(_), Members::One(group)) => {
                let total = column.words().map_or(0, |words| total(words, rows));
                self.put(group, total, 0, 0, rows.count() as u64, server)?;
            }
            (Values::Decimals(decimals), _) if decimals.shown.is_some() => {
                let (integers, shown) = (&decimals.integers[..], decimals.shown.as_deref().unwrap_or_default());
                if let (Members::One(group), false) = (members, column.same || rows.is_empty()) {
                    let shown = rows.iter().fold(0, |most, row| shown[row].max(most));
                    let total = total(Operand::Each(integers), rows);
                    return self.put(group, total, decimals.scale, shown, rows.count() as u64, server);
                }
                let sums = self.sums.widened()?;
                let overflowed = rows.filter(|row| {
                    let place = column.place(row);
                    !sums[members.of(row) as usize].add(integers[place].into(), decimals.scale, shown[place], 1)
                });
                for row in overflowed.iter() {
                    let (group, value, shown) =
                        (members.of(row), integers[column.place(row)], shown[column.place(row)]);
                    self.put(group, value.into(), decimals.scale, shown, 1, server)?;
                }
            }
            (Values::Decimals(decimals), Members::One(group)) => {
                let total = column.decimals().map_or(0, |(_, values)| total(values, rows));
                if !rows.is_empty() {
                    self.put(group, total, decimals.scale, decimals.scale, rows.count() as u64, server)?;
                }
            }
            (Values::Words(_), Members::Each(groups) | Members::Runs(groups, _)) => {
                let Some(values) = column.words() else { return Ok(()) };
                self.add_each(values, 0, rows, groups, server)?;
            }
            (Values::Decimals(decimals), Members::Each(groups) | Members::Runs(groups, _)) => {
                let Some((_, values)) = column.decimals() else { return Ok(()) };
                self.add_each(values, decimals.scale, rows, groups, server)?;
            }
            (Values::Bytes(bytes), _) => {
                let value = |row| bytes.value(bytes.entry(column.place(row)));
                let is_packed = rows.at_or_after(0).and_then(|row| wide_decimal::parse_packed(value(row))).is_some();
                let remaining = if is_packed {
                    self.add_packed(column, rows, members)?
                } else {
                    self.add_stored(column, rows, members, server)?
                };
                for row in remaining.iter() {
                    match wide_decimal::parse(value(row)) {
                        Some((value, scale)) => self.put(members.of(row), value, scale, scale, 1, server)?,
                        None => self.put_other(members.of(row), value(row), 1, server)?,
                    }
                }
            }
            (Values::Truth(_), _) => {}
        }
        Ok(())
    }

    /// Adds the results of 128-bit arithmetic. Returns the rows that it could not add.
    fn add_packed(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
    ) -> Result<Selection, OutOfMemory> {
        let Some(bytes) = column.bytes().filter(|bytes| bytes.codes.is_none() && !column.same) else {
            return Ok(*rows);
        };
        let (sums, data) = (self.sums.widened()?, bytes.memory.as_slice());
        let mut remaining = Selection::none();
        let mut scale = 0;
        for row in rows.iter() {
            let tail = data.get(bytes.starts[row] as usize..).unwrap_or_default();
            let Some((value, shown)) = wide_decimal::parse_packed(tail) else {
                remaining.insert(row);
                continue;
            };
            // Shifting every value to the largest scale so far avoids an unpredictable branch.
            scale = shown.max(scale);
            match wide_decimal::shifted(value, scale - shown) {
                Some(value) if sums[members.of(row) as usize].add(value, scale, shown, 1) => {}
                _ => remaining.insert(row),
            }
        }
        Ok(remaining)
    }

    /// Adds numerics in PostgreSQL's format. Returns the rows that it could not add.
    fn add_stored(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        server: &mut dyn Server,
    ) -> Result<Selection, OutOfMemory> {
        let Some(numerics) = StoredNumerics::read(column, rows) else { return Ok(*rows) };
        let (numerics, scale) = numerics.decode_aligned();
        let readable = rows.and(&StoredNumerics::readable(&numerics.lower));
        let mut remaining = rows.and_not(&readable);
        match members {
            Members::One(group) => {
                let Some(shown) = readable.iter().map(|row| numerics.display_scale(row)).max() else {
                    return Ok(remaining);
                };
                let [upper, lower] =
                    [&numerics.upper, &numerics.lower].map(|half| total(Operand::Each(half), &readable));
                self.put(group, ScaledNumerics::combine(upper, lower), scale, shown, readable.count() as u64, server)?;
            }
            Members::Each(groups) | Members::Runs(groups, _) => {
                let sums = self.sums.widened()?;
                let (upper, lower) = (numerics.upper.as_slice(), numerics.lower.as_slice());
                for row in readable.iter() {
                    let value = ScaledNumerics::combine(upper[row].into(), lower[row].into());
                    if !sums[groups[row] as usize].add(value, scale, numerics.display_scale(row), 1) {
                        remaining.insert(row);
                    }
                }
            }
        }
        Ok(remaining)
    }

    fn add_each(
        &mut self,
        values: Operand<'_>,
        scale: u8,
        rows: &Selection,
        groups: &[u32],
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        if self.sums.len() <= FEW {
            return self.add_few(values, scale, rows, groups, server);
        }
        for row in self.sums.add_rows(values, scale, rows, groups).iter() {
            self.put(groups[row], values.get(row).into(), scale, scale, 1, server)?;
        }
        Ok(())
    }

    /// The same for few groups: a batch is added up by itself, in narrower sums. Values have two halves, whose sums over a batch fit.
    fn add_few(
        &mut self,
        values: Operand<'_>,
        scale: u8,
        rows: &Selection,
        groups: &[u32],
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        if let Operand::Each(values) = values
            && let (Some(values), Some(groups)) = (values.first_chunk::<MAX_ROWS>(), groups.first_chunk())
            && rows.count() > MAX_ROWS / 4
            && !any_wide(values)
        {
            let packed = reduce_few(rows, groups, 0, |row| values[row] << COUNT_BITS | 1, i64::wrapping_add);
            for (group, packed) in packed.into_iter().enumerate().take(self.sums.len()) {
                let (total, count) = (packed >> COUNT_BITS, packed as u64 % (1 << COUNT_BITS));
                if count > 0 {
                    self.put(group as u32, total.into(), scale, scale, count, server)?;
                }
            }
            return Ok(());
        }
        let (mut low, mut high, mut counts) = ([0i64; FEW], [0i64; FEW], [0u64; FEW]);
        let narrow = match values {
            Operand::Each(values) => !any_wide(values),
            Operand::Same(value) => is_narrow(value),
        };
        for row in rows.iter() {
            let (group, value) = (groups[row] as usize % FEW, values.get(row));
            if narrow {
                low[group] += value;
            } else {
                low[group] += value & 0xffff_ffff;
                high[group] += value >> 32;
            }
            counts[group] += 1;
        }
        for (group, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            let total = (i128::from(high[group]) << 32) + i128::from(low[group]);
            self.put(group as u32, total, scale, scale, *count, server)?;
        }
        Ok(())
    }

    /// Adds the sum of so many values to that of a group.
    #[inline]
    pub fn put(
        &mut self,
        group: u32,
        total: i128,
        scale: u8,
        shown: u8,
        count: u64,
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        if self.sums.add_narrow(group as usize, Sum { total, count, scale, shown }) {
            return Ok(());
        }
        let Some(sum) = self.sums.widened()?.get_mut(group as usize) else { return Ok(()) };
        if sum.add(total, scale, shown, count) {
            return Ok(());
        }
        let full = std::mem::take(sum);
        sum.count = full.count;
        self.put_other(group, &full.image(), 0, server)?;
        self.put_other(group, &Sum { total, scale, shown, count }.image(), count, server)?;
        Ok(())
    }

    /// The same for a numeric.
    pub fn put_other(
        &mut self,
        group: u32,
        value: &[u8],
        count: u64,
        server: &mut dyn Server,
    ) -> Result<(), OutOfMemory> {
        if let Some(sum) = self.sums.widened()?.get_mut(group as usize) {
            sum.count += count;
        }
        match self.others.get_mut(&group) {
            Some(known) => *known = server.add(known, value),
            None => _ = self.others.insert(group, value.to_vec()),
        }
        Ok(())
    }

    /// Appends the sum of a group, for [`Self::merge`].
    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        let sum = self.sums.get(group);
        if let (Ok(total), Ok(count), true) =
            (i64::try_from(sum.total), u32::try_from(sum.count), self.others.is_empty())
        {
            out.extend_from_slice(&[NARROW, sum.scale, sum.shown]);
            out.extend_from_slice(&total.to_le_bytes());
            return out.extend_from_slice(&count.to_le_bytes());
        }
        out.push(WIDE);
        out.extend_from_slice(&sum.total.to_le_bytes());
        out.extend_from_slice(&sum.count.to_le_bytes());
        out.extend_from_slice(&[sum.scale, sum.shown]);
        put(out, self.others.get(&(group as u32)).map(Vec::as_slice));
    }

    /// Adds what [`Self::save`] wrote to a group's sum.
    pub fn merge(
        &mut self,
        group: u32,
        from: &mut Reader<'_>,
        server: &mut dyn Server,
    ) -> Result<Option<()>, OutOfMemory> {
        let mut read = || {
            Some(if from.byte()? == NARROW {
                let scales = from.array()?;
                (from.word()?.into(), u32::from_le_bytes(from.array()?).into(), scales, None)
            } else {
                (i128::from_le_bytes(from.array()?), u64::from_le_bytes(from.array()?), from.array()?, from.value()?)
            })
        };
        let Some((total, count, [scale, shown], other)) = read() else { return Ok(None) };
        if count > 0 {
            self.put(group, total, scale, shown, count, server)?;
        }
        if let Some(other) = other {
            self.put_other(group, other, 0, server)?;
        }
        Ok(Some(()))
    }

    /// The sums of groups of integers, as far as they fit.
    pub fn words(&self, groups: Range<usize>) -> Option<Column> {
        let sums = self.sums.range(groups)?;
        let values = Values::Words(sums.clone().map(|sum| sum.total as i64).collect());
        Some(Column { values, nulls: empty(sums), same: false })
    }

    /// The sums of groups as decimals, if all of them fit.
    pub fn decimals(&self, groups: Range<usize>) -> Option<Column> {
        let sums = self.sums.range(groups).filter(|_| self.others.is_empty())?;
        let scale = sums.clone().map(|sum| sum.scale).max().unwrap_or(0);
        let mut integers = Vec::with_capacity(sums.len());
        for sum in sums.clone() {
            let value = i64::try_from(wide_decimal::shifted(sum.total, scale - sum.scale)?).ok()?;
            integers.push((Decimal { value, scale }).is_small().then_some(value)?);
        }
        let mut decimals = Decimals::new(integers, scale);
        if sums.clone().any(|sum| sum.count > 0 && sum.shown != scale) {
            decimals.shown = Some(sums.clone().map(|sum| sum.shown).collect());
        }
        let values = Values::Decimals(decimals);
        Some(Column { values, nulls: empty(sums), same: false })
    }

    /// The average of a group that has values, as a numeric, if 128-bit arithmetic suffices.
    pub fn average(&self, group: usize) -> Option<Vec<u8>> {
        if self.others.contains_key(&(group as u32)) {
            return None;
        }
        let sum = self.sums.get(group);
        wide_decimal::quotient(sum.displayed(), sum.shown, sum.count).map(|(value, scale)| wide_numeric(value, scale))
    }

    /// How many values the sum of a group has.
    pub fn count(&self, group: usize) -> u64 {
        self.sums.get(group).count
    }

    /// The sum of a group of integers, as far as it fits.
    pub fn integer(&self, group: usize) -> i64 {
        self.sums.get(group).total as i64
    }

    /// The sum of a group as a numeric with its header.
    pub fn numeric(&self, group: usize, server: &mut dyn Server) -> Vec<u8> {
        let sum = self.sums.get(group);
        let own = sum.image();
        match self.others.get(&(group as u32)) {
            Some(other) => server.add(&own, other),
            None => own,
        }
    }
}

/// Values whose sum over a batch fits in a word beside [`COUNT_BITS`].
#[inline(always)]
fn is_narrow(value: i64) -> bool {
    (-(1 << 41)..1 << 41).contains(&value)
}

kernel! {
    fn any_wide(values: &[i64]) -> bool {
        values.iter().fold(0, |bits, value| bits | value.wrapping_add(1 << 41)) >> 42 != 0
    }
}

/// Those of a batch of sums that have no values.
fn empty(sums: impl Iterator<Item = Sum>) -> Selection {
    let mut empty = Selection::none();
    sums.enumerate().filter(|(_, sum)| sum.count == 0).for_each(|(place, _)| empty.insert(place));
    empty
}

/// The sum of the selected values.
fn total(values: Operand<'_>, rows: &Selection) -> i128 {
    let values = match values {
        Operand::Same(value) => return i128::from(value) * rows.count() as i128,
        Operand::Each(values) => values,
    };
    let blocks = if rows.count() * 16 > values.len() { values.as_chunks().0 } else { &[] };
    let rest = rows.and_not(&Selection::first(blocks.len() * 64));
    masked::sum(blocks, rows.words())
        + rest.iter().map(|row| i128::from(values.get(row).copied().unwrap_or(0))).sum::<i128>()
}

/// A numeric of any size that an integer with decimal places can have, with a header of four bytes.
pub fn wide_numeric(value: i128, scale: u8) -> Vec<u8> {
    let small = i64::try_from(value).ok().map(|value| Decimal { value, scale }).filter(|decimal| decimal.is_small());
    if let Some(decimal) = small {
        let mut image = [0; Decimal::MAX_LEN];
        let len = decimal.render(&mut image);
        return image.get(..len).unwrap_or_default().to_vec();
    }
    const BASE: u128 = 10_000;
    let places = usize::from(scale).div_ceil(4);
    // The last digit behind the point is filled up to four places.
    let mut rest = value.unsigned_abs();
    let mut digits = Vec::with_capacity(12);
    let shown = u32::from(scale) % 4;
    if shown > 0 {
        let unit = 10u128.pow(shown);
        digits.push((rest % unit * 10u128.pow(4 - shown)) as u16);
        rest /= unit;
    }
    while rest > 0 {
        digits.push((rest % BASE) as u16);
        rest /= BASE;
    }
    while digits.last() == Some(&0) {
        digits.pop();
    }
    let weight = digits.len() as i32 - places as i32 - 1;
    digits.reverse();
    while digits.last() == Some(&0) {
        digits.pop();
    }
    let weight = if digits.is_empty() { 0 } else { weight };
    // The short form: sign, scale of six bits, weight of seven.
    let header = 0x8000 | if value < 0 { 0x2000 } else { 0 } | u16::from(scale) << 7 | (weight as u16 & 0x7f);
    let len = 6 + 2 * digits.len();
    let mut image = Vec::with_capacity(len);
    image.extend_from_slice(&((len as u32) << 2).to_le_bytes());
    image.extend_from_slice(&header.to_le_bytes());
    image.extend(digits.iter().flat_map(|digit| digit.to_le_bytes()));
    image
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::aggregate::StubServer;

    fn decimals(values: &[i64], scale: u8) -> Column {
        let decimals = crate::batch::Decimals::new(values.to_vec(), scale);
        Column { values: Values::Decimals(decimals), nulls: Selection::none(), same: false }
    }

    #[test]
    fn sums_take_the_largest_scale() {
        let mut sums = Sums::default();
        sums.grow(2).expect("memory");
        sums.add(&decimals(&[150, 250, 1], 2), &Selection::first(2), Members::Each(&[0, 1, 0]), &mut StubServer)
            .expect("memory");
        sums.add(&decimals(&[1, 5], 3), &Selection::first(1), Members::Each(&[0, 0]), &mut StubServer).expect("memory");
        assert_eq!(
            [sums.sums.get(0), sums.sums.get(1)],
            [Sum { total: 1501, count: 2, scale: 3, shown: 3 }, Sum { total: 250, count: 1, scale: 2, shown: 2 }]
        );
        let mut one = Sums::default();
        one.grow(1).expect("memory");
        one.add(&decimals(&[150, 250, 1], 2), &Selection::first(3), Members::One(0), &mut StubServer).expect("memory");
        assert_eq!(one.sums.get(0), Sum { total: 401, count: 3, scale: 2, shown: 2 });
    }

    #[test]
    fn wide_numerics_are_those_of_the_server() {
        let words = |value: i128, scale: u8| -> Vec<u16> {
            let image = wide_numeric(value, scale);
            assert_eq!(u32::from_le_bytes([image[0], image[1], image[2], image[3]]) >> 2, image.len() as u32);
            image[4..].chunks(2).map(|pair| u16::from_le_bytes([pair[0], pair[1]])).collect()
        };
        let large = 123_456_789_012_345_678_901_234i128;
        assert_eq!(words(large, 0), [0x8005, 1234, 5678, 9012, 3456, 7890, 1234]);
        assert_eq!(words(large, 2), [0x8105, 12, 3456, 7890, 1234, 5678, 9012, 3400]);
        assert_eq!(words(-large, 4), [0xa204, 1234, 5678, 9012, 3456, 7890, 1234]);
        assert_eq!(words(10i128.pow(24), 4), [0x8205, 1]);
        assert_eq!(words(10i128.pow(24), 5), [0x8284, 1000]);
        assert_eq!(words(0, 2), [0x8100]);
        assert_eq!(words(5 * 10i128.pow(20), 30), [0x8f00 | 0x7d, 500]);
        assert_eq!(words(i128::from(i64::MAX) * 10, 1), [0x8084, 922, 3372, 368, 5477, 5807]);
    }
}
