//! How the values of a sort key compare, and where they change in sorted batches.

use crate::aggregate::{Equality, OutOfMemory};
use crate::batch::{Column, Kind, MAX_ROWS, Values, content, same_bytes, unpadded};
use orochi_encoding::{Decimal, Selection};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

/// A value that is not NULL.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Word(i64),
    Decimal(Decimal),
    /// With its header.
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    #[inline]
    pub fn of(column: &'a Column, row: usize) -> Option<Self> {
        let place = column.place(row);
        (!column.is_null(row)).then(|| match &column.values {
            Values::Words(words) => Self::Word(words[place]),
            Values::Truth(truth) => Self::Word(truth.contains(place).into()),
            Values::Decimals(decimals) => Self::Decimal(decimals.decimal(place)),
            Values::Bytes(bytes) => Self::Bytes(bytes.value(bytes.entry(place))),
        })
    }
}

/// One word for each of the first `len` rows: the value, a decimal's integer, or zero for bytes.
pub fn dense_words(column: &Column, len: usize) -> Cow<'_, [i64]> {
    let words: &[i64] = match &column.values {
        Values::Words(words) => words,
        Values::Decimals(decimals) => &decimals.integers,
        Values::Truth(truth) => return (0..len).map(|row| i64::from(truth.contains(column.place(row)))).collect(),
        Values::Bytes(_) => &[],
    };
    match words.get(..len) {
        _ if column.same => vec![words.first().copied().unwrap_or(0); len].into(),
        Some(words) => words.into(),
        None => (0..len).map(|row| words.get(row).copied().unwrap_or(0)).collect(),
    }
}

/// The server's ascending order of a type.
pub trait Comparator {
    fn compare(&self, a: Value<'_>, b: Value<'_>) -> Ordering;
    /// The dense rank of each of some words or aligned bytes. Fastest if they are nearly sorted.
    fn rank(&self, values: &mut dyn ExactSizeIterator<Item = Value<'_>>) -> Result<Vec<u32>, OutOfMemory>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Signed,
    Unsigned,
    Float4,
    Float8,
    /// As integers while the values are decimals, otherwise by the comparator.
    Numeric,
    Bytewise,
    /// Bytewise without trailing blanks.
    Padded,
    Comparator,
}

impl Method {
    /// Whether [`Self::normalize`] applies.
    pub fn is_number(self) -> bool {
        !matches!(self, Self::Bytewise | Self::Padded | Self::Comparator)
    }

    /// A signed integer that orders as the word does. NaN is greatest, and both zeros are equal.
    #[inline(always)]
    pub fn normalize(self, word: i64) -> i64 {
        let (magnitude, infinity, is_negative) = match self {
            Self::Unsigned => return word ^ i64::MIN,
            Self::Float4 => (word & 0x7fff_ffff, f32::INFINITY.to_bits().into(), (word as i32) < 0),
            Self::Float8 => (word & i64::MAX, f64::INFINITY.to_bits() as i64, word < 0),
            _ => return word,
        };
        let signed = if is_negative { -magnitude } else { magnitude };
        if magnitude > infinity { infinity + 1 } else { signed }
    }
}

#[derive(Clone)]
pub struct OrderKey {
    pub column: usize,
    pub kind: Kind,
    pub method: Method,
    /// How values are hashed, if equality is known without the comparator.
    pub equality: Option<Equality>,
    pub descending: bool,
    pub nulls_first: bool,
    pub comparator: Rc<dyn Comparator>,
}

impl OrderKey {
    /// The cheapest order with the same equality, for keys that only bring equal values together.
    pub fn for_grouping(self) -> Self {
        let method = match (self.method, self.equality, self.kind) {
            (Method::Comparator, Some(Equality::Padded), _) => Method::Padded,
            (Method::Comparator, Some(_), Kind::Bytes(_)) => Method::Bytewise,
            (Method::Comparator, Some(_), Kind::Word(_)) => Method::Signed,
            (method, ..) => method,
        };
        Self { method, ..self }
    }

