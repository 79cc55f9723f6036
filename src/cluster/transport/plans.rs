//! Tracks which deparsed statements a participant has prepared.

use crate::cluster::sys::deparsed::Deparsed;
use crate::pg::catalog::name_changes;
use crate::pg::pg_sys::FormData_pg_attribute;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The limit of prepared statements per link. Beyond it, a new one replaces the least recently used.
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

    /// With a parameter for its timestamp, it is another statement too.
    pub fn with_timestamp(self, has_timestamp: bool) -> Self {
        Self(self.0 ^ u64::from(has_timestamp))
    }
}

/// A statement's text, the OIDs of the roles that it is checked as, and its shape.
type Key = (String, [u32; 2], Shape);

#[derive(Clone, Copy, serde::Serialize, serde::Deserialize)]
struct Entry {
    number: u64,
    /// Values of `Plans::uses`. The first is `None` if preparing may have failed.
    prepared_at: Option<u64>,
    used_at: u64,
}

/// The statements that the other end has planned.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub struct Plans {
    entries: RefCell<HashMap<Key, Entry>>,
    uses: Cell<u64>,
    /// The participant has further statements, which are obsolete.
    are_stale: Cell<bool>,
    /// The [`name_changes::version`] that the entries have seen. `None` in a session that has just taken them over.
    #[serde(skip)]
    catalog_version: Cell<Option<u64>>,
}

impl Plans {
    /// The number of a statement, and whether it is still to be prepared. That replaces any other statement with this number.
    pub fn number(&self, statement: Deparsed, shape: Shape) -> (u64, bool) {
        let (mut entries, now) = (self.entries.borrow_mut(), self.uses.get() + 1);
        self.uses.set(now);
        let key =
            (statement.text.to_owned(), [statement.check_as.target, statement.check_as.sources].map(u32::from), shape);
        if let Some(entry) = entries.get_mut(&key) {
            entry.used_at = now;
            return (entry.number, *entry.prepared_at.get_or_insert(now) == now);
        }
        let oldest =
            (entries.len() >= MAX_PLANS).then(|| entries.values().copied().min_by_key(|it| it.used_at)).flatten();
        let number = oldest.map_or(entries.len() as u64 + 1, |oldest| oldest.number);
        entries.extract_if(|_, entry| entry.number == number).next();
        entries.insert(key, Entry { number, prepared_at: Some(now), used_at: now });
        (number, true)
    }

    /// After an error on the participant. Errors that depend on data leave its earlier statements valid.
    pub fn note_error(&self, sqlstate: &str) {
        if !["22", "23", "40", "55P03", "P0"].iter().any(|class| sqlstate.starts_with(class)) {
            return self.forget();
        }
        for entry in self.entries.borrow_mut().values_mut() {
            entry.prepared_at.take_if(|at| *at == self.uses.get());
        }
    }

    /// Invalidates all entries, because the participant's state is unknown.
    pub fn forget(&self) {
        self.are_stale.set(!self.entries.take().is_empty() || self.are_stale.get());
    }

    /// Invalidates all entries if their names may have changed. The participant would analyze them again by itself,
    /// but with their old parameter types.
    pub fn forget_outdated(&self) {
        let current = name_changes::version();
        if self.catalog_version.replace(Some(current)).is_some_and(|seen| seen != current) {
            self.forget();
        }
    }

    /// Whether the participant must drop its statements.
    pub fn drop_stale(&self) -> bool {
        self.are_stale.take()
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn number(plans: &Plans, text: impl ToString) -> (u64, bool) {
        plans.number(Deparsed { text: &text.to_string(), check_as: Default::default() }, Shape::default())
    }

    #[test]
    fn a_statement_in_use_survives_many_others() {
        let plans = Plans::default();
        number(&plans, "hot");
        for other in 0..MAX_PLANS * 3 {
            assert!((2..=MAX_PLANS as u64).contains(&number(&plans, other).0));
            assert_eq!(number(&plans, "hot"), (1, false));
        }
    }

    #[test]
    fn a_constraint_violation_repeats_only_the_last_preparation() {
        let plans = Plans::default();
        assert_eq!([number(&plans, "a"), number(&plans, "b")], [(1, true), (2, true)]);
        plans.note_error("23505");
        assert_eq!([number(&plans, "a"), number(&plans, "b")], [(1, false), (2, true)]);
        plans.note_error("42703");
        assert!(plans.drop_stale() && number(&plans, "a").1);
    }
}
