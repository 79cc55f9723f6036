//! Gathers the rows of a column by index.

use super::{Bytes, Column, Decimals, Values};
use bytemuck::Pod;
use orochi_encoding::Selection;
use orochi_simd::masked;

/// Fewer rows are copied faster one by one.
const MIN_COMPRESSED_ROWS: usize = 128;

impl Column {
    /// The values of these rows, some perhaps several times, in their order.
    pub fn take(&self, rows: &[u32]) -> Column {
        if self.same {
            return self.clone();
        }
        let nulls = taken_bits(&self.nulls, rows);
        let values = match &self.values {
            Values::Truth(truth) => Values::Truth(taken_bits(truth, rows)),
            Values::Words(words) => Values::Words(taken(words, rows).into()),
            Values::Decimals(decimals) => Values::Decimals(Decimals {
                integers: taken(&decimals.integers, rows).into(),
                shown: decimals.shown.as_ref().map(|shown| taken(shown, rows)),
                scale: decimals.scale,
                known: decimals.known.clone(),
            }),
            Values::Bytes(bytes) => Values::Bytes(match &bytes.codes {
                Some(codes) => Bytes { codes: Some(taken(codes, rows).into()), ..bytes.clone() },
                None => Bytes { starts: taken(&bytes.starts, rows).into(), ..bytes.clone() },
            }),
        };
        Column { values, nulls, same: false }
    }
}

fn taken_bits(bits: &Selection, rows: &[u32]) -> Selection {
    if bits.is_empty() {
        return *bits;
    }
    let mut taken = Selection::first(rows.len());
    taken.keep(rows, |row| bits.contains(*row as usize));
    taken
}

/// Values by their places; nothing in particular where there is none.
pub fn taken<T: Copy + Default>(values: &[T], rows: &[u32]) -> Vec<T> {
    match values.len().checked_sub(1) {
        Some(last) => rows.iter().map(|row| values[last.min(*row as usize)]).collect(),
        None => vec![T::default(); rows.len()],
    }
}

/// Appends the selected values. A single value stands for all rows.
pub fn append_selected<T: Pod + Default>(list: &mut Vec<T>, values: &[T], rows: &Selection) {
    let count = rows.count();
    match values {
        [value] => list.resize(list.len() + count, *value),
        _ if rows.at_or_after(count).is_none() && count <= values.len() => list.extend_from_slice(&values[..count]),
        _ => {
            let first = list.len();
            list.resize(first + count, T::default());
            copy_selected(&mut list[first..], values, rows);
        }
    }
}

/// `out` has an element for each row.
fn copy_selected<T: Pod + Default>(out: &mut [T], values: &[T], rows: &Selection) {
    let mut rest = *rows;
    if size_of::<T>() == size_of::<i64>() && out.len() >= MIN_COMPRESSED_ROWS {
        let (blocks, _) = bytemuck::cast_slice(values).as_chunks();
        masked::compress(bytemuck::cast_slice_mut(out), blocks, rows.words());
        rest = rows.and_not(&Selection::first(blocks.len() * 64));
    }
    rest.iter().fold(out.len() - rest.count(), |position, row| {
        out[position] = values.get(row).copied().unwrap_or_default();
        position + 1
    });
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn rows_keep_their_values() {
        let mut nulls = Selection::none();
        nulls.insert(2);
        let column = Column { values: Values::Words(vec![10, 11, 12, 13].into()), nulls, same: false };
        let taken = column.take(&[3, 2, 2, 0]);
        let Values::Words(words) = &taken.values else { panic!("words") };
        assert_eq!((words[0], words[3]), (13, 10));
        assert_eq!((0..4).map(|row| taken.is_null(row)).collect::<Vec<_>>(), [false, true, true, false]);
        let same = Column { values: Values::Words(vec![7].into()), nulls: Selection::none(), same: true };
        assert!(same.take(&[5, 6]).same);
    }
}
