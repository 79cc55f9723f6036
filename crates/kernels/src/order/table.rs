//! Rows materialized by column, to be read back in any order.

use super::arena::{Arena, aligned};
use super::{OrderKey, dense_words};
use crate::aggregate::{Equality, Interner, OutOfMemory};
use crate::batch::{Bytes, Column, Decimals, Kind, MAX_ROWS, Memory, Values, append_selected, taken};
use orochi_encoding::{Decimal, Selection, value_at};
use std::rc::Rc;

/// Sort keys are interned up to this many distinct values, other columns up to the size of a batch's dictionary.
const INTERNED_KEYS: usize = 1 << 18;
/// Working memory of a sort, per row and per distinct by-reference key.
const SORT_BYTES: (usize, usize) = (24, 40);

type Dictionary = Rc<[u32]>;

/// One column. Rows are added, then it is sealed, then rows are taken.
pub struct ColumnBuffer {
    kind: Kind,
    /// The values, or entries of the arena. Zero for NULL.
    pub(super) words: Vec<i64>,
    /// Empty if no row is NULL.
    pub(super) nulls: Vec<bool>,
    scale: Option<u8>,
    /// Display scales of decimals; empty if all equal `scale`.
    shown: Vec<u8>,
    pub(super) arena: Arena,
    pub(super) uses_arena: bool,
    interner: Option<Interner>,
    interned_limit: usize,
    /// The arena's bytes, and its entries if they fit a dictionary.
    sealed: Option<(Rc<Memory>, Option<Dictionary>)>,
}

impl ColumnBuffer {
    pub fn new(kind: Kind, interned_limit: usize) -> Self {
        let uses_arena = matches!(kind, Kind::Bytes(_));
        Self {
            kind,
            words: Vec::new(),
            nulls: Vec::new(),
            scale: None,
            shown: Vec::new(),
            arena: Arena::new(kind),
            uses_arena,
            interner: (uses_arena && interned_limit > 0).then(|| Interner::new(Equality::Whole)),
            interned_limit,
            sealed: None,
        }
    }

    /// Removes the rows, and keeps the largest allocations.
    fn clear(&mut self) {
        let mut old = std::mem::replace(self, Self::new(self.kind, self.interned_limit));
        old.words.clear();
        old.arena.bytes.clear();
        (self.words, self.arena.bytes) = (old.words, old.arena.bytes);
    }

    /// Includes the copy that sealing makes.
    fn memory(&self) -> usize {
        let values = self.arena.bytes.len() * 2 + self.arena.starts.len() * 4;
        self.words.len() * 8
            + self.nulls.len()
            + self.shown.len()
            + values
            + self.interner.as_ref().map_or(0, Interner::memory)
    }

    pub fn add(&mut self, column: &Column, rows: &Selection) -> Result<(), OutOfMemory> {
        let (first, count, nulls) = (self.words.len(), rows.count(), column.null_rows().and(rows));
        let valid = rows.and_not(&nulls);
        self.words.try_reserve(count)?;
        match &column.values {
            _ if valid.is_empty() => self.words.resize(first + count, 0),
            Values::Bytes(bytes) => self.add_bytes(bytes, column.same, rows, &valid)?,
            Values::Decimals(decimals)
                if self.uses_arena
                    || decimals.shown.is_some()
                    || *self.scale.get_or_insert(decimals.scale) != decimals.scale =>
            {
                self.add_mixed_scales(column, decimals, rows)?;
            }
            _ => append_selected(
                &mut self.words,
                &dense_words(column, rows.before(MAX_ROWS).map_or(0, |last| last + 1)),
                rows,
            ),
        }
        if !self.shown.is_empty() {
            self.shown.try_reserve(count)?;
            self.shown.resize(first + count, self.scale.unwrap_or(0));
        }
        if !nulls.is_empty() || !self.nulls.is_empty() {
            self.nulls.try_reserve(first + count - self.nulls.len())?;
            self.nulls.resize(first + count, false);
            let mut mark = |index: usize| (self.nulls[first + index], self.words[first + index]) = (true, 0);
            if nulls.is_empty() || rows.at_or_after(count).is_none() {
                nulls.iter().for_each(mark);
            } else {
                rows.iter().enumerate().filter(|(_, row)| nulls.contains(*row)).for_each(|(index, _)| mark(index));
            }
        }
        Ok(())
    }

