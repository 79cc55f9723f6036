//! Sort keys.

use super::Comparators;
use super::Value;
use crate::batch::{Column, Kind, MAX_ROWS, Values};
use orochi_encoding::{Decimal, Order, Physical, Selection, Test, Zone, order_keys};
use std::cmp::Ordering;

/// How the values of a sort key compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOrder {
    /// As the keys of zone maps do.
    Exact(Order),
    /// The same where these differ, otherwise as the server says.
    Bounded(Order),
    /// As the server says.
    Server,
}

/// An expression that rows are sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SortKey {
    /// What the server knows it by.
    pub number: usize,
    pub way: KeyOrder,
    pub kind: Kind,
    pub descending: bool,
    pub nulls_first: bool,
}

/// A value of a sort key.
#[derive(Debug, Clone)]
pub struct Key {
    /// Keys of zone maps between which it lies; `None` for NULL.
    pub zone: Option<Zone>,
    /// The value as it lies in memory, if the zone does not say it all.
    image: Box<[u8]>,
}

/// Nothing is known of a value.
const UNBOUNDED: Zone = Zone { min: 0, max: u64::MAX };

impl SortKey {
    /// The order of two values, or of NULLs; `None` if their images have to tell.
    #[inline]
    fn order(&self, a: Option<Zone>, b: Option<Zone>) -> Option<Ordering> {
        let of_nulls = if self.nulls_first { Ordering::Less } else { Ordering::Greater };
        match (a, b) {
            (None, None) => Some(Ordering::Equal),
            (None, _) => Some(of_nulls),
            (_, None) => Some(of_nulls.reverse()),
            (Some(a), Some(b)) if a.max < b.min => Some(self.directed(Ordering::Less)),
            (Some(a), Some(b)) if a.min > b.max => Some(self.directed(Ordering::Greater)),
            _ if matches!(self.way, KeyOrder::Exact(_)) => Some(Ordering::Equal),
            _ => None,
        }
    }

    fn order_images(&self, a: &[u8], b: &[u8], comparators: &Comparators) -> Ordering {
        let value = |image| match (self.kind.pointed_len(), <[u8]>::first_chunk(image)) {
            (None, Some(word)) => Value::Word(i64::from_le_bytes(*word)),
            _ => Value::Bytes(image),
        };
        if a == b { Ordering::Equal } else { self.directed(comparators[self.number].compare(value(a), value(b))) }
    }

    fn directed(&self, order: Ordering) -> Ordering {
        if self.descending { order.reverse() } else { order }
    }

    /// The order of the column's zone maps, if values lie in it as they do there.
    pub fn zone_order(&self) -> Option<Order> {
        match self.way {
            KeyOrder::Exact(order) | KeyOrder::Bounded(order) => Some(order),
            KeyOrder::Server => None,
        }
    }

    /// What a value has to pass for its row to come before one that has `last`, and whether NULL passes as well. `alone` if there is no further key to decide
    /// between equal ones. `None` if any value may do.
    pub fn bound(&self, last: &Key, alone: bool) -> Option<(Test, bool)> {
        let strict = alone && matches!(self.way, KeyOrder::Exact(_));
        let (low, high) = match last.zone {
            None if self.nulls_first => return Some((if alone { Test::Never } else { Test::Null }, false)),
            None => return alone.then_some((Test::NotNull, false)),
            Some(zone) if self.descending => (zone.min.checked_add(strict.into()), Some(u64::MAX)),
            Some(zone) => (Some(0), zone.max.checked_sub(strict.into())),
        };
        let test = low.zip(high).map_or(Test::Never, |(low, high)| Test::Between(low, high));
        Some((test, self.nulls_first))
    }

    /// The order of two rows by sort keys, of which the first that differs decides.
    pub fn order_rows(keys: &[SortKey], a: &[Key], b: &[Key], comparators: &Comparators) -> Ordering {
        for (key, (a, b)) in keys.iter().zip(a.iter().zip(b)) {
            let order = key.order(a.zone, b.zone).unwrap_or_else(|| key.order_images(&a.image, &b.image, comparators));
            if order != Ordering::Equal {
                return order;
            }
        }
        Ordering::Equal
    }
}

/// The values of a sort key in a batch.
pub struct KeyColumn<'a> {
    pub key: SortKey,
    pub column: &'a Column,
    /// The keys of zone maps, where these are exact, by place.
    exact: Vec<u64>,
}

