//! Compares the values of one sort key of an aggregate.

use super::values::{NumericImage, datum};
use crate::columnar::stripe::columns;
use crate::execution::vector_aggregate::state::out_of_memory;
use crate::pg::catalog::collation::sorted_by_bytes;
use crate::pg::catalog::types::{self, TypeLayout};
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Aggref, Datum, Oid, SortSupportData};
use crate::pg::sort::SortKey;
use crate::pg::sort::comparator::prepare_support;
use orochi_encoding::{Order, varlena_content};
use orochi_kernels::aggregate::{Value, compare_scaled, grow, interval_span};
use orochi_kernels::batch::{double, float4};
use std::cmp::Ordering;

const CACHED_PAIRS: usize = 1024;

/// The keys of DISTINCT, which start with those of ORDER BY, or else those of ORDER BY. Their attributes number the arguments.
pub fn sort_keys(call: Ref<Aggref>) -> Vec<SortKey> {
    let clauses: Vec<_> = match call.aggdistinct.is_null() {
        true => items!(call.aggorder, SortGroupClause).collect(),
        false => items!(call.aggdistinct, SortGroupClause).collect(),
    };
    let key = |clause: Ref<pg_sys::SortGroupClause>| {
        let (attribute, entry) = (1..)
            .zip(items!(call.args, TargetEntry))
            .find(|(_, entry)| entry.ressortgroupref == clause.tleSortGroupRef)?;
        Some(SortKey {
            attribute,
            operator: clause.sortop,
            collation: entry.value().collation(),
            nulls_first: clause.nulls_first,
        })
    };
    clauses.into_iter().filter_map(key).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Words and scaled decimals compare as integers.
    Integer,
    Float4,
    Float8,
    Interval,
    /// Strings in the order of their bytes.
    Content,
    Other,
}

/// Must only be given values of its type, and is valid as long as the memory context in which it was created.
pub struct Comparator {
    pub argument: usize,
    pub class: Class,
    pub nulls_first: bool,
    /// All bits are set for a descending order.
    pub flip: i64,
    support: Box<SortSupportData>,
    /// Recent comparisons of by-value datums, such as enums.
    pairs: Vec<(i64, i64, Ordering)>,
}

/// An integer with the order of floats: both zeros are equal, and NaN is greatest.
#[inline(always)]
pub fn float_key(value: f64) -> i64 {
    let bits = (value + 0.0).to_bits() as i64;
    if value.is_nan() { i64::MAX } else { bits ^ ((bits >> 63) as u64 >> 1) as i64 }
}

impl Comparator {
    pub fn new(key: SortKey, type_oid: Oid) -> Self {
        let base = catalog::base_type(type_oid);
        let (less, greater) = types::ordering_operators(base);
        let class = match columns::order(base) {
            _ if ![less, greater].contains(&key.operator) => Class::Other,
            Order::Signed | Order::Bool | Order::Decimal => Class::Integer,
            Order::Float4 => Class::Float4,
            Order::Float8 => Class::Float8,
            Order::Bytes if TypeLayout::of(base).len == -1 && sorted_by_bytes(key.collation, base) => Class::Content,
            _ if BuiltinType::Interval.is(base) => Class::Interval,
            _ => Class::Other,
        };
        let support = Box::new(prepare_support(key.operator, key.collation, true));
        let flip = -i64::from(support.ssup_reverse);
        Self {
            argument: key.attribute as usize - 1,
            class,
            nulls_first: key.nulls_first,
            flip,
            support,
            pairs: Vec::new(),
        }
    }

    /// Whether [`Self::key`] applies.
    pub fn orders_numbers(&self) -> bool {
        matches!(self.class, Class::Integer | Class::Float4 | Class::Float8)
    }

    /// An integer that sorts as the word does.
    #[inline(always)]
    pub fn key(&self, word: i64) -> i64 {
        self.flip
            ^ match self.class {
                Class::Float4 => float_key(float4(word).into()),
                Class::Float8 => float_key(double(word)),
                _ => word,
            }
    }