    fn add_bytes(&mut self, bytes: &Bytes, same: bool, rows: &Selection, valid: &Selection) -> Result<(), OutOfMemory> {
        self.render_decimals()?;
        let entries = bytes.used_entries(&if same { Selection::first(1) } else { *valid });
        let mut numbers = [0; MAX_ROWS];
        self.interner.take_if(|interner| interner.len() > self.interned_limit);
        match &mut self.interner {
            Some(interner) => {
                interner.numbers(&entries, bytes.contents(), &mut numbers)?;
                for new in self.arena.starts.len()..interner.len() {
                    self.arena.push(interner.value(new as u32))?;
                }
            }
            None => self.arena.extend(bytes, &entries, &mut numbers)?,
        }
        let numbers: &[i64] = bytemuck::cast_slice(&numbers);
        match bytes.codes.as_deref() {
            _ if same => append_selected(&mut self.words, &[numbers[bytes.entry(0)]], rows),
            Some(codes) => {
                let words: Vec<i64> = codes.iter().map(|code| numbers[usize::from(*code) % MAX_ROWS]).collect();
                append_selected(&mut self.words, &words, rows);
            }
            None => append_selected(&mut self.words, numbers, rows),
        }
        Ok(())
    }

    /// Aligns all decimals to the larger scale, or renders them if one would overflow.
    fn add_mixed_scales(&mut self, column: &Column, decimals: &Decimals, rows: &Selection) -> Result<(), OutOfMemory> {
        let old = *self.scale.get_or_insert(decimals.scale);
        let scale = old.max(decimals.scale);
        let factor = |from: u8, words: &[i64]| {
            let factor = 10i64.checked_pow((scale - from).into())?;
            (factor == 1 || words.iter().all(|word| word.checked_mul(factor).is_some())).then_some(factor)
        };
        let integers: &[i64] = &decimals.integers;
        if !self.uses_arena
            && let Some((stored, added)) = factor(old, &self.words).zip(factor(decimals.scale, integers))
        {
            if stored > 1 {
                self.words.iter_mut().for_each(|word| *word *= stored);
            }
            self.scale = Some(scale);
            self.shown.try_reserve(self.words.len() - self.shown.len() + MAX_ROWS)?;
            self.shown.resize(self.words.len(), old);
            for place in rows.iter().map(|row| column.place(row)) {
                self.words.push(integers.get(place).map_or(0, |integer| integer * added));
                self.shown.push(*decimals.shown.as_ref().and_then(|shown| shown.get(place)).unwrap_or(&decimals.scale));
            }
            return Ok(());
        }
        self.render_decimals()?;
        for row in rows.iter() {
            let entry =
                if column.is_null(row) { 0 } else { render(&mut self.arena, decimals.decimal(column.place(row)))? };
            self.words.push(entry);
        }
        Ok(())
    }

    pub(super) fn render_decimals(&mut self) -> Result<(), OutOfMemory> {
        if !std::mem::replace(&mut self.uses_arena, true) {
            let (common, shown) = (self.scale.unwrap_or(0), std::mem::take(&mut self.shown));
            for (row, word) in self.words.iter_mut().enumerate() {
                let scale = shown.get(row).map_or(common, |scale| common.min(*scale));
                let value = *word / 10i64.saturating_pow((common - scale).into());
                *word = render(&mut self.arena, Decimal { value, scale })?;
            }
        }
        Ok(())
    }

    pub fn seal(&mut self) -> Result<(), OutOfMemory> {
        self.interner = None;
        if self.uses_arena {
            let starts = self.arena.starts.as_slice();
            self.sealed = Some((aligned(&self.arena.bytes)?, (starts.len() <= MAX_ROWS).then(|| starts.into())));
        }
        Ok(())
    }