/// The key of a value whose order is exact.
fn exact_key(order: Order, kind: Kind, word: i64) -> u64 {
    let (bytes, len) = match kind {
        Kind::Truth => (word.to_le_bytes(), 1),
        Kind::Word(len) => (word.to_le_bytes(), len.into()),
        Kind::Float4 => (word.to_le_bytes(), 4),
        _ => (word.to_le_bytes(), 8),
    };
    let physical = Physical::Fixed { len: len as u16 };
    order_keys(order, physical, bytes.get(..len).unwrap_or_default()).map_or(0, |zone| zone.min)
}

/// Room for a numeric that is made of its integer.
type Scratch = [u8; Decimal::MAX_LEN];

impl<'a> KeyColumn<'a> {
    /// Looks at the values of rows.
    pub fn new(key: SortKey, column: &'a Column, rows: &Selection) -> Self {
        let exact = match (key.way, &column.values) {
            (KeyOrder::Exact(Order::Signed), Values::Words(words)) => {
                words.iter().map(|word| *word as u64 ^ 1 << 63).collect()
            }
            (KeyOrder::Exact(order), values) => {
                let words = column.words();
                let word = |row| match values {
                    Values::Truth(truth) => truth.contains(column.place(row)).into(),
                    _ => words.map_or(0, |words| words.get(row)),
                };
                let mut keys = vec![0; if column.same { 1 } else { MAX_ROWS }];
                for row in rows.iter() {
                    if let Some(to) = keys.get_mut(column.place(row)) {
                        *to = exact_key(order, key.kind, word(row));
                    }
                }
                keys
            }
            _ => Vec::new(),
        };
        Self { key, column, exact }
    }

    /// Keys between which the value of a row lies.
    #[inline]
    fn zone(&self, row: usize) -> Option<Zone> {
        if self.column.is_null(row) {
            return None;
        }
        match self.key.way {
            KeyOrder::Exact(_) => {
                let key = self.exact.get(self.column.place(row)).copied().unwrap_or(0);
                Some(Zone { min: key, max: key })
            }
            KeyOrder::Bounded(order) => Some(self.bounds(order, row)),
            KeyOrder::Server => Some(UNBOUNDED),
        }
    }

    fn bounds(&self, order: Order, row: usize) -> Zone {
        let zone = match &self.column.values {
            Values::Bytes(bytes) => order_keys(order, bytes.physical, bytes.value(bytes.entry(self.column.place(row)))),
            _ => order_keys(order, Physical::Varlena { align: 4 }, self.image(row, &mut [0; Decimal::MAX_LEN])),
        };
        zone.unwrap_or(UNBOUNDED)
    }

    /// Whether the value of a row lies within a range of keys, or is NULL if that will do.
    #[inline]
    pub fn is_within(&self, row: usize, range: Zone, nulls: bool) -> bool {
        self.zone(row).map_or(nulls, |zone| range.min <= zone.min && zone.max <= range.max)
    }

    /// The value of a row as it lies in memory, if its zone does not say it all.
    #[inline]
    fn image<'b>(&'b self, row: usize, scratch: &'b mut Scratch) -> &'b [u8] {
        let place = self.column.place(row);
        match &self.column.values {
            Values::Decimals(decimals) => {
                let len = decimals.decimal(place).render(scratch);
                scratch.get(..len).unwrap_or_default()
            }
            Values::Bytes(bytes) => bytes.value(bytes.entry(place)),
            Values::Words(words) => bytemuck::bytes_of(&words[place]),
            Values::Truth(_) => &[],
        }
    }

    /// The value of a row, to be kept.
    pub fn get(&self, row: usize) -> Key {
        let zone = self.zone(row);
        let told = zone.is_none() || matches!(self.key.way, KeyOrder::Exact(_));
        let image = if told { Box::default() } else { self.image(row, &mut [0; Decimal::MAX_LEN]).into() };
        Key { zone, image }
    }

