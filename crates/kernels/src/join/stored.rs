//! A materialized build-side column.

mod common;

pub use common::CommonColumn;

use super::{Cells, NONE};
use crate::aggregate::{Equality, Interner, OutOfMemory};
use crate::batch::{Bytes, Column, Contents, Decimals, Kind, MAX_ROWS, Memory, Values, append_selected, taken};
use orochi_encoding::{AlignedBuf, Decimal, EncodingError, Physical, Selection};
use orochi_simd::prefetch_element;
use std::rc::Rc;

/// Values as a column has them, but of all rows.
#[derive(Debug)]
enum StoredValues {
    Truth(Cells<bool>),
    Words(Cells<i64>),
    Decimals(Numbers),
    Bytes(Strings),
}

/// Numerics of one scale, as [`Decimals`] has them.
#[derive(Debug, Default)]
struct Numbers {
    integers: Cells<i64>,
    /// The display scale of each row; empty if all have `scale`.
    shown: Cells<u8>,
    scale: u8,
    low: i64,
    high: i64,
}

impl Numbers {
    fn decimal(&self, row: usize) -> Decimal {
        let scale = self.shown_scale(row);
        Decimal {
            value: self.integers.get(row).copied().unwrap_or(0)
                / 10i64.saturating_pow(self.scale.saturating_sub(scale).into()),
            scale,
        }
    }

    fn shown_scale(&self, row: usize) -> u8 {
        self.shown.get(row).copied().unwrap_or(self.scale)
    }

    /// Appends rows, at the larger of the two scales. Returns false, and changes nothing, if a value might overflow.
    fn add(&mut self, decimals: &Decimals, same: bool, rows: &Selection) -> Result<bool, OutOfMemory> {
        let (before, scale) = (self.integers.len(), self.scale.max(decimals.scale));
        let rescaled = |from: u8, (low, high): (i64, i64)| {
            let factor = 10i64.checked_pow((scale - from).into())?;
            let fit = |value: i64| {
                value.checked_mul(factor).filter(|&value| factor == 1 || Decimal { value, scale }.is_small())
            };
            Some((factor, fit(low)?, fit(high)?))
        };
        let (Some(old), Some(new)) =
            (rescaled(self.scale, (self.low, self.high)), rescaled(decimals.scale, decimals.bounds()))
        else {
            return Ok(false);
        };
        if decimals.shown.is_some() || !self.shown.is_empty() || new.0 != 1 || (before > 0 && old.0 != 1) {
            let (shown, scales) =
                (self.shown.own(), decimals.shown.as_deref().unwrap_or(std::slice::from_ref(&decimals.scale)));
            shown.try_reserve(before + rows.count() - shown.len())?;
            shown.resize(before, self.scale);
            append_selected(shown, if same { &scales[..1] } else { scales }, rows);
        }
        let integers = self.integers.own();
        integers.try_reserve(rows.count())?;
        append_selected(integers, if same { &decimals.integers[..1] } else { &decimals.integers }, rows);
        for (range, factor) in
            [(0..before, old.0), (before..integers.len(), new.0)].into_iter().filter(|(_, factor)| *factor != 1)
        {
            integers[range].iter_mut().for_each(|value| *value = value.wrapping_mul(factor));
        }
        (self.scale, self.low, self.high) = (scale, old.1.min(new.1), old.2.max(new.2));
        Ok(true)
    }
}

/// Values of any length.
#[derive(Debug)]
struct Strings {
    physical: Physical,
    /// Each value is padded to [`ALIGN`].
    bytes: Vec<u8>,
    /// The length of the longest value.
    widest: usize,
    /// Where each row's value begins, or each entry's if there are codes.
    starts: Cells<u32>,
    /// Each row's entry, as long as there are no more different values than a dictionary may have.
    codes: Option<(Interner, Cells<u16>)>,
}

/// The bytes, once no more are added.
#[derive(Debug)]
struct Sealed {
    memory: Rc<Memory>,
    entries: Rc<[u32]>,
}

/// A column of the build side: batches are added to it; then values of any rows are taken from it.
#[derive(Debug)]
pub struct Stored {
    held: StoredValues,
    rows: usize,
    /// Rows that are NULL, if there are any.
    nulls: Cells<bool>,
    sealed: Option<Sealed>,
}

/// Alignment of the values, which is enough for any type.
const ALIGN: usize = 8;
/// A multiple of [`ALIGN`] that most strings fit into.
const SHORT_BYTES: usize = 48;
/// Values are prefetched from larger buffers.
const CACHED_BYTES: usize = 1 << 20;
/// Entries that a dictionary may have.
const MAX_ENTRIES: usize = MAX_ROWS;

