//! The `min` and `max` aggregates.

use super::exact::{Server, wide_numeric};
use super::float_extremes::{best, better, has_nan};
use super::members::{FEW_GROUPS, Members, each_run, prefetch_states, reduce_few, side_by_side};
use super::rank_filter::RankFilter;
use super::value::Value;
use super::wide_decimal::compare_scaled;
use super::wire::Reader;
use super::{OutOfMemory, grow};
use crate::batch::{Column, Kind, MAX_ROWS, Operand, Values, content, double, double_order, float4};
use crate::wide::StoredNumerics;
use orochi_encoding::{Decimal, Selection, canonical_numeric};
use orochi_simd::{kernel, masked};
use std::cmp::Ordering;
use std::ops::Range;

/// How the values of an argument are ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// As words.
    Words,
    Float4,
    Float8,
    Numeric,
    /// By their bytes, without a header.
    Memory,
    /// By their bytes, of a fixed number.
    Fixed,
    /// By PostgreSQL's function, which [`Server::order`] calls.
    Server,
}

/// A value that may be the least or the greatest.
#[derive(Debug, Clone, Copy)]
enum Candidate<'a> {
    Word(i64),
    Decimal(i64, u8),
    Bytes(&'a [u8]),
}

/// The same, kept.
#[derive(Debug, Clone, Default)]
enum OwnedValue {
    #[default]
    Nothing,
    Word(i64),
    Decimal(i64, u8),
    Bytes(Box<[u8]>),
}

impl OwnedValue {
    #[inline(always)]
    fn add_float<const IS_MAX: bool>(&mut self, value: f64) {
        match self {
            OwnedValue::Word(known) => *known = better::<IS_MAX>(double(*known), value).to_bits() as i64,
            empty => *empty = OwnedValue::Word(value.to_bits() as i64),
        }
    }
}

/// The least or greatest value by group.
#[derive(Debug)]
pub struct Extremes {
    /// Which of two values is kept: the one that is less, or the one that is greater.
    wanted: Ordering,
    order: Order,
    kept: Vec<OwnedValue>,
    bytes: usize,
    /// `Some(None)` once it has given up.
    ranks: Option<Option<Box<RankFilter>>>,
    /// The best abbreviated key of each group's wide numerics, complemented for `min`. Empty until there are such values.
    best_keys: Vec<i64>,
}

impl Extremes {
    /// The greatest values, or the least.
    pub fn new(greatest: bool, order: Order) -> Self {
        let wanted = if greatest { Ordering::Greater } else { Ordering::Less };
        Self { wanted, order, kept: Vec::new(), bytes: 0, ranks: None, best_keys: Vec::new() }
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        self.kept.capacity() * size_of::<OwnedValue>()
            + self.bytes
            + self.best_keys.capacity() * size_of::<i64>()
            + self.ranks.iter().flatten().map(|ranks| ranks.memory()).sum::<usize>()
    }