    /// An entry of the sealed arena, with its header.
    #[inline]
    pub(super) fn entry(&self, entry: u32) -> &[u8] {
        let start = self.arena.starts[entry as usize] as usize;
        self.sealed
            .as_ref()
            .and_then(|(memory, _)| value_at(self.arena.physical, &memory.as_slice()[start..]))
            .unwrap_or_default()
    }

    /// The values of at most [`MAX_ROWS`] rows.
    pub fn take(&self, rows: &[u32]) -> Column {
        let mut nulls = Selection::none();
        if !self.nulls.is_empty() {
            nulls = Selection::first(rows.len());
            nulls.keep(&taken(&self.nulls, rows), |null| *null);
        }
        let words = taken(&self.words, rows);
        let values = match (&self.sealed, self.kind) {
            (Some(_), _) if self.arena.starts.is_empty() => return Column::null(self.kind),
            (Some((memory, dictionary)), _) => {
                let (starts, codes) = match dictionary {
                    Some(starts) => (starts.clone(), Some(words.iter().map(|entry| *entry as u16).collect())),
                    None => (words.iter().map(|entry| self.arena.starts[*entry as usize]).collect(), None),
                };
                Values::Bytes(Bytes { memory: memory.clone(), physical: self.arena.physical, starts, codes })
            }
            (None, Kind::Truth) => Values::Truth(Selection::first(rows.len()).filter(|row| words[row] != 0)),
            (None, Kind::Numeric) => {
                let mut decimals = Decimals::new(words, self.scale.unwrap_or(0));
                decimals.shown = (!self.shown.is_empty()).then(|| taken(&self.shown, rows));
                Values::Decimals(decimals)
            }
            (None, _) => Values::Words(words.into()),
        };
        Column { values, nulls, same: false }
    }
}

fn render(arena: &mut Arena, decimal: Decimal) -> Result<i64, OutOfMemory> {
    let mut image = [0; Decimal::MAX_LEN];
    let len = decimal.render(&mut image);
    Ok(arena.push(&image[..len])? as i64)
}

/// Columns of equal length.
pub struct Table {
    pub(super) columns: Vec<ColumnBuffer>,
    len: usize,
}

impl Table {
    /// `keys` are those that it will be sorted by, if any.
    pub fn new(kinds: &[Kind], keys: &[OrderKey]) -> Self {
        let limit = |column| if keys.iter().any(|key| key.column == column) { INTERNED_KEYS } else { MAX_ROWS };
        Self {
            columns: kinds.iter().enumerate().map(|(column, kind)| ColumnBuffer::new(*kind, limit(column))).collect(),
            len: 0,
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes held, and those needed to sort the rows.
    pub fn memory(&self) -> usize {
        let keys = self.columns.iter().filter(|column| column.interned_limit == INTERNED_KEYS);
        let ranked = keys.map(|column| column.arena.starts.len()).max().unwrap_or(0);
        self.columns.iter().map(ColumnBuffer::memory).sum::<usize>() + self.len * SORT_BYTES.0 + ranked * SORT_BYTES.1
    }

    /// Whether more rows could overflow row numbers or arena offsets.
    pub fn is_full(&self) -> bool {
        self.len >= 1 << 27 || self.columns.iter().any(|column| column.arena.bytes.len() >= 1 << 30)
    }

    pub fn clear(&mut self) {
        self.columns.iter_mut().for_each(ColumnBuffer::clear);
        self.len = 0;
    }

    pub fn add(&mut self, columns: &[Rc<Column>], rows: &Selection) -> Result<(), OutOfMemory> {
        self.len += rows.count();
        self.columns.iter_mut().zip(columns).try_for_each(|(buffer, column)| buffer.add(column, rows))
    }

    pub fn seal(&mut self) -> Result<(), OutOfMemory> {
        self.columns.iter_mut().try_for_each(ColumnBuffer::seal)
    }

    pub fn take(&self, rows: &[u32]) -> Vec<Rc<Column>> {
        self.columns.iter().map(|column| Rc::new(column.take(rows))).collect()
    }
}