impl Strings {
    fn new(physical: Physical) -> Self {
        let codes = Some((Interner::new(Equality::Whole), Cells::default()));
        Self { physical, bytes: Vec::new(), widest: 0, starts: Cells::default(), codes }
    }

    /// Copies a value; where it begins.
    fn append(&mut self, value: &[u8]) -> Result<u32, OutOfMemory> {
        let place = u32::try_from(self.bytes.len()).map_err(|_| OutOfMemory)?;
        self.bytes.try_reserve(value.len() + ALIGN)?;
        self.widest = self.widest.max(value.len());
        self.bytes.extend_from_slice(value);
        self.bytes.resize(self.bytes.len().next_multiple_of(ALIGN), 0);
        Ok(place)
    }

    /// Adds a row's value; its code, or where it begins.
    fn push(&mut self, value: &[u8]) -> Result<u32, OutOfMemory> {
        if let Some((interner, _)) = &mut self.codes {
            let known = interner.len();
            let code = interner.number(value)?;
            if code as usize == known && known < MAX_ENTRIES {
                let start = self.append(value)?;
                self.starts.own().push(start);
            } else if code as usize == known {
                self.forget_codes();
                return self.push(value);
            }
            return self.repeat(code);
        }
        let start = self.append(value)?;
        self.repeat(start)
    }

    /// Adds a row with the value of an earlier one, of which [`Self::push`] said the code or the start.
    fn repeat(&mut self, known: u32) -> Result<u32, OutOfMemory> {
        match &mut self.codes {
            Some((_, codes)) => {
                let codes = codes.own();
                codes.try_reserve(1)?;
                codes.push(known as u16);
            }
            None => {
                let starts = self.starts.own();
                starts.try_reserve(1)?;
                starts.push(known);
            }
        }
        Ok(known)
    }

    /// There are too many different values for a dictionary: each row has its own start from now on.
    fn forget_codes(&mut self) {
        if let Some((_, codes)) = self.codes.take() {
            let start = |code: &u16| self.starts.get(usize::from(*code)).copied().unwrap_or(0);
            self.starts = codes.iter().map(start).collect::<Vec<_>>().into();
        }
    }

    fn is_coded(&self) -> bool {
        self.codes.is_some()
    }

    fn add(&mut self, bytes: &Bytes, column: &Column, rows: &Selection) -> Result<(), OutOfMemory> {
        if bytes.codes.is_none() && !column.same && !self.is_coded() {
            return self.add_plain(bytes.contents(), &column.nulls, rows);
        }
        // What was said of each entry of the batch's dictionary, and whether it was a code.
        let mut known: Vec<Option<(u32, bool)>> = vec![None; bytes.codes.as_ref().map_or(0, |_| bytes.starts.len())];
        let values = bytes.contents();
        for row in rows.iter() {
            if column.is_null(row) {
                self.push_nothing()?;
                continue;
            }
            let entry = bytes.entry(column.place(row));
            match known.get(entry).copied().flatten() {
                Some((value, coded)) if coded == self.is_coded() => self.repeat(value)?,
                _ => {
                    let value = self.push(values.value(entry))?;
                    if let Some(place) = known.get_mut(entry) {
                        *place = Some((value, self.is_coded()));
                    }
                    value
                }
            };
        }
        Ok(())
    }

    /// Copies values when neither side has a dictionary.
    fn add_plain(&mut self, values: Contents<'_>, nulls: &Selection, rows: &Selection) -> Result<(), OutOfMemory> {
        self.starts.own().try_reserve(rows.count())?;
        for row in rows.iter() {
            let start = match nulls.contains(row) {
                true => 0,
                false => self.append_from(values, row)?,
            };
            self.starts.own().push(start);
        }
        Ok(())
    }

    /// Like [`Self::append`]. A short value is copied with the bytes behind it, since a copy of constant length needs no call or branch.
    #[inline(always)]
    fn append_from(&mut self, values: Contents<'_>, entry: usize) -> Result<u32, OutOfMemory> {
        let value = values.value(entry);
        let window = values.data().get(values.start(entry)..).and_then(<[u8]>::first_chunk::<SHORT_BYTES>);
        let start = self.bytes.len();
        let Some(window) = window.filter(|_| value.len() <= SHORT_BYTES) else {
            return self.append(value);
        };
        let place = u32::try_from(start).map_err(|_| OutOfMemory)?;
        self.bytes.try_reserve(SHORT_BYTES)?;
        self.bytes.extend_from_slice(window);
        self.bytes.truncate(start + value.len().next_multiple_of(ALIGN));
        self.widest = self.widest.max(value.len());
        Ok(place)
    }

