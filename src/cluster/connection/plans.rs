//! Tracks which deparsed statements a participant has prepared.

use crate::pg::pg_sys::FormData_pg_attribute;
use crate::pg::statement::Deparsed;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The limit of prepared statements per link. Writes count once for each shard.
const MAX_PLANS: usize = 400;

/// The types of the columns that a statement gives. With others, after ALTER TABLE, it is another statement: a prepared one would fail.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, serde::Serialize, serde::Deserialize)]
pub struct Shape(u64);

impl Shape {
    pub fn of<'a>(columns: impl IntoIterator<Item = &'a FormData_pg_attribute>) -> Self {
        let mut hash = DefaultHasher::new();
        columns.into_iter().for_each(|column| (column.atttypid, column.atttypmod, column.attcollation).hash(&mut hash));
        Self(hash.finish())
    }
}

/// A statement's text, the OIDs of the roles that it is checked as, and its shape.
type Key = (String, [u32; 2], Shape);

/// The statements that the other end has planned.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct Plans {
    numbers: RefCell<HashMap<Key, u64>>,
    last_number: Cell<u64>,
    /// The participant has further statements, which are obsolete.
    are_stale: Cell<bool>,
}

impl Plans {
    /// The number of a statement, and whether it is still to be prepared.
    pub fn number(&self, statement: Deparsed, shape: Shape) -> (u64, bool) {
        let mut numbers = self.numbers.borrow_mut();
        let key =
            (statement.text.to_owned(), [statement.check_as.target, statement.check_as.sources].map(u32::from), shape);
        if let Some(number) = numbers.get(&key) {
            return (*number, false);
        }
        if numbers.len() >= MAX_PLANS {
            numbers.clear();
            self.are_stale.set(true);
        }
        let number = self.last_number.get() + 1;
        self.last_number.set(number);
        numbers.insert(key, number);
        (number, true)
    }

    /// Invalidates all entries, because the participant's state is unknown.
    pub fn forget(&self) {
        self.are_stale.set(!self.numbers.take().is_empty() || self.are_stale.get());
    }

    /// Whether the participant must drop its statements. If so, this clears the entries.
    pub fn drop_stale(&self) -> bool {
        let are_stale = self.are_stale.take();
        if are_stale {
            self.numbers.take();
        }
        are_stale
    }
}
