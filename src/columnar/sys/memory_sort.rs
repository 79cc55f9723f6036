//! In-memory sort. Values are copied once and never moved. Sort keys are replaced by integer ranks, so PostgreSQL's
//! comparator sees only distinct values.

use super::ranks::{DistinctValues, Kind, Result, collect, reserve, with_capacity};
use crate::pg::Rel;
use crate::pg::executor::values::{attributes, fetch_columns, fetched, plain, pointed_bytes};
use crate::pg::pg_sys::{self, Datum};
use crate::pg::server::process::yield_cpu;
use crate::pg::sort::SortKey;

/// Rows or comparisons between interrupt checks.
const STEP: usize = 4096;
/// The size in words of a block of pass-by-reference values.
const BLOCK_WORDS: usize = 8192;

/// Rows of a table, each with its row number.
pub struct MemorySorter {
    keys: Vec<SortKey>,
    columns: Vec<Kind>,
    numbers: Vec<u64>,
    /// In row-major order.
    values: Vec<Datum>,
    nulls: Vec<bool>,
    pointed: DatumArena,
}

impl MemorySorter {
    /// For rows of a table.
    pub fn new(table: Rel, keys: Vec<SortKey>) -> Self {
        // SAFETY: the descriptor is valid while the table is open.
        let columns = unsafe { attributes(table.desc()) }.iter().map(|attribute| match attribute {
            dropped if dropped.attisdropped => Kind::Dropped,
            value if value.attbyval => Kind::ByValue,
            pointed => Kind::ByReference(pointed.attlen),
        });
        let pointed = DatumArena { blocks: Vec::new(), words: 0 };
        Self { keys, columns: columns.collect(), numbers: Vec::new(), values: Vec::new(), nulls: Vec::new(), pointed }
    }

    /// Adds the row in a slot.
    ///
    /// # Safety
    /// `slot` must be a non-empty slot of the table's row type.
    pub unsafe fn put(&mut self, number: u64, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        reserve(&mut self.numbers, 1)?;
        reserve(&mut self.values, self.columns.len())?;
        reserve(&mut self.nulls, self.columns.len())?;
        // SAFETY: the slot holds a row of the table, and is deformed before its arrays are read.
        unsafe {
            fetch_columns(slot, self.columns.len());
            for (column, kind) in self.columns.iter().enumerate() {
                let value = match kind {
                    _ if *(*slot).tts_isnull.add(column) => None,
                    Kind::ByValue => Some(*(*slot).tts_values.add(column)),
                    Kind::ByReference(length) => {
                        // A compressed value would be decompressed each time it is compared.
                        let is_key = self.keys.iter().any(|key| key.attribute as usize == column + 1);
                        let whole = if is_key { plain } else { fetched };
                        Some(self.pointed.copy(*(*slot).tts_values.add(column), *length, whole)?)
                    }
                    Kind::Dropped => None,
                };
                self.values.push(value.unwrap_or(Datum::null()));
                self.nulls.push(value.is_none());
            }
        }
        self.numbers.push(number);
        Ok(())
    }

    /// Rows so far.
    pub fn rows(&self) -> u32 {
        self.numbers.len() as u32
    }

    /// Bytes of memory held.
    pub fn memory(&self) -> usize {
        let row = self.columns.len() * (size_of::<Datum>() + size_of::<bool>()) + size_of::<u64>();
        self.numbers.len() * row + self.pointed.words * size_of::<u64>()
    }

    /// The input positions of the rows in stable sort order.
    pub fn order(&self) -> Result<Vec<u32>> {
        // Pairs of a rank and an input position.
        let mut order: Vec<(u64, u32)> = collect((0..self.rows()).map(|position| (0, position)))?;
        let mut count = 1u64;
        for key in &self.keys {
            let (ranks, distinct) = self.ranks(key)?;
            if count.checked_mul(distinct).is_none() {
                count = densify_ranks(&mut order);
            }
            for (rank, position) in &mut order {
                *rank = *rank * distinct + u64::from(ranks[*position as usize]);
            }
            count *= distinct;
        }
        sort(&mut order);
        collect(order.into_iter().map(|(_, position)| position))
    }