    fn push_nothing(&mut self) -> Result<(), OutOfMemory> {
        self.repeat(0).map(|_| ())
    }

    fn memory(&self) -> usize {
        let codes = self.codes.as_ref().map_or(0, |(interner, codes)| interner.memory() + codes.memory());
        self.bytes.capacity() + self.starts.memory() + codes
    }

    fn seal(&mut self) -> Result<Sealed, OutOfMemory> {
        let mut buffer = AlignedBuf::new();
        let place = buffer.prepare(self.bytes.len()).map_err(|_: EncodingError| OutOfMemory)?;
        place.copy_from_slice(&self.bytes);
        self.bytes = Vec::new();
        // Rows that are NULL have the first entry, so there has to be one.
        let entries: Rc<[u32]> = match &self.codes {
            Some(_) if self.starts.is_empty() => Rc::new([0]),
            Some(_) => self.starts[..].into(),
            None => Rc::new([]),
        };
        Ok(Sealed { memory: Rc::new(Memory::Own(buffer)), entries })
    }
}

impl Stored {
    /// Without rows.
    pub fn new(kind: Kind) -> Self {
        let held = match kind {
            Kind::Truth => StoredValues::Truth(Cells::default()),
            Kind::Word(_) | Kind::Float4 | Kind::Float8 => StoredValues::Words(Cells::default()),
            Kind::Numeric => StoredValues::Decimals(Numbers::default()),
            Kind::Bytes(physical) => StoredValues::Bytes(Strings::new(physical)),
        };
        Self { held, rows: 0, nulls: Cells::default(), sealed: None }
    }

    /// Without rows, but with room for a batch of numbers.
    pub fn for_batch(kind: Kind) -> Self {
        let mut stored = Self::new(kind);
        if let StoredValues::Words(words) | StoredValues::Decimals(Numbers { integers: words, .. }) = &mut stored.held {
            words.own().reserve_exact(MAX_ROWS);
        }
        stored
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        let sealed = match &self.sealed {
            Some(Sealed { memory, entries }) => memory.as_slice().len() + entries.len() * 4,
            None => 0,
        };
        let held = match &self.held {
            StoredValues::Truth(values) => values.memory(),
            StoredValues::Words(words) => words.memory(),
            StoredValues::Decimals(decimals) => decimals.integers.memory() + decimals.shown.memory(),
            StoredValues::Bytes(texts) => texts.memory(),
        };
        sealed + held + self.nulls.memory()
    }

    /// Adds rows of a batch, in order.
    pub fn add(&mut self, column: &Column, rows: &Selection) -> Result<(), OutOfMemory> {
        let count = rows.count();
        let null = column.null_rows().and(rows);
        if !null.is_empty() || !self.nulls.is_empty() {
            let nulls = self.nulls.own();
            nulls.try_reserve(self.rows + count - nulls.len())?;
            nulls.resize(self.rows, false);
            if null.is_empty() {
                nulls.resize(self.rows + count, false);
            } else {
                nulls.extend(rows.iter().map(|row| null.contains(row)));
            }
        }
        if let StoredValues::Decimals(held) = &mut self.held {
            let nothing;
            let decimals = if null == *rows {
                nothing = Decimals::new(vec![0], held.scale);
                Some(&nothing)
            } else {
                column.decimals().map(|(decimals, _)| decimals)
            };
            if let Some(decimals) = decimals
                && held.add(decimals, column.same, rows)?
            {
                self.rows += count;
                return Ok(());
            }
            self.hold_as_bytes()?;
        }
        match (&mut self.held, &column.values) {
            (StoredValues::Truth(held), Values::Truth(truth)) => {
                let held = held.own();
                held.try_reserve(count)?;
                held.extend(rows.iter().map(|row| truth.contains(column.place(row))));
            }
            (StoredValues::Words(held), Values::Words(words)) => {
                let held = held.own();
                held.try_reserve(count)?;
                append_selected(held, if column.same { &words[..1] } else { words }, rows);
            }

            (StoredValues::Bytes(held), Values::Bytes(bytes)) => held.add(bytes, column, rows)?,
            (StoredValues::Bytes(held), Values::Decimals(decimals)) => {
                for row in rows.iter() {
                    match null.contains(row) {
                        true => held.push_nothing()?,
                        false => push_decimal(held, decimals.decimal(column.place(row)))?,
                    }
                }
            }
            // Columns of one place in the plan are of one kind.
            _ => self.nulls.own().resize(self.rows + count, true),
        }
        self.rows += count;
        Ok(())
    }