    #[inline(always)]
    pub fn compare(&mut self, a: Value<'_>, b: Value<'_>) -> Ordering {
        let ascending = match (self.class, a, b) {
            (_, Value::Null, _) | (_, _, Value::Null) => {
                return (a.is_null() ^ self.nulls_first).cmp(&(b.is_null() ^ self.nulls_first));
            }
            (Class::Other, Value::Word(a), Value::Word(b)) => self.compare_cached(a, b),
            (_, Value::Word(a), Value::Word(b)) => return self.key(a).cmp(&self.key(b)),
            (Class::Integer, Value::Decimal(a), Value::Decimal(b)) => {
                compare_scaled((a.value, a.scale), (b.value, b.scale))
            }
            (Class::Interval, Value::Bytes(a), Value::Bytes(b)) => interval_span(a).cmp(&interval_span(b)),
            (Class::Content, Value::Bytes(a), Value::Bytes(b)) => varlena_content(a).cmp(&varlena_content(b)),
            _ => self.compare_by_function(a, b),
        };
        if self.flip == 0 { ascending } else { ascending.reverse() }
    }

    fn compare_cached(&mut self, a: i64, b: i64) -> Ordering {
        if self.pairs.is_empty() {
            self.pairs = vec![(0, 0, Ordering::Equal); CACHED_PAIRS];
        }
        let slot = a.wrapping_mul(67).wrapping_add(b) as usize / 2 % CACHED_PAIRS;
        if (self.pairs[slot].0, self.pairs[slot].1) != (a, b) {
            self.pairs[slot] = (a, b, self.compare_by_function(Value::Word(a), Value::Word(b)));
        }
        self.pairs[slot].2
    }

    #[inline(never)]
    fn compare_by_function(&mut self, a: Value<'_>, b: Value<'_>) -> Ordering {
        check_for_interrupts();
        let [mut left, mut right] = [NumericImage::default(); 2];
        let support = &mut *self.support;
        let compare =
            if support.abbrev_converter.is_some() { support.abbrev_full_comparator } else { support.comparator };
        match (datum(a, &mut left), datum(b, &mut right), compare) {
            // SAFETY: both datums have the operator's type.
            (Some(a), Some(b), Some(compare)) => unsafe { pg_guard_ffi_boundary(|| compare(a, b, support)) }.cmp(&0),
            _ => Ordering::Equal,
        }
    }

    /// The dense ranks of non-null values.
    pub fn ranks(&mut self, values: &[Value<'_>]) -> Result<Vec<i64>, OrochiError> {
        let (mut sorted, mut ranks) = (Vec::new(), Vec::new());
        grow(&mut sorted, values.len(), (Datum::null(), 0))
            .and(grow(&mut ranks, values.len(), 0))
            .map_err(out_of_memory)?;
        let abbreviation = self.support.abbrev_converter.zip(self.support.comparator);
        for (index, (entry, value)) in sorted.iter_mut().zip(values).enumerate() {
            check_for_interrupts();
            entry.1 = index;
            let mut image = NumericImage::default();
            if let Some(((convert, _), value)) = abbreviation.zip(datum(*value, &mut image)) {
                // SAFETY: the datum has the operator's type.
                entry.0 = unsafe { pg_guard_ffi_boundary(|| convert(value, &mut *self.support)) };
            }
        }
        let mut order = |a: &(Datum, usize), b: &(Datum, usize)| {
            check_for_interrupts();
            // SAFETY: both are abbreviated keys, whose comparator only compares integers and raises no error.
            let prefix = abbreviation.map_or(0, |(_, compare)| unsafe { compare(a.0, b.0, &mut *self.support) });
            (i64::from(prefix) * (self.flip | 1)).cmp(&0).then_with(|| self.compare(values[a.1], values[b.1]))
        };
        sorted.sort_unstable_by(&mut order);
        sorted
            .windows(2)
            .for_each(|pair| ranks[pair[1].1] = ranks[pair[0].1] + i64::from(order(&pair[0], &pair[1]).is_ne()));
        Ok(ranks)
    }
}
