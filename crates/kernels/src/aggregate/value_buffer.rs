//! A growing column with one word per row, for rows that wait to be partitioned or aggregated.

use super::{Equality, Key, KeyValue, OutOfMemory, Value, reserve};
use crate::batch::{Column, Decimals, Kind, MAX_ROWS, Values, append_selected, bounds};
use orochi_encoding::{Decimal, Physical, Selection};

const MAX_DICTIONARY_BYTES: usize = 64 << 10;
/// The low bits of a span hold the length of a value, and the others its offset.
const LENGTH_BITS: u32 = 30;

/// What the words mean.
#[derive(Debug)]
pub(super) enum Form {
    Words,
    /// Scaled integers. `shown` is empty while all rows display `scale` places.
    Decimals {
        scale: Option<u8>,
        shown: Vec<u8>,
    },
    /// Indexes into `entries`, which are spans.
    Dictionary {
        key: Box<Key>,
        entries: Vec<i64>,
    },
    Spans,
}

/// Values by reference, aligned relative to the start of the allocation.
#[derive(Debug)]
pub(super) struct Arena {
    bytes: Vec<u8>,
    is_varlena: bool,
}

impl Arena {
    /// The first offset from `end` on at which a value may start. Those with a one-byte header need no alignment.
    #[inline(always)]
    pub(super) fn aligned(&self, end: usize, value: &[u8]) -> usize {
        if self.is_varlena && value.first().is_some_and(|header| header & 1 == 1) {
            end
        } else {
            end.next_multiple_of(8)
        }
    }

    #[inline(always)]
    fn push(&mut self, value: &[u8]) -> Result<i64, OutOfMemory> {
        let start = self.aligned(self.bytes.len(), value);
        if start >> (63 - LENGTH_BITS) != 0 {
            return Err(OutOfMemory);
        }
        self.bytes.try_reserve(value.len() + 8)?;
        self.bytes.resize(start, 0);
        self.bytes.extend_from_slice(value);
        Ok((start << LENGTH_BITS | value.len()) as i64)
    }

    fn push_value(&mut self, value: Value<'_>) -> Result<i64, OutOfMemory> {
        match value {
            Value::Bytes(bytes) => self.push(bytes),
            Value::Decimal(decimal) => {
                let mut image = [0; Decimal::MAX_LEN];
                let len = decimal.render(&mut image);
                self.push(&image[..len])
            }
            Value::Null | Value::Word(_) => Ok(0),
        }
    }

    #[inline(always)]
    pub(super) fn get(&self, span: i64) -> &[u8] {
        &self.bytes[span as usize >> LENGTH_BITS..][..span as usize % (1 << LENGTH_BITS)]
    }
}

#[derive(Debug)]
pub struct ValueBuffer {
    /// Zero for NULL.
    pub(super) words: Vec<i64>,
    /// Empty until a row is NULL.
    pub(super) nulls: Vec<bool>,
    pub(super) form: Form,
    pub(super) arena: Arena,
    kind: Kind,
}

impl ValueBuffer {
    pub fn new(kind: Kind) -> Self {
        let form = match kind {
            Kind::Numeric => Form::Decimals { scale: None, shown: Vec::new() },
            Kind::Bytes(_) => Form::Dictionary { key: Box::new(Key::new(kind, Equality::Whole)), entries: Vec::new() },
            _ => Form::Words,
        };
        let is_varlena = matches!(kind, Kind::Numeric | Kind::Bytes(Physical::Varlena { .. }));
        Self { words: Vec::new(), nulls: Vec::new(), form, arena: Arena { bytes: Vec::new(), is_varlena }, kind }
    }

    pub fn len(&self) -> usize {
        self.words.len()
    }

    /// Bytes in use.
    pub fn size(&self) -> usize {
        self.words.len() * 8 + self.nulls.len() + self.arena.bytes.len()
    }