    /// The row number, values and NULL flags at an input position.
    pub fn row(&self, position: u32) -> (u64, (&[Datum], &[bool])) {
        let position = position as usize;
        let columns = position * self.columns.len()..(position + 1) * self.columns.len();
        (self.numbers[position], (&self.values[columns.clone()], &self.nulls[columns]))
    }

    /// The rank of each row by one column, and a number that is greater than all ranks.
    fn ranks(&self, key: &SortKey) -> Result<(Vec<u32>, u64)> {
        let column = key.attribute as usize - 1;
        // SAFETY: the operator is one that sorts the column's type; the values are of the column, and `pointed` keeps what they point to.
        let mut distinct = unsafe { DistinctValues::new(self.columns[column], key.operator, key.collation) };
        let mut codes: Vec<u32> = with_capacity(self.numbers.len())?;
        for (row, cell) in (column..self.values.len()).step_by(self.columns.len()).enumerate() {
            if row.is_multiple_of(STEP) {
                yield_cpu();
            }
            // NULL is none of the values.
            codes.push(if self.nulls[cell] { u32::MAX } else { distinct.code(self.values[cell])? });
        }
        let (ranks, greatest) = distinct.ranks()?;
        let (shift, of_null) = if key.nulls_first { (1, 0) } else { (0, greatest + 1) };
        codes.iter_mut().for_each(|code| *code = ranks.get(*code as usize).map_or(of_null, |rank| rank + shift));
        Ok((codes, u64::from(greatest) + 2))
    }
}

/// Sorts pairs of a rank and an input position.
fn sort(order: &mut [(u64, u32)]) {
    let mut compared = 0usize;
    order.sort_unstable_by(|one, other| {
        compared += 1;
        if compared.is_multiple_of(STEP) {
            yield_cpu();
        }
        one.cmp(other)
    });
}

/// Sorts the rows and makes their ranks dense. Returns the number of distinct ranks.
fn densify_ranks(order: &mut [(u64, u32)]) -> u64 {
    sort(order);
    let (mut count, mut last) = (0, None);
    for (rank, _) in order {
        if last.replace(*rank) != Some(*rank) {
            count += 1;
        }
        *rank = count - 1;
    }
    count.max(1)
}

/// Copies of values that datums point to.
struct DatumArena {
    blocks: Vec<Vec<u64>>,
    words: usize,
}

impl DatumArena {
    /// Detoasts a value with `whole`, and copies it.
    ///
    /// # Safety
    /// `value` must be one of a type of this length.
    unsafe fn copy(&mut self, value: Datum, length: i16, whole: unsafe fn(Datum, i16) -> Datum) -> Result<Datum> {
        // SAFETY: the value has this length. A result that differs from it is a palloc'd copy.
        unsafe {
            let whole = whole(value, length);
            let copied = self.copy_bytes(pointed_bytes(whole, length));
            if whole.value() != value.value() {
                pg_sys::pfree(whole.cast_mut_ptr());
            }
            copied
        }
    }

    fn copy_bytes(&mut self, bytes: &[u8]) -> Result<Datum> {
        let words = bytes.len().div_ceil(size_of::<u64>());
        // A block never grows, because that would move its values.
        if self.blocks.last().is_none_or(|block| block.capacity() - block.len() < words) {
            reserve(&mut self.blocks, 1)?;
            self.blocks.push(with_capacity(words.max(BLOCK_WORDS))?);
            self.words += words.max(BLOCK_WORDS);
        }
        let Some(block) = self.blocks.last_mut() else { return Ok(Datum::null()) };
        let start = block.len();
        let (whole, rest) = bytes.as_chunks::<8>();
        block.extend(whole.iter().map(|word| u64::from_ne_bytes(*word)));
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            block.push(u64::from_ne_bytes(last));
        }
        Ok(Datum::from(block[start..].as_ptr()))
    }
}