    /// The bytes of a value that a bytewise comparison reads.
    #[inline]
    pub(super) fn significant<'a>(&self, value: &'a [u8]) -> &'a [u8] {
        let bytes = if let Kind::Bytes(physical) = self.kind { content(physical, value) } else { value };
        if self.method == Method::Padded { unpadded(bytes) } else { bytes }
    }

    /// The ascending order of two values.
    #[inline]
    pub fn compare(&self, a: Value<'_>, b: Value<'_>) -> Ordering {
        match (a, b) {
            (Value::Word(a), Value::Word(b)) if self.method.is_number() || a == b => {
                self.method.normalize(a).cmp(&self.method.normalize(b))
            }
            (Value::Decimal(a), Value::Decimal(b))
                if self.method == Method::Numeric && a.scale.abs_diff(b.scale) <= 18 =>
            {
                let align = |own: Decimal, other: Decimal| {
                    i128::from(own.value) * i128::from(10i64.pow(other.scale.saturating_sub(own.scale).into()))
                };
                align(a, b).cmp(&align(b, a))
            }
            (Value::Bytes(a), Value::Bytes(b)) if same_bytes(a, b) => Ordering::Equal,
            (Value::Bytes(a), Value::Bytes(b)) if matches!(self.method, Method::Bytewise | Method::Padded) => {
                self.significant(a).cmp(self.significant(b))
            }
            _ => self.comparator.compare(a, b),
        }
    }

    /// The sort order of two rows, each given by its batch's columns and its number.
    pub fn compare_rows(keys: &[Self], a: (&[Rc<Column>], usize), b: (&[Rc<Column>], usize)) -> Ordering {
        let by_key = |key: &Self| {
            let (order, is_reversed) = match (Value::of(&a.0[key.column], a.1), Value::of(&b.0[key.column], b.1)) {
                (Some(a), Some(b)) => (key.compare(a, b), key.descending),
                (a, b) => (a.is_none().cmp(&b.is_none()), key.nulls_first),
            };
            if is_reversed { order.reverse() } else { order }
        };
        keys.iter().map(by_key).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }

    /// Those of `rows` that differ from their predecessor. `rows` must not include the first one.
    fn changes(&self, column: &Column, len: usize, rows: &Selection) -> Selection {
        fn unequal<T: PartialEq>(values: &[T], mut rows: Selection) -> Selection {
            let mut differs = [true; MAX_ROWS];
            differs[1..].iter_mut().zip(values.iter().zip(&values[1..])).for_each(|(out, (a, b))| *out = a != b);
            rows.keep(&differs, |differs| *differs);
            rows
        }
        if column.same || rows.is_empty() {
            return Selection::none();
        }
        let (nulls, words) = (&column.nulls, column.nulls.words());
        let carry = |index: usize| index.checked_sub(1).map_or(0, |before| words[before] >> 63);
        let after_null = Selection::from_words(std::array::from_fn(|index| words[index] << 1 | carry(index)));
        let valid = rows.and_not(nulls).and_not(&after_null);
        let changed = match column.bytes() {
            Some(bytes) => {
                let value = |row| Value::Bytes(bytes.value(bytes.entry(row)));
                let candidates =
                    bytes.codes.as_deref().map_or_else(|| unequal(&bytes.starts, valid), |codes| unequal(codes, valid));
                candidates.filter(|row| self.compare(value(row - 1), value(row)).is_ne())
            }
            None if self.method.is_number() => {
                let words: Vec<i64> =
                    dense_words(column, len).iter().map(|word| self.method.normalize(*word)).collect();
                unequal(&words, valid)
            }
            None => valid.filter(|row| {
                Value::of(column, row - 1).zip(Value::of(column, row)).is_some_and(|(a, b)| self.compare(a, b).is_ne())
            }),
        };
        changed.or(&rows.and_not(&valid).and_not(&nulls.and(&after_null)))
    }
}

/// Finds the first row of each run of equal keys in consecutive batches without unselected rows.
pub struct Boundaries {
    keys: Vec<OrderKey>,
    previous: Option<(Vec<Rc<Column>>, usize)>,
}

impl Boundaries {
    pub fn new(keys: &[OrderKey]) -> Self {
        Self { keys: keys.iter().cloned().map(OrderKey::for_grouping).collect(), previous: None }
    }

    pub fn reset(&mut self) {
        self.previous = None;
    }

    /// Adds the boundaries of the next batch to `known` ones.
    pub fn find(&mut self, columns: &[Rc<Column>], len: usize, mut known: Selection) -> Selection {
        let previous = self.previous.replace((columns.to_vec(), len - 1));
        if previous
            .is_none_or(|(before, last)| OrderKey::compare_rows(&self.keys, (&before, last), (columns, 0)).is_ne())
        {
            known.insert(0);
        }
        let rest = Selection::first(len).and_not(&Selection::first(1));
        self.keys
            .iter()
            .fold(known, |known, key| known.or(&key.changes(&columns[key.column], len, &rest.and_not(&known))))
    }
}
