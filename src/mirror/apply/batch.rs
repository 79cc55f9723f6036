//! The net effect of many changes to one table: rows to delete, and then rows to insert. Pure.
//!
//! Keys are compared as text. That is exact, because the source sends the old key whenever its bytes change.

use super::line;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use std::rc::Rc;

/// What an entry takes besides its text, here and in the statements that write it.
const ENTRY_BYTES: usize = 160;

pub struct Row {
    pub line: Rc<str>,
    /// The key of the stored row that has the line's unchanged values.
    pub origin: Option<Rc<str>>,
    /// Zero if it was deleted again. Without a key, a negative number deletes stored rows.
    pub copies: i64,
}

#[derive(Default)]
pub struct Batch {
    pub is_truncated: bool,
    /// The keys of stored rows.
    pub deleted: Vec<Rc<str>>,
    /// In the order of their first change.
    pub rows: Vec<Row>,
    /// By key, or by line if the table has none.
    index: HashMap<Rc<str>, usize>,
    pub bytes: usize,
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn truncate(&mut self) {
        *self = Self { is_truncated: true, bytes: ENTRY_BYTES, ..Self::default() };
    }

    /// False if the batch already has a row with this key.
    #[must_use]
    pub fn insert(&mut self, key: &str, line: &str, origin: Option<Rc<str>>) -> bool {
        let row = Row { line: line.into(), origin, copies: 1 };
        self.bytes += line.len();
        if let Some(&slot) = self.index.get(key) {
            let previous = std::mem::replace(&mut self.rows[slot], row);
            self.bytes -= previous.line.len();
            return previous.copies == 0;
        }
        self.bytes += key.len() + ENTRY_BYTES;
        self.index.insert(key.into(), self.rows.len());
        self.rows.push(row);
        true
    }

    /// Returns the row, unless it is a stored one.
    pub fn delete(&mut self, key: &str) -> Option<&Row> {
        if let Some(row) = self.index.get(key).map(|slot| &mut self.rows[*slot]).filter(|row| row.copies > 0) {
            row.copies = 0;
            return Some(row);
        }
        self.bytes += key.len() + ENTRY_BYTES;
        self.deleted.push(key.into());
        None
    }

    /// Deletes the old version of an updated row. Returns the new line and its origin, for [`Self::insert`].
    pub fn supersede(&mut self, old_key: &str, line: String) -> (String, Option<Rc<str>>) {
        match self.delete(old_key) {
            _ if !line::has_unchanged(&line) => (line, None),
            None => (line, Some(old_key.into())),
            Some(previous) => {
                let line = line::complete(&line, &previous.line);
                let origin = previous.origin.clone().filter(|_| line::has_unchanged(&line));
                (line, origin)
            }
        }
    }

    /// Adds or removes copies of a row in a table without a key.
    pub fn count(&mut self, line: &str, copies: i64) {
        match self.index.entry(line.into()) {
            Entry::Occupied(entry) => self.rows[*entry.get()].copies += copies,
            Entry::Vacant(entry) => {
                // Deleting takes several copies of the whole row.
                self.bytes += (line.len() + ENTRY_BYTES) * if copies < 0 { 4 } else { 1 };
                self.rows.push(Row { line: entry.key().clone(), origin: None, copies });
                entry.insert(self.rows.len() - 1);
            }
        }
    }
}
