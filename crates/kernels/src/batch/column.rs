//! One column of a batch.

use super::Contents;
use super::MAX_ROWS;
use super::NumberTexts;
use super::words::Words;
use orochi_encoding::{AlignedBuf, Decimal, Physical, Selection, Vector};
use orochi_simd::kernel;
use std::cell::OnceCell;
use std::rc::Rc;

/// How the values of an SQL type are held in a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Booleans.
    Truth,
    /// By-value types of 1, 2, 4 or 8 bytes that compare as integers, extended with their sign.
    Word(u8),
    /// The bits of a `real` in the low half of a word.
    Float4,
    /// The bits of a `double precision`.
    Float8,
    /// `numeric`, as integers with a scale where that can be.
    Numeric,
    /// Anything else, as bytes.
    Bytes(Physical),
}

impl Kind {
    /// Length of the type as PostgreSQL's functions for values take it, of kinds whose datums are pointers.
    pub fn pointed_len(self) -> Option<i32> {
        match self {
            Kind::Numeric | Kind::Bytes(Physical::Varlena { .. }) => Some(-1),
            Kind::Bytes(Physical::Fixed { len }) => Some(len.into()),
            Kind::Bytes(Physical::CString) => Some(-2),
            _ => None,
        }
    }
}

/// Memory that bytes lie in.
#[derive(Debug)]
pub enum Memory {
    /// A vector of a stripe.
    Vector(Rc<Vector>),
    /// Made for the column.
    Own(AlignedBuf),
    /// What several processes see.
    Common(&'static [u8]),
    /// Written on first use.
    Numbers(Box<NumberTexts>),
}

impl Memory {
    /// All of it.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Memory::Vector(vector) => vector.data(),
            Memory::Own(buffer) => buffer.as_slice(),
            Memory::Common(bytes) => bytes,
            Memory::Numbers(numbers) => numbers.bytes(),
        }
    }

    /// Its size, without writing numbers.
    pub fn len(&self) -> usize {
        if let Memory::Numbers(numbers) = self { numbers.len() } else { self.as_slice().len() }
    }
}

/// Values as bytes, as PostgreSQL holds them in memory.
#[derive(Debug, Clone)]
pub struct Bytes {
    pub memory: Rc<Memory>,
    pub physical: Physical,
    /// Where values begin, one for each row, or one for each entry of a dictionary.
    pub starts: Rc<[u32]>,
    /// The entry of each row, if there is a dictionary.
    pub codes: Option<Rc<[u16]>>,
}

impl Bytes {
    /// The place in [`Self::starts`] of a row's value.
    #[inline]
    pub fn entry(&self, row: usize) -> usize {
        match &self.codes {
            Some(codes) => codes.get(row).map_or(usize::MAX, |code| usize::from(*code)),
            None => row,
        }
    }

    /// The bytes from an entry's first one on.
    #[inline]
    pub fn tail(&self, entry: usize) -> &[u8] {
        self.memory.as_slice().get(self.contents().start(entry)..).unwrap_or_default()
    }

    /// An entry with its header, if it has one.
    #[inline]
    pub fn value(&self, entry: usize) -> &[u8] {
        self.contents().value(entry)
    }

    /// An entry without its header.
    #[inline]
    pub fn content(&self, entry: usize) -> &[u8] {
        self.contents().get(entry)
    }

    /// The entries that some non-null rows refer to.
    pub fn used_entries(&self, rows: &Selection) -> Selection {
        let Some(codes) = self.codes.as_deref() else { return *rows };
        if rows.count() <= 32 {
            let mut entries = Selection::none();
            rows.iter().for_each(|row| entries.insert(codes[row].into()));
            return entries;
        }
        let mut entries = Selection::first(self.starts.len());
        if self.starts.len() <= 8 {
            return entries.filter(|entry| {
                let mut users = *rows;
                users.keep(codes, |code| *code == entry as u16);
                !users.is_empty()
            });
        }
        let mut is_used = [false; MAX_ROWS];
        rows.iter().for_each(|row| is_used[usize::from(codes[row]) % MAX_ROWS] = true);
        entries.keep(&is_used, |is_used| *is_used);
        entries
    }

    /// What to read many entries with.
    #[inline]
    pub fn contents(&self) -> Contents<'_> {
        Contents { data: self.memory.as_slice(), starts: &self.starts, physical: self.physical }
    }
}

/// A value without its header.
#[inline]
pub fn content(physical: Physical, value: &[u8]) -> &[u8] {
    match physical {
        Physical::Varlena { .. } => orochi_encoding::varlena_content(value).unwrap_or_default(),
        _ => value,
    }
}

/// A text without blanks at its end, which do not count in a `char(n)`.
#[inline]
pub fn unpadded(content: &[u8]) -> &[u8] {
    let end = content.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1);
    content.get(..end).unwrap_or_default()
}

/// Numerics as integers with `scale` decimal places.
#[derive(Debug, Clone)]
pub struct Decimals {
    pub integers: Words,
    pub scale: u8,
    /// See [`Self::bounds`], once somebody has asked.
    pub(super) known: OnceCell<(i64, i64)>,
    /// How many places PostgreSQL shows, of each value, if these are not the same; none that is not shown is anything but zero.
    pub shown: Option<Vec<u8>>,
}

impl Decimals {
    /// Of which no more is known.
    pub fn new(integers: impl Into<Words>, scale: u8) -> Self {
        Self { integers: integers.into(), scale, known: OnceCell::new(), shown: None }
    }

