//! A compact buffer for unread remote rows. libpq needs about 2 kB per row; this needs little more than the text.

use std::ffi::CStr;

/// Values in text format, row after row.
#[derive(Default)]
pub struct KeptRows {
    columns: usize,
    /// Each value with a zero byte behind it.
    bytes: Vec<u8>,
    /// Where each value begins; `None` if it is null.
    starts: Vec<Option<usize>>,
}

impl KeptRows {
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

#[cfg(test)]
mod unit {
    use super::KeptRows;

    #[test]
    fn values_are_what_they_were() {
        let given = [[Some(c"a"), None], [Some(c""), Some(c"b\tc")], [None, None]];
        let mut kept = KeptRows::new(2);
        given.iter().flatten().for_each(|value| kept.push(*value));
        assert_eq!((kept.rows(), kept.columns()), (3, 2));
        for (number, row) in given.iter().enumerate() {
            assert_eq!([kept.value(number, 0), kept.value(number, 1)], *row);
        }
        assert_eq!(kept.value(3, 0), None);
    }
}
