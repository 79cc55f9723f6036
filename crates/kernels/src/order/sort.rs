//! Stable in-memory sort of a table by normalized keys.
//!
//! Each key becomes an unsigned integer with as few bits as its range needs. The leading bits of all keys are packed
//! above the row number into one word, and the words are radix sorted. Only rows that tie are sorted again by the
//! following bits, so an expensive tie-breaker is ranked for few rows.

use super::{ColumnBuffer, Method, OrderKey, Table, radix, ranking, try_collect};
use crate::aggregate::OutOfMemory;
use crate::batch::bounds;
use std::borrow::Cow;
use std::ops::Range;

/// The row numbers of a table in sort order.
#[derive(Default)]
pub struct Permutation {
    items: Vec<u64>,
    scratch: Vec<u64>,
    row_mask: u64,
}

/// A key whose bits are being packed.
struct Field<'a> {
    key: &'a OrderKey,
    words: Cow<'a, [i64]>,
    nulls: &'a [bool],
    /// The word that sorts first.
    origin: i64,
    /// Bits of the values that have not been packed.
    bits: u32,
    needs_null_bit: bool,
}

impl<'a> Field<'a> {
    fn new(
        key: &'a OrderKey,
        column: &'a ColumnBuffer,
        rows: impl Iterator<Item = usize>,
        interrupt: fn(),
    ) -> Result<Self, OutOfMemory> {
        let words: Cow<'_, [i64]> = match key.method {
            _ if column.uses_arena => ranking::rank_entries(key, column, rows, interrupt)?.into(),
            Method::Comparator => ranking::rank_words(key, column, interrupt)?.into(),
            Method::Signed | Method::Numeric => column.words.as_slice().into(),
            method => try_collect(column.words.iter().map(|word| method.normalize(*word)))?.into(),
        };
        let nulls = column.nulls.as_slice();
        let valid = words.iter().zip(nulls).filter(|(_, null)| !**null);
        let (low, high) = match nulls {
            [] => bounds(&words),
            _ => valid.fold((i64::MAX, i64::MIN), |(low, high), (word, _)| (low.min(*word), high.max(*word))),
        };
        let bits = if low < high { high.abs_diff(low).ilog2() + 1 } else { 0 };
        Ok(Self {
            key,
            words,
            nulls,
            origin: if key.descending { high } else { low },
            bits,
            needs_null_bit: !nulls.is_empty(),
        })
    }
}

impl Permutation {
    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn rows(&self, range: Range<usize>) -> Vec<u32> {
        self.items[range].iter().map(|item| (item & self.row_mask) as u32).collect()
    }

    /// Seals and sorts a table. `interrupt` is called regularly and may unwind.
    pub fn sort(&mut self, table: &mut Table, keys: &[OrderKey], interrupt: fn()) -> Result<(), OutOfMemory> {
        for key in keys.iter().filter(|key| key.method == Method::Comparator && key.kind.pointed_len().is_some()) {
            table.columns[key.column].render_decimals()?;
        }
        table.seal()?;
        let len = table.len();
        let row_bits = len.next_power_of_two().ilog2().max(1);
        self.row_mask = (1 << row_bits) - 1;
        self.items.clear();
        self.items.try_reserve(len)?;
        self.items.extend(0..len as u64);
        self.scratch.try_reserve(len.saturating_sub(self.scratch.len()))?;
        self.scratch.resize(len, 0);
        let mut ties = Vec::from_iter((len > 1).then_some(0..len));
        let (mut keys, mut unfinished) = (keys.iter().peekable(), None);
        while !ties.is_empty() {
            let mut free = 64 - row_bits;
            while free > 0 {
                interrupt();
                let is_due =
                    |key: &&OrderKey| free == 64 - row_bits || table.columns[key.column].arena.starts.len() <= len / 16;
                if unfinished.is_none()
                    && let Some(key) = keys.next_if(is_due)
                {
                    let rows = ties
                        .iter()
                        .flat_map(|tie| &self.items[tie.clone()])
                        .map(|item| (item & self.row_mask) as usize);
                    unfinished = Some(Field::new(key, &table.columns[key.column], rows, interrupt)?);
                }
                let Some(field) = &mut unfinished else { break };
                free -= self.pack(field, &ties, free, row_bits);
                unfinished.take_if(|field| field.bits == 0);
            }
            let has_more = unfinished.is_some() || keys.peek().is_some();
            for range in std::mem::take(&mut ties) {
                interrupt();
                radix::sort(&mut self.items[range.clone()], &mut self.scratch, interrupt);
                if has_more {
                    for tie in radix::ties(&self.items, range, row_bits) {
                        ties.try_reserve(1)?;
                        ties.push(tie);
                    }
                }
            }
            for tie in &ties {
                self.items[tie.clone()].iter_mut().for_each(|item| *item &= self.row_mask);
            }
        }
        Ok(())
    }

    /// Packs the next bits of a field into the highest `free` bits of tied items. Returns how many.
    fn pack(&mut self, field: &mut Field<'_>, ties: &[Range<usize>], free: u32, row_bits: u32) -> u32 {
        let (words, nulls, origin, key) = (&*field.words, field.nulls, field.origin, field.key);
        if std::mem::take(&mut field.needs_null_bit) {
            self.merge_bits(ties, |row| u64::from(nulls[row] != key.nulls_first) << (row_bits + free - 1));
            return 1;
        }
        let bits = field.bits.min(free);
        field.bits -= bits;
        let (skipped, mask, shift) = (field.bits, (1u64 << bits) - 1, row_bits + free - bits);
        let code = |row: usize| (words[row].abs_diff(origin) >> skipped & mask) << shift;
        match nulls {
            _ if bits == 0 => {}
            [] => self.merge_bits(ties, code),
            _ => self.merge_bits(ties, |row| code(row) * u64::from(!nulls[row])),
        }
        bits
    }

    fn merge_bits(&mut self, ties: &[Range<usize>], bits: impl Fn(usize) -> u64) {
        let mask = self.row_mask;
        for tie in ties {
            self.items[tie.clone()].iter_mut().for_each(|item| *item |= bits((*item & mask) as usize));
        }
    }
}
