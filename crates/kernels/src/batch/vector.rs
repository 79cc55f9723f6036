//! Columns from the vectors of stripes.

use super::column::{Bytes, Column, Decimals, Kind, Memory, Values};
use super::integers::each;
use super::words::Words;
use orochi_encoding::{Nulls, Physical, Selection, Vector};
use orochi_simd::{collect, kernel};
use std::rc::Rc;

/// The values of a vector as a column of a kind; `None` if they are not of that kind.
pub fn column_of(vector: Rc<Vector>, kind: Kind) -> Option<Column> {
    let rows = vector.len();
    let nulls = match vector.nulls() {
        Nulls::None => Selection::none(),
        Nulls::All => {
            return Some(Column { nulls: Selection::first(rows), same: false, ..Column::null(kind).spread(rows) });
        }
        Nulls::Some(bitmap) => Selection::from_bytes(bitmap),
    };
    let values = match kind {
        Kind::Truth => Values::Truth(truth(&vector)?),
        Kind::Word(_) | Kind::Float8 | Kind::Float4 => Values::Words(words(vector)?),
        Kind::Numeric => match vector.decimals() {
            Some((_, scale, 1)) => {
                let shown = vector.display_scales().map(<[u8]>::to_vec);
                Values::Decimals(Decimals { shown, ..Decimals::new(words(vector)?, scale) })
            }
            Some((integers, scale, unit)) => {
                Values::Decimals(Decimals::new(each(integers, |integer| integer.wrapping_mul(unit)), scale))
            }
            None if vector.digit_words().is_some() => Values::Bytes(bytes(vector, Physical::Varlena { align: 4 })?),
            None => {
                let bytes = bytes(vector, Physical::Varlena { align: 4 })?;
                Decimals::parse(&bytes, &Selection::first(rows).and_not(&nulls))
                    .map_or(Values::Bytes(bytes), Values::Decimals)
            }
        },
        Kind::Bytes(physical) => Values::Bytes(bytes(vector, physical)?),
    };
    // What has one value is looked at once.
    match values {
        Values::Bytes(bytes) if bytes.codes.is_some() && bytes.starts.len() == 1 && nulls.is_empty() => {
            Some(Column { values: Values::Bytes(Bytes { codes: None, ..bytes }), nulls, same: true })
        }
        values => Some(Column { values, nulls, same: false }),
    }
}

impl Column {
    /// The one value repeated; only for values that nobody looks at.
    fn spread(mut self, rows: usize) -> Self {
        match &mut self.values {
            Values::Words(words) => *words = vec![0; rows].into(),
            Values::Decimals(decimals) => decimals.integers = vec![0; rows].into(),
            Values::Bytes(bytes) => bytes.starts = vec![0; rows].into(),
            Values::Truth(_) => {}
        }
        self
    }
}

fn truth(vector: &Vector) -> Option<Selection> {
    let (data, 1) = vector.fixed()? else { return None };
    let mut set = Selection::first(vector.len());
    set.keep(data, |byte| *byte != 0);
    Some(set)
}

fn words(vector: Rc<Vector>) -> Option<Words> {
    let vector = match Words::shared(vector) {
        Ok(words) => return Some(words),
        Err(vector) => vector,
    };
    let (data, stride) = vector.fixed()?;
    let rows = vector.len();
    let words: Vec<i64> = match stride {
        4 => extended(data.as_chunks().0, rows, |bytes| i32::from_le_bytes(bytes).into()),
        2 => extended(data.as_chunks().0, rows, |bytes| i16::from_le_bytes(bytes).into()),
        1 => data.iter().take(rows).map(|byte| (*byte as i8).into()).collect(),
        _ => return None,
    };
    (words.len() == rows).then(|| words.into())
}

fn extended<const LEN: usize>(values: &[[u8; LEN]], rows: usize, word: impl Fn([u8; LEN]) -> i64) -> Vec<i64> {
    words_of(values.get(..rows).unwrap_or(values), |value| word(*value))
}

kernel! {
    fn words_of<T: Sized, F: Fn(&T) -> i64>(values: &[T], word: F) -> Vec<i64> {
        collect(values.iter().map(word))
    }
}

fn bytes(vector: Rc<Vector>, physical: Physical) -> Option<Bytes> {
    let (starts, codes) = match (physical, vector.dictionary()) {
        (Physical::Fixed { .. }, _) => {
            let (_, stride) = vector.fixed()?;
            let base = vector.base() as u32;
            ((0..vector.len()).map(|row| base + (row * stride) as u32).collect(), None)
        }
        (_, Some((codes, entries))) => (entries.into(), Some(codes.into())),
        (_, None) => (vector.starts().into(), None),
    };
    let matches = match (physical, vector.physical()) {
        (Physical::Varlena { .. }, Physical::Varlena { .. }) => true,
        (a, b) => a == b,
    };
    matches.then(|| Bytes { memory: Rc::new(Memory::Vector(vector)), physical, starts, codes })
}
