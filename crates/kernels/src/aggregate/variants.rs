//! Keeps each group's own form of a key whose equal values can differ, such as 1.0 and 1.00, or `Ann` and `ANN` in a case-insensitive collation.
//!
//! A key column interns only the first of its equal values. With several keys, that one may come from another group's row.

use super::interner::{Equality, Interner};
use super::key::KeyValue;
use super::{OutOfMemory, Value, grow};
use crate::batch::{Column, Kind, Values};
use orochi_encoding::Decimal;

#[derive(Debug)]
pub struct Variants {
    kind: Kind,
    images: Interner,
    /// By group, up to the last one that differs from the interned value: one more than its number in `images`, or zero.
    numbers: Vec<u32>,
    /// The scale of the first decimals.
    scale: Option<u8>,
    can_differ: bool,
}

impl Variants {
    /// `None` if equal values are identical.
    pub fn new(kind: Kind, equality: Equality) -> Option<Self> {
        let is_exact =
            matches!(kind, Kind::Truth | Kind::Word(_)) || matches!(equality, Equality::Whole | Equality::Content);
        (!is_exact).then(|| Self {
            kind,
            images: Interner::new(Equality::Whole),
            numbers: Vec::new(),
            scale: None,
            can_differ: false,
        })
    }

    pub fn memory(&self) -> usize {
        self.images.memory() + self.numbers.capacity() * size_of::<u32>()
    }

    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Must see each column that adds groups. False as long as all were decimals of one scale.
    pub fn can_differ(&mut self, column: &Column) -> bool {
        let is_uniform = matches!(&column.values, Values::Decimals(decimals) if decimals.shown.is_none() && *self.scale.get_or_insert(decimals.scale) == decimals.scale);
        self.can_differ |= !is_uniform;
        self.can_differ
    }

    /// Records the value of a group's first row, unless it is the interned one.
    pub fn record(&mut self, group: usize, own: Value<'_>, interned: KeyValue<'_>) -> Result<(), OutOfMemory> {
        let mut rendered = [0; Decimal::MAX_LEN];
        let image = match &own {
            Value::Word(word) if interned != KeyValue::Word(*word) => bytemuck::bytes_of(word),
            Value::Null | Value::Word(_) => return Ok(()),
            Value::Bytes(bytes) => bytes,
            Value::Decimal(decimal) => {
                let len = decimal.render(&mut rendered);
                &rendered[..len]
            }
        };
        if interned != KeyValue::Bytes(image) {
            grow(&mut self.numbers, group + 1, 0)?;
            self.numbers[group] = self.images.number(image)? + 1;
        }
        Ok(())
    }

    #[inline]
    pub fn get(&self, group: usize) -> Option<KeyValue<'_>> {
        let image = self.images.value(self.numbers.get(group)?.checked_sub(1)?);
        Some(match self.kind {
            Kind::Float4 | Kind::Float8 => KeyValue::Word(i64::from_ne_bytes(*image.first_chunk()?)),
            _ => KeyValue::Bytes(image),
        })
    }
}