    /// Makes room for so many groups.
    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        grow(&mut self.kept, groups, OwnedValue::Nothing)
    }

    /// Considers values that are not NULL. `aggregate` is what the server knows the order by.
    pub fn add(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        aggregate: usize,
        server: &mut dyn Server,
    ) {
        if let (Order::Words, Some(Operand::Each(words)), Members::Each(groups)) = (self.order, column.words(), members)
        {
            let (kept, is_max) = (self.kept.as_mut_slice(), self.wanted.is_gt());
            if let (Some(words), Some(groups)) = (words.first_chunk::<MAX_ROWS>(), groups.first_chunk())
                && kept.len() <= FEW_GROUPS
                && kept.iter().all(|kept| matches!(kept, OwnedValue::Word(_)))
            {
                // The complement reverses the order.
                let flip = -i64::from(!is_max);
                for (kept, found) in
                    kept.iter_mut().zip(reduce_few(rows, groups, i64::MIN, |row| words[row] ^ flip, i64::max))
                {
                    if let OwnedValue::Word(best) = kept {
                        *best = found.max(*best ^ flip) ^ flip;
                    }
                }
                return;
            }
            prefetch_states(kept, rows, groups);
            return rows.iter().for_each(|row| match &mut kept[groups[row] as usize] {
                OwnedValue::Word(best) => *best = if is_max { words[row].max(*best) } else { words[row].min(*best) },
                empty => *empty = OwnedValue::Word(words[row]),
            });
        }
        let rows = &self.candidates(column, rows, members, aggregate, server).unwrap_or(*rows);
        if let Some((decimals, integers)) = column.decimals().filter(|(decimals, _)| decimals.shown.is_none()) {
            return self.add_words(integers, Order::Words, rows, members, |extremes, group, integer| {
                extremes.consider(group, Candidate::Decimal(integer, decimals.scale), aggregate, server);
            });
        }
        if let Some(words) = column.words() {
            if let (Order::Float8, Operand::Each(floats)) = (self.order, words) {
                let add = if self.wanted.is_gt() { Self::add_floats::<true> } else { Self::add_floats::<false> };
                if add(self, floats, column.has_only_moderate_floats(), rows, members).is_some() {
                    return;
                }
            }
            return self.add_words(words, self.order, rows, members, |extremes, group, word| {
                match extremes.kept.get_mut(group as usize) {
                    Some(OwnedValue::Word(known)) if extremes.order == Order::Words => {
                        *known = if extremes.wanted.is_gt() { word.max(*known) } else { word.min(*known) }
                    }
                    _ => extremes.consider(group, Candidate::Word(word), aggregate, server),
                }
            });
        }
        for row in rows.iter() {
            let place = column.place(row);
            let candidate = match &column.values {
                Values::Words(_) => return,
                Values::Decimals(decimals) => {
                    let decimal = decimals.decimal(place);
                    Candidate::Decimal(decimal.value, decimal.scale)
                }
                Values::Bytes(bytes) => Candidate::Bytes(bytes.value(bytes.entry(place))),
                Values::Truth(truth) => Candidate::Word(truth.contains(place).into()),
            };
            self.consider(members.of(row), candidate, aggregate, server);
        }
    }

    /// The rows that a cheap test cannot rule out.
    fn candidates(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        aggregate: usize,
        server: &mut dyn Server,
    ) -> Option<Selection> {
        let (order, wanted) = (self.order, self.wanted);
        if let Some((decimals, integers)) = column.decimals() {
            let is_beaten = |row: usize| {
                matches!(self.kept[members.of(row) as usize],
    OwnedValue::Decimal(best, scale) if compare_scaled((best, scale), (integers.get(row), decimals.scale)) == wanted)
            };
            let is_rowwise = decimals.shown.is_some() || matches!(members, Members::Each(_));
            return is_rowwise.then(|| rows.filter(|row| !is_beaten(row)));
        }
        let bytes = column.bytes()?;
        if bytes.codes.is_none() && !column.same {
            let numerics = if order == Order::Numeric { StoredNumerics::read(column, rows) } else { None };
            return self.numeric_candidates(&numerics?.order_keys(), rows, members);
        }
        let ranks = self.ranks.get_or_insert_with(|| Some(Box::new(RankFilter::new(Kind::Bytes(bytes.physical)))));
        let candidates = ranks.as_mut()?.candidates(column, rows, members, self.kept.len(), &mut |a, b| {
            let ordering = compare(order, Candidate::Bytes(a), Candidate::Bytes(b), aggregate, server);
            if wanted.is_gt() { ordering.reverse() } else { ordering }
        });
        ranks.take_if(|_| candidates.is_none());
        candidates
    }

    /// The rows that have the best abbreviated key of their group so far, and those without a key.
    fn numeric_candidates(&mut self, keys: &[i64], rows: &Selection, members: Members<'_>) -> Option<Selection> {
        grow(&mut self.best_keys, self.kept.len(), i64::MIN).ok()?;
        let best_keys = self.best_keys.as_mut_slice();
        let flip = -i64::from(self.wanted.is_lt());
        let readable = rows.and(&StoredNumerics::readable(keys));
        let mut improving = Selection::none();
        for row in readable.iter() {
            let best = &mut best_keys[members.of(row) as usize];
            if keys[row] ^ flip >= *best {
                *best = keys[row] ^ flip;
                improving.insert(row);
            }
        }
        // In sorted input, each row improves on the one before it.
        let best = improving.filter(|row| keys[row] ^ flip == best_keys[members.of(row) as usize]);
        Some(best.or(&rows.and_not(&readable)))
    }

    /// Hands out the best word of each run of rows that belong to one group.
    fn add_words(
        &mut self,
        words: Operand<'_>,
        order: Order,
        rows: &Selection,
        members: Members<'_>,
        mut consider: impl FnMut(&mut Self, u32, i64),
    ) {
        if let (Order::Words, Members::One(group)) = (order, members)
            && let Some(words) = side_by_side(words, rows)
        {
            return consider(self, group, if self.wanted.is_gt() { greatest(words) } else { least(words) });
        }
        if let (Order::Words, Operand::Each(words)) = (order, words) {
            let is_greatest = self.wanted.is_gt();
            if let Members::One(group) = members {
                if words.len() == MAX_ROWS && rows.count() > MAX_ROWS / 16 {
                    // The complement reverses the order.
                    let flip = -i64::from(!is_greatest);
                    return consider(self, group, masked::greatest(words.as_chunks().0, flip, rows.words()) ^ flip);
                }
                let selected = rows.iter().map(|row| words[row]);
                let best = if is_greatest { selected.reduce(i64::max) } else { selected.reduce(i64::min) };
                return best.into_iter().for_each(|best| consider(self, group, best));
            }
            let mut best = |run: Range<usize>, group: u32| {
                let words = words.get(run).unwrap_or_default();
                if words.len() >= 32 {
                    return consider(self, group, if is_greatest { greatest(words) } else { least(words) });
                }
                let words = words.iter().copied();
                if let Some(best) = if is_greatest { words.max() } else { words.min() } {
                    consider(self, group, best);
                }
            };
            if each_run(rows, members, &mut best).is_some() {
                return;
            }
        }
        let mut run: Option<(u32, i64)> = None;
        for row in rows.iter() {
            let (group, new) = (members.of(row), words.get(row));
            match &mut run {
                Some((known, best)) if *known == group => {
                    if order_words(order, *best, new) != self.wanted {
                        *best = new;
                    }
                }
                _ => {
                    if let Some((group, best)) = run.replace((group, new)) {
                        consider(self, group, best);
                    }
                }
            }
        }
        if let Some((group, best)) = run {
            consider(self, group, best);
        }
    }

    /// Returns `None`, and adds nothing, if a value may be NaN.
    fn add_floats<const IS_MAX: bool>(
        &mut self,
        words: &[i64],
        is_finite: bool,
        rows: &Selection,
        members: Members<'_>,
    ) -> Option<()> {
        let span =
            words.get(rows.at_or_after(0)?..=rows.before(MAX_ROWS)?).filter(|span| is_finite || !has_nan(span))?;
        let kept = self.kept.as_mut_slice();
        if let Members::One(group) = members {
            let value = match span.len() == rows.count() {
                true => best::<IS_MAX>(span),
                false => rows.iter().map(|row| double(words[row])).reduce(better::<IS_MAX>)?,
            };
            kept[group as usize].add_float::<IS_MAX>(value);
        } else if each_run(rows, members, |run, group| {
            kept[group as usize].add_float::<IS_MAX>(best::<IS_MAX>(&words[run]))
        })
        .is_none()
            && let Members::Each(groups) | Members::Runs(groups, _) = members
        {
            prefetch_states(kept, rows, groups);
            rows.iter().for_each(|row| kept[groups[row] as usize].add_float::<IS_MAX>(double(words[row])));
        }
        Some(())
    }

    /// Of equal values the last stays, as with PostgreSQL's functions.
    fn consider(&mut self, group: u32, new: Candidate<'_>, aggregate: usize, server: &mut dyn Server) {
        let Some(kept) = self.kept.get_mut(group as usize) else { return };
        let known = match kept {
            OwnedValue::Nothing => None,
            OwnedValue::Word(word) => Some(Candidate::Word(*word)),
            OwnedValue::Decimal(value, scale) => Some(Candidate::Decimal(*value, *scale)),
            OwnedValue::Bytes(bytes) => Some(Candidate::Bytes(bytes)),
        };
        if known.is_some_and(|known| compare(self.order, known, new, aggregate, server) == self.wanted) {
            return;
        }
        if let OwnedValue::Bytes(bytes) = kept {
            self.bytes -= bytes.len();
        }
        *kept = match new {
            Candidate::Word(word) => OwnedValue::Word(word),
            Candidate::Decimal(value, scale) => OwnedValue::Decimal(value, scale),
            Candidate::Bytes(bytes) => {
                self.bytes += bytes.len();
                OwnedValue::Bytes(bytes.into())
            }
        };
    }

    /// The value of a group as a word, or as bytes with their header.
    pub fn value(&self, group: usize) -> Option<Result<i64, Vec<u8>>> {
        match self.kept.get(group)? {
            OwnedValue::Nothing => None,
            OwnedValue::Word(word) => Some(Ok(*word)),
            OwnedValue::Decimal(value, scale) => Some(Err(wide_numeric((*value).into(), *scale))),
            OwnedValue::Bytes(bytes) => Some(Err(bytes.to_vec())),
        }
    }

    /// Appends the value of a group, for [`Self::merge`].
    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        let value = match self.kept.get(group) {
            None | Some(OwnedValue::Nothing) => Value::Null,
            Some(&OwnedValue::Word(word)) => Value::Word(word),
            Some(&OwnedValue::Decimal(value, scale)) => Value::Decimal(Decimal { value, scale }),
            Some(OwnedValue::Bytes(bytes)) => Value::Bytes(bytes),
        };
        value.save(out);
    }

    /// Considers what [`Self::save`] wrote.
    pub fn merge(
        &mut self,
        group: u32,
        from: &mut Reader<'_>,
        aggregate: usize,
        server: &mut dyn Server,
    ) -> Option<()> {
        let candidate = match Value::load(from)? {
            Value::Null => return Some(()),
            Value::Word(word) => Candidate::Word(word),
            Value::Decimal(Decimal { value, scale }) => Candidate::Decimal(value, scale),
            Value::Bytes(bytes) => Candidate::Bytes(bytes),
        };
        self.consider(group, candidate, aggregate, server);
        Some(())
    }
}