    /// Removes the rows, but keeps the allocations and the dictionary.
    pub fn clear(&mut self) {
        self.words.clear();
        self.nulls.clear();
        if !self.has_dictionary() {
            self.arena.bytes.clear();
        }
        if self.kind == Kind::Numeric {
            self.form = Form::Decimals { scale: None, shown: Vec::new() };
        }
    }

    pub fn has_dictionary(&self) -> bool {
        matches!(self.form, Form::Dictionary { .. })
    }

    /// The entries of the dictionary, and each row's index into them.
    pub fn dictionary(&self) -> Option<(Vec<Value<'_>>, &[i64])> {
        let Form::Dictionary { entries, .. } = &self.form else { return None };
        Some((entries.iter().map(|span| Value::Bytes(self.arena.get(*span))).collect(), &self.words))
    }

    pub fn has_nulls(&self) -> bool {
        !self.nulls.is_empty()
    }

    #[inline(always)]
    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.get(row) == Some(&true)
    }

    /// By-value datums, or decimals of a common scale.
    pub fn numbers(&self) -> Option<&[i64]> {
        matches!(self.form, Form::Words | Form::Decimals { .. }).then_some(&self.words)
    }

    /// The same for reordering, if a row consists of nothing else.
    pub fn numbers_mut(&mut self) -> Option<&mut [i64]> {
        let is_plain = match &self.form {
            Form::Words => true,
            Form::Decimals { shown, .. } => shown.is_empty(),
            _ => false,
        };
        (is_plain && self.nulls.is_empty()).then_some(&mut self.words)
    }

    #[inline(always)]
    pub fn get(&self, row: usize) -> Value<'_> {
        let word = self.words[row];
        match &self.form {
            _ if self.is_null(row) => Value::Null,
            Form::Words => Value::Word(word),
            Form::Decimals { scale, shown } => {
                let scale = scale.unwrap_or(0);
                Value::Decimal(shown.get(row).map_or(Decimal { value: word, scale }, |shown| Decimal {
                    value: word / 10i64.saturating_pow(scale.saturating_sub(*shown).into()),
                    scale: *shown,
                }))
            }
            Form::Dictionary { entries, .. } => Value::Bytes(self.arena.get(entries[word as usize])),
            Form::Spans => Value::Bytes(self.arena.get(word)),
        }
    }

    /// Appends `rows`. Those outside `valid` become NULL, and their values are not read.
    pub fn append(&mut self, column: &Column, rows: &Selection, valid: &Selection) -> Result<(), OutOfMemory> {
        let (start, count) = (self.len(), rows.count());
        let present = rows.and(valid).and_not(&column.null_rows());
        reserve(&mut self.words, count)?;
        match &column.values {
            Values::Words(words) if present == *rows && !column.same => append_selected(&mut self.words, words, rows),
            _ => {
                let mut words = [0; MAX_ROWS];
                if !present.is_empty() {
                    self.convert(column, rows, &present, &mut words)?;
                }
                append_selected(&mut self.words, &words, rows);
            }
        }
        if present != *rows || self.has_nulls() {
            super::grow(&mut self.nulls, start + count, false)?;
            if present != *rows {
                self.nulls[start..].iter_mut().zip(rows.iter()).for_each(|(null, row)| *null = !present.contains(row));
            }
        }
        match &mut self.form {
            Form::Decimals { shown, .. } if !shown.is_empty() => super::grow(shown, start + count, 0)?,
            Form::Dictionary { entries, .. }
                if entries.len() > MAX_ROWS || self.arena.bytes.len() > MAX_DICTIONARY_BYTES =>
            {
                for (row, word) in self.words.iter_mut().enumerate() {
                    *word = if self.nulls.get(row) == Some(&true) { 0 } else { entries[*word as usize] };
                }
                self.form = Form::Spans;
            }
            _ => {}
        }
        Ok(())
    }

    /// Sets the words of the `present` rows.
    fn convert(
        &mut self,
        column: &Column,
        rows: &Selection,
        present: &Selection,
        out: &mut [i64; MAX_ROWS],
    ) -> Result<(), OutOfMemory> {
        if let Form::Decimals { .. } = self.form {
            if let Some((decimals, integers)) = column.decimals() {
                present.iter().for_each(|row| out[row] = integers.get(row));
                if self.align_scales(column, decimals, rows, out)? {
                    return Ok(());
                }
            }
            for row in 0..self.len() {
                if let Value::Decimal(decimal) = self.get(row) {
                    self.words[row] = self.arena.push_value(Value::Decimal(decimal))?;
                }
            }
            self.form = Form::Spans;
        }
        match (&mut self.form, column.bytes()) {
            (Form::Dictionary { key, entries }, _) => {
                let mut codes = [0; MAX_ROWS];
                key.words(column, present, &mut codes)?;
                present.iter().for_each(|row| out[row] = codes[row] as i64);
                for code in entries.len()..key.words_used().unwrap_or(0) {
                    if let KeyValue::Bytes(value) = key.value(code as u64) {
                        entries.push(self.arena.push(value)?);
                    }
                }
            }
            (Form::Spans, Some(bytes)) => {
                let (values, mut spans) = (bytes.contents(), [0; MAX_ROWS]);
                for row in present.iter() {
                    let entry = bytes.entry(column.place(row));
                    if spans[entry] == 0 {
                        spans[entry] = self.arena.push(values.value(entry))?;
                    }
                    out[row] = spans[entry];
                }
            }
            (Form::Spans, None) => {
                for row in present.iter() {
                    out[row] = self.arena.push_value(Value::of(column, row))?;
                }
            }
            _ => match column.words() {
                Some(words) => present.iter().for_each(|row| out[row] = words.get(row)),
                None => column.true_rows().and(present).iter().for_each(|row| out[row] = 1),
            },
        }
        Ok(())
    }

    /// Brings the old and the `new` integers to one scale. Returns false, and changes nothing, if one would overflow.
    fn align_scales(
        &mut self,
        column: &Column,
        decimals: &Decimals,
        rows: &Selection,
        new: &mut [i64],
    ) -> Result<bool, OutOfMemory> {
        let Form::Decimals { scale, shown } = &mut self.form else { return Ok(false) };
        let old = scale.unwrap_or(decimals.scale);
        if old != decimals.scale {
            let smaller = if old < decimals.scale { &mut self.words[..] } else { new };
            let (low, high) = bounds(smaller);
            let fits = |factor: &i64| low.checked_mul(*factor).and(high.checked_mul(*factor)).is_some();
            let Some(factor) = 10i64.checked_pow(old.abs_diff(decimals.scale).into()).filter(fits) else {
                return Ok(false);
            };
            smaller.iter_mut().for_each(|integer| *integer *= factor);
        }
        *scale = Some(old.max(decimals.scale));
        if old != decimals.scale || decimals.shown.is_some() || !shown.is_empty() {
            super::grow(shown, self.words.len(), old)?;
            shown.try_reserve(MAX_ROWS)?;
            let places = decimals.shown.as_deref().unwrap_or(std::slice::from_ref(&decimals.scale));
            append_selected(shown, if column.same { &places[..1] } else { places }, rows);
        }
        Ok(true)
    }

    /// Moves each row to its target position.
    pub fn permute(&mut self, targets: &[u32]) -> Result<(), OutOfMemory> {
        fn scatter<T: Copy + Default>(values: &mut Vec<T>, targets: &[u32]) -> Result<(), OutOfMemory> {
            let mut moved = Vec::new();
            super::grow(&mut moved, values.len(), T::default())?;
            values.iter().zip(targets).for_each(|(value, target)| moved[*target as usize] = *value);
            *values = moved;
            Ok(())
        }
        if let Form::Decimals { shown, .. } = &mut self.form {
            scatter(shown, targets)?;
        }
        scatter(&mut self.nulls, targets)?;
        scatter(&mut self.words, targets)
    }
}
