//! A compact buffer for unread remote rows. libpq needs about 2 kB per row; this needs little more than the text.

use crate::pg::error::OrochiError;
use crate::pg::server::setting_changes::Change;
use serde::{Deserialize, Serialize};
use std::ffi::CStr;

/// The limit of a [`TextResult`].
const MAX_RESULT_BYTES: usize = 256 << 20;

/// Values in text format, row after row.
#[derive(Default, Serialize, Deserialize)]
pub struct BufferedRows {
    columns: usize,
    /// Each value with a zero byte behind it.
    bytes: Vec<u8>,
    /// Where each value begins; `None` if it is null.
    starts: Vec<Option<usize>>,
}

impl BufferedRows {
    pub fn new(columns: usize) -> Self {
        Self { columns, ..Self::default() }
    }

    /// Adds the next value.
    pub fn push(&mut self, value: Option<&CStr>) {
        self.starts.push(value.map(|value| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(value.to_bytes_with_nul());
            start
        }));
    }

    /// Memory that the values take.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.starts.len() * size_of::<Option<usize>>()
    }

    pub fn columns(&self) -> usize {
        self.columns
    }

    pub fn rows(&self) -> usize {
        self.starts.len().checked_div(self.columns).unwrap_or(0)
    }

    /// A value, `None` if it is null.
    pub fn value(&self, row: usize, column: usize) -> Option<&CStr> {
        let start = (*self.starts.get(row * self.columns + column)?)?;
        CStr::from_bytes_until_nul(self.bytes.get(start..)?).ok()
    }
}

/// The whole result of a statement.
#[derive(Default, Serialize, Deserialize)]
pub struct TextResult {
    values: BufferedRows,
    rows: usize,
    pub columns: usize,
    pub affected: u64,
    /// What the statement has set. Not part of the encoding that versions before 0.6.0 expect, so messages carry it separately.
    #[serde(skip)]
    pub changed_settings: Vec<Change>,
}

impl TextResult {
    pub fn push<'a>(&mut self, row: impl ExactSizeIterator<Item = Option<&'a CStr>>) -> Result<(), OrochiError> {
        (self.columns, self.values.columns) = (row.len(), row.len());
        row.for_each(|value| self.values.push(value));
        self.rows += 1;
        if self.values.size() <= MAX_RESULT_BYTES {
            return Ok(());
        }
        let what = format!("result of a nested remote query exceeds the limit of {} MB", MAX_RESULT_BYTES >> 20);
        Err(OrochiError::LimitExceeded { what })
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    pub fn value(&self, row: usize, column: usize) -> Option<&CStr> {
        self.values.value(row, column)
    }
}

#[cfg(test)]
mod unit {
    use super::BufferedRows;

    #[test]
    fn values_are_what_they_were() {
        let given = [[Some(c"a"), None], [Some(c""), Some(c"b\tc")], [None, None]];
        let mut kept = BufferedRows::new(2);
        given.iter().flatten().for_each(|value| kept.push(*value));
        assert_eq!((kept.rows(), kept.columns()), (3, 2));
        for (number, row) in given.iter().enumerate() {
            assert_eq!([kept.value(number, 0), kept.value(number, 1)], *row);
        }
        assert_eq!(kept.value(3, 0), None);
    }
}