kernel! {
    fn greatest(words: &[i64]) -> i64 {
        words.iter().fold(i64::MIN, |best, word| best.max(*word))
    }
}

kernel! {
    fn least(words: &[i64]) -> i64 {
        words.iter().fold(i64::MAX, |best, word| best.min(*word))
    }
}

fn compare(order: Order, a: Candidate<'_>, b: Candidate<'_>, aggregate: usize, server: &mut dyn Server) -> Ordering {
    match (order, a, b) {
        (_, Candidate::Word(a), Candidate::Word(b)) => order_words(order, a, b),
        (_, Candidate::Decimal(a, scale), Candidate::Decimal(b, other)) => compare_scaled((a, scale), (b, other)),
        (Order::Memory, Candidate::Bytes(a), Candidate::Bytes(b)) => bare(a).cmp(bare(b)),
        (Order::Fixed, Candidate::Bytes(a), Candidate::Bytes(b)) => a.cmp(b),
        (Order::Server, Candidate::Bytes(a), Candidate::Bytes(b)) => server.order(aggregate, a, b),
        _ => compare_numerics(&image(a), &image(b)),
    }
}

#[inline]
fn order_words(order: Order, a: i64, b: i64) -> Ordering {
    match order {
        Order::Float4 => double_order(float4(a).into(), float4(b).into()),
        Order::Float8 => double_order(double(a), double(b)),
        _ => a.cmp(&b),
    }
}