    /// Numerics that do not fit 64 bits at a common scale are held as bytes from then on.
    fn hold_as_bytes(&mut self) -> Result<(), OutOfMemory> {
        let StoredValues::Decimals(held) = &mut self.held else { return Ok(()) };
        let mut texts = Strings::new(Physical::Varlena { align: 4 });
        for row in 0..self.rows {
            match self.nulls.get(row) {
                Some(true) => texts.push_nothing()?,
                _ => push_decimal(&mut texts, held.decimal(row))?,
            }
        }
        self.held = StoredValues::Bytes(texts);
        Ok(())
    }

    /// Says that all rows have been added.
    pub fn seal(&mut self) -> Result<(), OutOfMemory> {
        if let StoredValues::Bytes(texts) = &mut self.held {
            self.sealed = Some(texts.seal()?);
        }
        Ok(())
    }

    /// A column with the values of rows, NULL where the row is [`NONE`]. There are no more than a batch has.
    pub fn take(&self, rows: &[u32]) -> Column {
        let mut nulls = Selection::first(rows.len());
        nulls.keep(rows, |row| *row == NONE);
        if !self.nulls.is_empty() {
            let mut stored_nulls = Selection::first(rows.len());
            stored_nulls.keep(&taken(&self.nulls, rows), |is_null| *is_null);
            nulls = nulls.or(&stored_nulls);
        }
        let values = match &self.held {
            StoredValues::Truth(held) => {
                let mut truth = Selection::none();
                for (place, row) in rows.iter().enumerate() {
                    if held.get(*row as usize).copied().unwrap_or(false) {
                        truth.insert(place);
                    }
                }
                Values::Truth(truth)
            }
            StoredValues::Words(held) => Values::Words(taken(held, rows).into()),
            StoredValues::Decimals(held) => {
                let Numbers { scale, low, high, .. } = *held;
                let mut decimals = Decimals::within(taken(&held.integers, rows), scale, (low, high));
                decimals.shown = (!held.shown.is_empty()).then(|| taken(&held.shown, rows));
                Values::Decimals(decimals)
            }
            StoredValues::Bytes(texts) => Values::Bytes(self.take_bytes(texts, rows)),
        };
        Column { values, nulls, same: false }
    }

    /// A column that has one row's value in all rows.
    pub fn broadcast(&self, row: u32) -> Column {
        let mut column = self.take(&[row]);
        if let Values::Bytes(bytes) = &mut column.values {
            (bytes.starts, bytes.codes) = (Rc::new([bytes.starts.get(bytes.entry(0)).copied().unwrap_or(0)]), None);
        }
        if column.nulls.contains(0) {
            column.nulls = Selection::first(MAX_ROWS);
        }
        Column { same: true, ..column }
    }

    /// The length of the longest value that is held as bytes.
    pub fn widest(&self) -> usize {
        if let StoredValues::Bytes(texts) = &self.held { texts.widest } else { 0 }
    }

    fn take_bytes(&self, texts: &Strings, rows: &[u32]) -> Bytes {
        let (memory, entries) = match &self.sealed {
            Some(Sealed { memory, entries }) => (memory.clone(), entries.clone()),
            None => (Rc::new(Memory::Own(AlignedBuf::new())), Rc::from([0])),
        };
        match &texts.codes {
            Some((_, codes)) => {
                let codes = Some(taken(codes, rows).into());
                Bytes { memory, physical: texts.physical, starts: entries, codes }
            }
            None => {
                let (starts, data) = (taken(&texts.starts, rows), memory.as_slice());
                if data.len() > CACHED_BYTES {
                    starts.iter().for_each(|start| prefetch_element(data, *start as usize));
                }
                Bytes { memory, physical: texts.physical, starts: starts.into(), codes: None }
            }
        }
    }
}