    /// None of which is less or greater than these bounds.
    pub fn within(integers: impl Into<Words>, scale: u8, bounds: (i64, i64)) -> Self {
        Self { integers: integers.into(), scale, known: bounds.into(), shown: None }
    }

    /// What no integer is less than, also not where the row is NULL, and what none is greater than.
    pub fn bounds(&self) -> (i64, i64) {
        *self.known.get_or_init(|| bounds(&self.integers))
    }

    /// A value as it is shown.
    #[inline]
    pub fn decimal(&self, place: usize) -> Decimal {
        let value = self.integers.get(place).copied().unwrap_or(0);
        match self.shown.as_ref().and_then(|shown| shown.get(place).copied()) {
            None => Decimal { value, scale: self.scale },
            Some(scale) => {
                let hidden =
                    super::mixed_scales::POWERS.get(usize::from(self.scale.saturating_sub(scale))).unwrap_or(&1);
                Decimal { value: value / hidden, scale }
            }
        }
    }
}

kernel! {
    /// The least and the greatest of some values; of none, the other way round.
    pub fn bounds(values: &[i64]) -> (i64, i64) {
        values.iter().fold((i64::MAX, i64::MIN), |(low, high), value| (low.min(*value), high.max(*value)))
    }
}

/// Values of a column, by kind.
#[derive(Debug, Clone)]
pub enum Values {
    /// Of [`Kind::Word`], [`Kind::Float4`] and [`Kind::Float8`].
    Words(Words),
    /// Of [`Kind::Numeric`], if all have the same scale and are small enough.
    Decimals(Decimals),
    /// The rows that are true.
    Truth(Selection),
    /// Of [`Kind::Bytes`], and of [`Kind::Numeric`] otherwise.
    Bytes(Bytes),
}

/// The values of one column of a batch, or one value for all of its rows.
#[derive(Debug, Clone)]
pub struct Column {
    pub values: Values,
    /// Rows that are NULL. What their values are is unspecified.
    pub nulls: Selection,
    /// There is one value, which all rows have.
    pub same: bool,
}

/// One side of a loop.
#[derive(Debug, Clone, Copy)]
pub enum Operand<'a> {
    Each(&'a [i64]),
    Same(i64),
}

impl Operand<'_> {
    /// The value of a row.
    #[inline]
    pub fn get(&self, row: usize) -> i64 {
        match self {
            Operand::Each(values) => values.get(row).copied().unwrap_or(0),
            Operand::Same(value) => *value,
        }
    }
}

impl Column {
    /// NULL in all rows.
    pub fn null(kind: Kind) -> Self {
        let values = match kind {
            Kind::Truth => Values::Truth(Selection::none()),
            Kind::Word(_) | Kind::Float4 | Kind::Float8 => Values::Words(vec![0].into()),
            Kind::Numeric => Values::Decimals(Decimals::new(vec![0], 0)),
            Kind::Bytes(physical) => Values::Bytes(Bytes {
                memory: Rc::new(Memory::Own(AlignedBuf::new())),
                physical,
                starts: Rc::new([0]),
                codes: None,
            }),
        };
        Self { values, nulls: Selection::first(MAX_ROWS), same: true }
    }

    /// Booleans: the rows that are true, and those that are NULL.
    pub fn truth(rows: Selection, nulls: Selection) -> Self {
        Self { values: Values::Truth(rows), nulls, same: false }
    }

    /// Rows that are NULL.
    #[inline]
    pub fn null_rows(&self) -> Selection {
        match self.same && self.nulls.contains(0) {
            true => Selection::first(MAX_ROWS),
            false if self.same => Selection::none(),
            false => self.nulls,
        }
    }

    /// Rows that are true.
    pub fn true_rows(&self) -> Selection {
        let Values::Truth(rows) = &self.values else { return Selection::none() };
        let all = match self.same {
            true if rows.contains(0) => Selection::first(MAX_ROWS),
            true => Selection::none(),
            false => *rows,
        };
        all.and_not(&self.null_rows())
    }

    /// Whether a row is NULL.
    #[inline]
    pub fn is_null(&self, row: usize) -> bool {
        self.nulls.contains(if self.same { 0 } else { row })
    }

    /// Where a row's value is among the values.
    #[inline]
    pub fn place(&self, row: usize) -> usize {
        if self.same { 0 } else { row }
    }

    /// The words; `None` for other kinds.
    #[inline]
    pub fn words(&self) -> Option<Operand<'_>> {
        match &self.values {
            Values::Words(words) => Some(self.operand(words)),
            _ => None,
        }
    }

    /// Whether the column is known to hold only finite floats below 10^40.
    pub fn has_only_moderate_floats(&self) -> bool {
        matches!(&self.values, Values::Words(words) if words.are_moderate_floats())
    }

    /// The decimals and their integers; `None` for other kinds.
    #[inline]
    pub fn decimals(&self) -> Option<(&Decimals, Operand<'_>)> {
        match &self.values {
            Values::Decimals(decimals) => Some((decimals, self.operand(&decimals.integers))),
            _ => None,
        }
    }

    /// The bytes; `None` for other kinds.
    #[inline]
    pub fn bytes(&self) -> Option<&Bytes> {
        match &self.values {
            Values::Bytes(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Words that were derived from the column's values, one for each.
    pub fn operand<'a>(&self, values: &'a [i64]) -> Operand<'a> {
        if self.same { Operand::Same(values.first().copied().unwrap_or(0)) } else { Operand::Each(values) }
    }
}