/// A value of a type whose order is that of its bytes, without the header that those of variable length have.
fn bare(value: &[u8]) -> &[u8] {
    content(orochi_encoding::Physical::Varlena { align: 4 }, value)
}

fn image(candidate: Candidate<'_>) -> std::borrow::Cow<'_, [u8]> {
    match candidate {
        Candidate::Word(word) => wide_numeric(word.into(), 0).into(),
        Candidate::Decimal(value, scale) => wide_numeric(value.into(), scale).into(),
        Candidate::Bytes(bytes) => bytes.into(),
    }
}

/// The order of two numerics with their headers: minus infinity is least, infinity greater than all numbers, and NaN greater still.
fn compare_numerics(a: &[u8], b: &[u8]) -> Ordering {
    let key = |value| {
        let (kind, weight, digits) = canonical_numeric(value).unwrap_or((2, 0, &[]));
        let class = match kind {
            4 => 0,
            1 => 1,
            0 if digits.is_empty() => 2,
            0 => 3,
            3 => 4,
            _ => 5,
        };
        (class, weight, digits)
    };
    let ((class, weight, digits), (other_class, other_weight, other_digits)) = (key(a), key(b));
    class.cmp(&other_class).then_with(|| {
        let [own, other] =
            [digits, other_digits].map(|digits| digits.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair)));
        let magnitude = weight.cmp(&other_weight).then_with(|| own.cmp(other));
        if class == 1 { magnitude.reverse() } else { magnitude }
    })
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]

    fn numerics_have_their_order() {
        let values = [
            (-1_000_000i128, 1u8),
            (-99_999, 0),
            (-5, 3),
            (0, 2),
            (1, 4),
            (5, 3),
            (12, 3),
            (1, 0),
            (10_001, 4),
            (99_999, 0),
        ];
        for (i, a) in values.iter().enumerate() {
            for (j, b) in values.iter().enumerate() {
                let found = compare_numerics(&wide_numeric(a.0, a.1), &wide_numeric(b.0, b.1));
                assert_eq!(found, i.cmp(&j), "{a:?} {b:?}");
            }
        }
        assert_eq!(compare_numerics(&wide_numeric(10, 1), &wide_numeric(1, 0)), Ordering::Equal);
        let special = |word: u16| [&(6u32 << 2).to_le_bytes()[..], &word.to_le_bytes()].concat();
        let (nan, plus, minus) = (special(0xc000), special(0xd000), special(0xf000));
        assert!(compare_numerics(&minus, &wide_numeric(-99_999, 0)).is_lt());
        assert!(compare_numerics(&plus, &wide_numeric(i128::MAX, 0)).is_gt());
        assert!(compare_numerics(&nan, &plus).is_gt());
    }
}