fn push_decimal(texts: &mut Strings, decimal: Decimal) -> Result<(), OutOfMemory> {
    let mut image = [0; Decimal::MAX_LEN];
    let len = decimal.render(&mut image);
    texts.push(image.get(..len).unwrap_or_default()).map(|_| ())
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::Kind;

    const TEXT: Kind = Kind::Bytes(Physical::Varlena { align: 4 });

    /// A column of short texts.
    fn texts(values: &[&str]) -> Column {
        let mut held = Strings::new(Physical::Varlena { align: 4 });
        held.codes = None;
        for value in values {
            let image = [&[(value.len() as u8 + 1) << 1 | 1][..], value.as_bytes()].concat();
            held.push(&image).expect("memory");
        }
        let sealed = held.seal().expect("memory");
        let bytes =
            Bytes { memory: sealed.memory, physical: held.physical, starts: held.starts[..].into(), codes: None };
        Column { values: Values::Bytes(bytes), nulls: Selection::none(), same: false }
    }

    fn read(column: &Column, rows: usize) -> Vec<Option<String>> {
        let bytes = column.bytes().expect("bytes");
        let text = |row| String::from_utf8_lossy(bytes.content(bytes.entry(row))).into_owned();
        (0..rows).map(|row| (!column.is_null(row)).then(|| text(row))).collect()
    }

    fn some(values: &[&str]) -> Vec<Option<String>> {
        values.iter().map(|value| (*value != "-").then(|| (*value).to_owned())).collect()
    }

    #[test]
    fn few_texts_keep_a_dictionary() {
        let mut stored = Stored::new(TEXT);
        stored.add(&texts(&["a", "b", "a"]), &Selection::first(3)).expect("memory");
        let mut with_null = texts(&["x", "c", "b"]);
        with_null.nulls.insert(0);
        stored.add(&with_null, &Selection::first(3)).expect("memory");
        stored.seal().expect("memory");
        let column = stored.take(&[5, NONE, 0, 3, 4, 2]);
        assert_eq!(read(&column, 6), some(&["b", "-", "a", "-", "c", "a"]));
        let bytes = column.bytes().expect("bytes");
        assert_eq!((bytes.starts.len(), bytes.codes.is_some()), (3, true));
    }

    #[test]
    fn many_texts_have_no_dictionary() {
        let mut stored = Stored::new(TEXT);
        let values: Vec<String> = (0..3000).map(|number| format!("text {}", number % 2000)).collect();
        for chunk in values.chunks(1000) {
            let chunk: Vec<&str> = chunk.iter().map(String::as_str).collect();
            stored.add(&texts(&chunk), &Selection::first(chunk.len())).expect("memory");
        }
        stored.seal().expect("memory");
        let rows = [0, 1023, 1024, 1025, 1999, 2000, 2999, NONE];
        let column = stored.take(&rows);
        assert!(column.bytes().expect("bytes").codes.is_none());
        let expected: Vec<&str> =
            rows.iter().map(|row| values.get(*row as usize).map_or("-", String::as_str)).collect();
        assert_eq!(read(&column, rows.len()), some(&expected));
    }

    #[test]
    fn numerics_become_bytes_if_a_common_scale_overflows() {
        let decimals = |integers: &[i64], scale| Column {
            values: Values::Decimals(Decimals::new(integers.to_vec(), scale)),
            nulls: Selection::none(),
            same: false,
        };
        let mut stored = Stored::new(Kind::Numeric);
        stored.add(&decimals(&[150, 7], 2), &Selection::first(2)).expect("memory");
        assert_eq!(stored.take(&[1]).decimals().map(|(decimals, _)| decimals.scale), Some(2));
        stored.add(&decimals(&[15], 1), &Selection::first(1)).expect("memory");
        let mixed = stored.take(&[2]).decimals().map(|(decimals, _)| decimals.decimal(0));
        assert_eq!(mixed, Some(Decimal { value: 15, scale: 1 }));
        stored.add(&decimals(&[10i64.pow(17)], 0), &Selection::first(1)).expect("memory");
        stored.seal().expect("memory");
        let column = stored.take(&[0, 1, 2]);
        let bytes = column.bytes().expect("bytes");
        let parsed: Vec<_> = (0..3).map(|row| Decimal::parse(bytes.value(bytes.entry(row)))).collect();
        let expected = [(150, 2), (7, 2), (15, 1)].map(|(value, scale)| Some(Decimal { value, scale }));
        assert_eq!(parsed, expected);
    }

    #[test]
    fn rows_that_do_not_count_are_left_out() {
        let mut stored = Stored::new(Kind::Word(4));
        let mut rows = Selection::first(4);
        rows.remove(1);
        let column = Column { values: Values::Words(vec![1, 2, 3, 4].into()), nulls: Selection::none(), same: false };
        stored.add(&column, &rows).expect("memory");
        let same = Column { values: Values::Words(vec![9].into()), nulls: Selection::none(), same: true };
        stored.add(&same, &Selection::first(2)).expect("memory");
        let Values::Words(words) = stored.take(&[0, 1, 2, 3, 4]).values else { panic!("words") };
        assert_eq!(words[..], [1, 3, 4, 9, 9]);
    }
}
