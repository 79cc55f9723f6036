//! Reduces dictionary-encoded arguments to the combinations of their entries.

use orochi_encoding::Selection;
use orochi_kernels::batch::{Bytes, Column, MAX_ROWS, Values};
use std::rc::Rc;

/// A smaller batch with a row for each combination.
pub struct Combinations {
    pub columns: Vec<Rc<Column>>,
    pub used: Selection,
    pub len: usize,
    /// The combination of each original row.
    codes: Rc<[u16]>,
    /// Original rows with a null argument.
    nulls: Selection,
}

impl Combinations {
    /// `None` unless all varying arguments have dictionaries and that saves work. A harmless function is cheap and cannot fail, so it also gets unused entries.
    pub fn of(columns: &[Rc<Column>], rows: &Selection, is_strict: bool, is_harmless: bool) -> Option<Self> {
        let (mut len, mut nulls, mut combined) = (1, Selection::none(), None::<Rc<[u16]>>);
        for column in columns.iter().filter(|column| !column.same) {
            let Bytes { starts, codes: Some(codes), .. } = column.bytes()? else { return None };
            let stride = len as u16;
            len = Some(len * starts.len()).filter(|len| (1..=MAX_ROWS).contains(len))?;
            let combine = |(low, high): (&u16, &u16)| high.wrapping_mul(stride).wrapping_add(*low).min(len as u16 - 1);
            combined =
                Some(combined.map_or_else(|| codes.clone(), |low| low.iter().zip(&**codes).map(combine).collect()));
            nulls = nulls.or(&column.nulls);
        }
        let (codes, present) = (combined?, rows.and_not(&nulls));
        if !is_strict && present != *rows {
            return None;
        }
        let mut used = Selection::first(len);
        if !is_harmless {
            let mut is_used = [false; MAX_ROWS];
            present.iter().for_each(|row| is_used[usize::from(codes[row]) % MAX_ROWS] = true);
            used.keep(&is_used, |is_used| *is_used);
        }
        if used.count() * 4 > rows.count() * 3 {
            return None;
        }
        let mut stride = 1;
        let entries = |column: &Rc<Column>| {
            let Some(bytes) = column.bytes().filter(|_| !column.same) else { return column.clone() };
            let starts = match bytes.starts.len() {
                count if count == len => bytes.starts.clone(),
                count => (0..len).map(|code| bytes.starts[code / stride % count]).collect(),
            };
            stride *= bytes.starts.len();
            let values = Values::Bytes(Bytes { starts, codes: None, ..bytes.clone() });
            Rc::new(Column { values, nulls: Selection::none(), same: false })
        };
        Some(Self { columns: columns.iter().map(entries).collect(), used, len, codes, nulls })
    }

    /// Maps the combinations' results back to the original rows.
    pub fn expand(&self, results: &Column) -> Column {
        let all = Selection::first(self.codes.len());
        let nulls = self.nulls.or(&all.with_codes(&self.codes, &results.null_rows().and(&self.used)));
        let values = match &results.values {
            Values::Truth(_) => Values::Truth(all.with_codes(&self.codes, &results.true_rows()).and_not(&nulls)),
            Values::Bytes(bytes @ Bytes { codes: None, .. }) => {
                Values::Bytes(Bytes { codes: Some(self.codes.clone()), ..bytes.clone() })
            }
            values => {
                let entries: Vec<u32> = self.codes.iter().map(|code| u32::from(*code)).collect();
                Column { values: values.clone(), nulls: Selection::none(), same: false }.take(&entries).values
            }
        };
        Column { values, nulls, same: false }
    }
}
