//! `percentile_cont` and `percentile_disc` by selection, and `mode`.

use super::collection::Collection;
use super::comparator::{Class, float_key};
use super::group_sort::{GroupSort, select};
use super::values::{ArrayBuilder, push};
use crate::execution::expression::Gatherer;
use crate::execution::vector_aggregate::functions::arguments;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::node::{Ref, children};
use crate::pg::pg_sys::{self, Aggref};
use crate::pg::types::array::FlatArray;
use crate::pg::types::interval_value::IntervalValue;
use orochi_kernels::aggregate::Value;
use orochi_kernels::batch::{double, double_word};
use std::ops::Range;

#[derive(Default)]
pub struct OrderedSet {
    /// Empty for `mode`.
    fractions: Vec<f64>,
    is_continuous: bool,
    array: Option<ArrayBuilder>,
    positions: Vec<usize>,
}

impl OrderedSet {
    /// `None` for other aggregates, and unless the fractions are valid constants.
    pub fn of(call: Ref<Aggref>) -> Option<Self> {
        let (is_continuous, is_array) = match call.aggfnoid.to_u32() {
            pg_sys::F_MODE => return Some(Self::default()),
            pg_sys::F_PERCENTILE_CONT_FLOAT8_FLOAT8 | pg_sys::F_PERCENTILE_CONT_FLOAT8_INTERVAL => (true, false),
            pg_sys::F_PERCENTILE_CONT__FLOAT8_FLOAT8 | pg_sys::F_PERCENTILE_CONT__FLOAT8_INTERVAL => (true, true),
            pg_sys::F_PERCENTILE_DISC_FLOAT8_ANYELEMENT => (false, false),
            pg_sys::F_PERCENTILE_DISC__FLOAT8_ANYELEMENT => (false, true),
            _ => return None,
        };
        let direct = *children!(call.aggdirectargs).first()?;
        let given: Vec<Option<f64>> = if is_array { direct.constant_value()? } else { vec![direct.constant_value()] };
        if is_array {
            // The result has the dimensions and bounds of the argument.
            // SAFETY: the constant is a non-null array, whose header is followed by its lengths and then its lower bounds.
            unsafe {
                let array = FlatArray::from_datum(direct.datum()?).raw();
                ((*array).ndim == 1 && *array.add(1).cast::<i32>().add(1) == 1).then_some(())?;
            }
        }
        let fractions = given
            .into_iter()
            .map(|given| given.filter(|fraction| (0.0..=1.0).contains(fraction)))
            .collect::<Option<_>>()?;
        let element = arguments(call).first()?.result_type();
        Some(Self {
            fractions,
            is_continuous,
            array: is_array.then(|| ArrayBuilder::new(element)),
            positions: Vec::new(),
        })
    }

    /// The positions around a percentile of `len` sorted values, and the weight of the second.
    fn neighbors(&self, fraction: f64, len: usize) -> ([usize; 2], f64) {
        if !self.is_continuous {
            return ([((fraction * len as f64).ceil() as usize).max(1) - 1; 2], 0.0);
        }
        let position = fraction * (len - 1) as f64;
        let (lower, weight) = (position as usize, position - position as usize as f64);
        ([lower, lower + usize::from(weight > 0.0)], weight)
    }

    /// Appends the result for a group with at least one row.
    pub fn push(
        &mut self,
        collection: &mut Collection,
        rows: Range<usize>,
        sort: &mut GroupSort,
        out: &mut Gatherer,
    ) -> Result<(), OrochiError> {
        if self.fractions.is_empty() {
            let row = mode(collection, rows, sort)?;
            return push(out, collection.columns[0].get(row));
        }
        self.positions.clear();
        for fraction in &self.fractions {
            self.positions.extend(self.neighbors(*fraction, rows.len()).0);
        }
        self.positions.sort_unstable();
        self.positions.dedup();
        let order = &sort.comparators[0];
        let numbers = collection.columns[0].numbers_mut().filter(|_| order.orders_numbers());
        let is_in_place = numbers.is_some();
        match numbers.map(|numbers| &mut numbers[rows.clone()]) {
            Some(numbers) => {
                // The bits of non-negative floats already sort as integers.
                let is_own_key = |word: &i64| float_key(double(*word)) == *word;
                if order.flip == 0
                    && (order.class == Class::Integer || order.class == Class::Float8 && numbers.iter().all(is_own_key))
                {
                    select(numbers, &self.positions, 0, &|word| *word);
                } else {
                    select(numbers, &self.positions, 0, &|word| order.key(*word));
                }
            }
            None => sort.sort(collection, rows.clone(), Some(&self.positions))?,
        }
        let at = |position: usize| {
            collection.columns[0].get(if is_in_place {
                rows.start + position
            } else {
                sort.entries[position].1 as usize
            })
        };
        let percentile = |index: usize| match self.neighbors(self.fractions[index], rows.len()) {
            ([lower, upper], _) if lower == upper => at(lower),
            ([lower, upper], weight) => interpolate(at(lower), at(upper), weight),
        };
        match &self.array {
            Some(array) => array.push(self.fractions.len(), percentile, &mut Vec::new(), out),
            None => push(out, percentile(0)),
        }
    }
}

/// Between two floats or intervals. The result may be in the current memory context.
fn interpolate<'a>(lower: Value<'a>, upper: Value<'a>, weight: f64) -> Value<'a> {
    match (lower, upper) {
        (Value::Word(lower), Value::Word(upper)) => {
            Value::Word(double_word(double(lower) + weight * (double(upper) - double(lower))))
        }
        (Value::Bytes(lower), Value::Bytes(upper)) => {
            let [lower, upper] = [lower, upper].map(|bytes| IntervalValue(bytemuck::pod_read_unaligned(bytes)));
            let result = Context::current().alloc(((upper - lower) * weight + lower).0);
            // SAFETY: the 16 bytes are initialized, and are copied to the output before the context is reset.
            Value::Bytes(unsafe { &*result.cast::<[u8; 16]>() })
        }
        _ => Value::Null,
    }
}

/// A row with the first of the most frequent values.
fn mode(collection: &mut Collection, rows: Range<usize>, sort: &mut GroupSort) -> Result<usize, OrochiError> {
    let order = &sort.comparators[0];
    if let Some(numbers) = collection.columns[0].numbers_mut().filter(|_| order.orders_numbers()) {
        let numbers = &mut numbers[rows.clone()];
        numbers.sort_unstable_by_key(|word| order.key(*word));
        return Ok(
            rows.start + longest_run(numbers.len(), |next| order.key(numbers[next - 1]) == order.key(numbers[next]))
        );
    }
    sort.sort(collection, rows.clone(), None)?;
    let start = longest_run(rows.len(), |next| {
        sort.compare(collection, sort.entries[next - 1].1, sort.entries[next].1).is_eq()
    });
    Ok(sort.entries[start].1 as usize)
}

fn longest_run(len: usize, mut continues: impl FnMut(usize) -> bool) -> usize {
    let (mut longest, mut start) = (0..1, 0);
    for next in 1..len {
        if !continues(next) {
            start = next;
        } else if next + 1 - start > longest.len() {
            longest = start..next + 1;
        }
    }
    longest.start
}