    /// Removes the rows that sort after `kept` by the leading exact keys, a column at a time.
    pub fn may_precede(columns: &[KeyColumn<'_>], rows: &Selection, kept: &[Key]) -> Selection {
        let (mut candidates, mut tied) = (Selection::none(), *rows);
        for (column, kept) in columns.iter().zip(kept) {
            let (KeyOrder::Exact(_), Some(Zone { min: bound, .. }), false) =
                (column.key.way, kept.zone, column.column.same)
            else {
                break;
            };
            let (mut before, flip) = (tied, if column.key.descending { u64::MAX } else { 0 });
            before.keep(&column.exact, |key| key ^ flip < bound ^ flip);
            candidates = candidates.or(&before).or(&tied.and(&column.column.nulls));
            tied.keep(&column.exact, |key| *key == bound);
        }
        candidates.or(&tied)
    }

    /// The order of a batch's row and one that was kept.
    pub fn order_row(columns: &[KeyColumn<'_>], row: usize, kept: &[Key], comparators: &Comparators) -> Ordering {
        for (column, kept) in columns.iter().zip(kept) {
            let order = column.key.order(column.zone(row), kept.zone).unwrap_or_else(|| {
                let mut scratch = [0; Decimal::MAX_LEN];
                column.key.order_images(column.image(row, &mut scratch), &kept.image, comparators)
            });
            if order != Ordering::Equal {
                return order;
            }
        }
        Ordering::Equal
    }

    /// The order of two rows of a batch.
    pub fn order_two(columns: &[KeyColumn<'_>], a: usize, b: usize, comparators: &Comparators) -> Ordering {
        for column in columns {
            let order = column.key.order(column.zone(a), column.zone(b)).unwrap_or_else(|| {
                let (mut first, mut second) = ([0; Decimal::MAX_LEN], [0; Decimal::MAX_LEN]);
                column.key.order_images(column.image(a, &mut first), column.image(b, &mut second), comparators)
            });
            if order != Ordering::Equal {
                return order;
            }
        }
        Ordering::Equal
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::{double_word, float4_word};

    fn words(values: &[Option<i64>]) -> Column {
        let mut nulls = Selection::none();
        values.iter().enumerate().filter(|(_, value)| value.is_none()).for_each(|(row, _)| nulls.insert(row));
        Column { values: Values::Words(values.iter().map(|value| value.unwrap_or(0)).collect()), nulls, same: false }
    }

    fn sorted(key: SortKey, values: &[Option<i64>]) -> Vec<usize> {
        let column = words(values);
        let column = KeyColumn::new(key, &column, &Selection::first(values.len()));
        let mut rows: Vec<usize> = (0..values.len()).collect();
        rows.sort_by(|a, b| {
            let kept = [column.get(*b)];
            let order = KeyColumn::order_row(std::slice::from_ref(&column), *a, &kept, &[]);
            assert_eq!(order, SortKey::order_rows(&[key], &[column.get(*a)], &kept, &[]));
            order
        });
        rows
    }

    fn key(kind: Kind, order: Order, descending: bool, nulls_first: bool) -> SortKey {
        SortKey { number: 0, way: KeyOrder::Exact(order), kind, descending, nulls_first }
    }

    #[test]
    fn words_sort_as_their_type_says() {
        let integers = [Some(3), None, Some(-7), Some(i64::MAX), Some(i64::MIN)];
        assert_eq!(sorted(key(Kind::Word(8), Order::Signed, false, false), &integers), [4, 2, 0, 3, 1]);
        assert_eq!(sorted(key(Kind::Word(8), Order::Signed, true, true), &integers), [1, 3, 0, 2, 4]);
        // An OID beyond the middle is held as a negative number.
        assert_eq!(sorted(key(Kind::Word(4), Order::Unsigned, false, false), &[Some(-1), Some(1)]), [1, 0]);
        let doubles = [f64::NAN, 1.0, -0.0, 0.0, f64::INFINITY, -2.5].map(|value| Some(double_word(value)));
        assert_eq!(sorted(key(Kind::Float8, Order::Float8, false, false), &doubles), [5, 2, 3, 1, 4, 0]);
        let reals = [f32::NAN, 1.5, -1.5].map(|value| Some(float4_word(value)));
        assert_eq!(sorted(key(Kind::Float4, Order::Float4, true, false), &reals), [0, 1, 2]);
    }

    #[test]
    fn bounds_admit_what_may_come_before() {
        let of = |key: SortKey, value: Option<i64>, alone: bool| {
            key.bound(&KeyColumn::new(key, &words(&[value]), &Selection::first(1)).get(0), alone)
        };
        let ascending = key(Kind::Word(8), Order::Signed, false, false);
        let middle = 1 << 63;
        assert_eq!(of(ascending, Some(5), true), Some((Test::Between(0, middle + 4), false)));
        assert_eq!(of(ascending, Some(5), false), Some((Test::Between(0, middle + 5), false)));
        assert_eq!(of(ascending, Some(i64::MIN), true), Some((Test::Never, false)));
        assert_eq!(of(ascending, None, true), Some((Test::NotNull, false)));
        assert_eq!(of(ascending, None, false), None);
        let descending = key(Kind::Word(8), Order::Signed, true, true);
        assert_eq!(of(descending, Some(5), true), Some((Test::Between(middle + 6, u64::MAX), true)));
        assert_eq!(of(descending, Some(i64::MAX), true), Some((Test::Never, true)));
        assert_eq!(of(descending, None, true), Some((Test::Never, false)));
        assert_eq!(of(descending, None, false), Some((Test::Null, false)));
    }
}
