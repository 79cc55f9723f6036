//! `min` and `max` over moving frames, with a monotonic queue.

use super::aggregate::{Accumulator, Argument};
use super::numerics::NumericColumn;
use crate::execution::vector_sort::storage::out_of_memory;
use crate::pg::error::OrochiError;
use orochi_encoding::{Decimal, Selection};
use orochi_kernels::batch::{Column, Kind, Values};
use orochi_kernels::order::{Arena, OrderKey, Value};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::rc::Rc;

#[derive(Clone)]
enum Owned {
    Word(i64),
    Decimal(Decimal),
    Bytes(Rc<[u8]>),
}

pub struct Extreme {
    /// Descending for `max`.
    key: OrderKey,
    is_running: bool,
    /// Which of equal values wins. It shows in `1.0` and `1.00`.
    prefers_first: bool,
    /// The values that no later one beats, with their positions. The first is the result.
    candidates: VecDeque<(i64, Owned)>,
    words: Vec<i64>,
    numerics: NumericColumn,
    /// The distinct by-reference results, which `words` index.
    images: Vec<Rc<[u8]>>,
}

impl Extreme {
    pub fn new(key: OrderKey, is_running: bool, prefers_first: bool) -> Self {
        let (candidates, words, numerics, images) = Default::default();
        Self { key, is_running, prefers_first, candidates, words, numerics, images }
    }

    #[inline(always)]
    fn beats(&self, value: Value<'_>, earlier: &Owned) -> bool {
        let method = self.key.method;
        let order = match (value, earlier) {
            (Value::Word(a), Owned::Word(b)) if method.is_number() => method.normalize(a).cmp(&method.normalize(*b)),
            (Value::Decimal(a), Owned::Decimal(b)) if a.scale == b.scale => a.value.cmp(&b.value),
            (_, Owned::Word(word)) => self.key.compare(value, Value::Word(*word)),
            (_, Owned::Decimal(decimal)) => self.key.compare(value, Value::Decimal(*decimal)),
            (_, Owned::Bytes(bytes)) => self.key.compare(value, Value::Bytes(bytes)),
        };
        if order == Ordering::Equal { !self.prefers_first } else { order.is_gt() == self.key.descending }
    }
}

impl Accumulator for Extreme {
    #[inline]
    fn clear(&mut self) {
        self.candidates.clear();
    }

    #[inline]
    fn add(&mut self, argument: &Argument, row: usize) {
        let value = match (argument.scale, self.key.kind) {
            (Some(scale), Kind::Numeric) => Some(Value::Decimal(Decimal { value: argument.words[row], scale })),
            (Some(_), _) => Some(Value::Word(argument.words[row])),
            _ => Value::of(&argument.column, row),
        };
        let Some(value) = value else { return };
        while self.candidates.back().is_some_and(|(_, earlier)| self.beats(value, earlier)) {
            self.candidates.pop_back();
        }
        if !self.is_running || self.candidates.is_empty() {
            let owned = match value {
                Value::Word(word) => Owned::Word(word),
                Value::Decimal(decimal) => Owned::Decimal(decimal),
                Value::Bytes(bytes) => Owned::Bytes(bytes.into()),
            };
            self.candidates.push_back((argument.start + row as i64, owned));
        }
    }

    #[inline]
    fn remove(&mut self, argument: &Argument, row: usize) {
        if self.candidates.front().is_some_and(|(position, _)| *position == argument.start + row as i64) {
            self.candidates.pop_front();
        }
    }

    #[inline]
    fn emit(&mut self, count: i64) -> bool {
        match (self.candidates.front().map(|(_, value)| value), self.key.kind) {
            (Some(Owned::Word(word)), _) => self.words.push(*word),
            (Some(Owned::Decimal(decimal)), _) => self.numerics.push(decimal.value.into(), decimal.scale.into()),
            (Some(Owned::Bytes(image)), Kind::Numeric) => self.numerics.push_image(image.to_vec()),
            (Some(Owned::Bytes(image)), _) => {
                if self.images.last().is_none_or(|last| !Rc::ptr_eq(last, image)) {
                    self.images.push(image.clone());
                }
                self.words.push(self.images.len() as i64 - 1);
            }
            (None, Kind::Numeric) => self.numerics.push(0, 0),
            (None, _) => self.words.push(0),
        }
        count > 0
    }

    fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        let (kind, words) = (self.key.kind, self.words.drain(..));
        match kind {
            Kind::Numeric => self.numerics.finish(nulls),
            Kind::Bytes(_) if self.images.is_empty() => Ok(Column::null(kind)),
            Kind::Bytes(_) => {
                let mut arena = Arena::new(kind);
                self.images.drain(..).try_for_each(|image| arena.push(&image).map(drop)).map_err(out_of_memory)?;
                let mut column = arena.into_column(nulls).map_err(out_of_memory)?;
                if let Values::Bytes(bytes) = &mut column.values {
                    bytes.codes = Some(words.map(|entry| entry as u16).collect());
                }
                Ok(column)
            }
            _ => Ok(Column { values: Values::Words(words.collect()), nulls, same: false }),
        }
    }
}
