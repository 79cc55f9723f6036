//! Statements that are sent again and again: a node plans them once, and gets values as parameters. What has to come before them is sent with them.

use super::link::Link;
use super::reply::{Reply, Statement};
use super::wait::Stopped;
use crate::pg::error::OrochiError;
use pgrx::pg_sys::FormData_pg_attribute;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::CString;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

/// A session has so many statements planned on a node. Those that write count once for each shard.
const MOST: usize = 400;

thread_local! {
    /// That of the next one.
    static NUMBER: Cell<u64> = const { Cell::new(1) };
}

/// The types of the columns that a statement gives. With others, after ALTER TABLE, it is another statement: a prepared one would fail.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Shape(u64);

impl Shape {
    pub fn of<'a>(columns: impl IntoIterator<Item = &'a FormData_pg_attribute>) -> Self {
        let mut hash = DefaultHasher::new();
        columns.into_iter().for_each(|column| (column.atttypid, column.atttypmod, column.attcollation).hash(&mut hash));
        Self(hash.finish())
    }
}

/// The statements that the other end has planned.
#[derive(Default)]
pub struct Plans {
    /// By their texts.
    numbers: RefCell<HashMap<(String, Shape), u64>>,
    /// There are others that are not needed any more.
    are_stale: Cell<bool>,
}

impl Plans {
    /// The number of a statement, and whether it is still to be prepared.
    fn number(&self, statement: &str, shape: Shape) -> (u64, bool) {
        let mut numbers = self.numbers.borrow_mut();
        let key = (statement.to_owned(), shape);
        if let Some(number) = numbers.get(&key) {
            return (*number, false);
        }
        if numbers.len() >= MOST {
            numbers.clear();
            self.are_stale.set(true);
        }
        let number = NUMBER.get();
        NUMBER.set(number + 1);
        numbers.insert(key, number);
        (number, true)
    }

    /// Nobody knows which of them are there.
    pub(super) fn forget(&self) {
        self.are_stale.set(!self.numbers.take().is_empty() || self.are_stale.get());
    }

    /// Whether plans are to be dropped there, of which this end knows none then.
    pub(super) fn drop_stale(&self) -> bool {
        let are_stale = self.are_stale.take();
        if are_stale {
            self.numbers.take();
        }
        are_stale
    }
}

impl Link {
    /// Sends a statement that gives few rows, and does not wait for what comes of it. The link can be used for others before that has been read.
    pub fn query_planned(
        self: &Rc<Self>,
        statement: &str,
        shape: Shape,
        parameters: &[Option<CString>],
    ) -> Result<Reply, OrochiError> {
        self.make_free()?;
        let zero = |_| OrochiError::Internal("a statement has a zero byte".into());
        let before = self.unsent.take().into_iter().map(CString::new).collect::<Result<Vec<_>, _>>().map_err(zero)?;
        let (number, is_new) = self.plans.number(statement, shape);
        let name = CString::new(format!("orochi_{number}")).map_err(zero)?;
        let connection = &self.connection;
        let sent = if before.is_empty() && !is_new {
            connection.send_prepared(&name, parameters) && connection.give_rows_singly()
        } else {
            let text = CString::new(statement).map_err(zero)?;
            connection.begin_pipeline()
                && before.iter().all(|statement| connection.send(statement, &[]))
                && (!is_new || connection.prepare(&name, &text))
                && connection.send_prepared(&name, parameters)
                && connection.sync()
        };
        if !sent {
            return Err(self.gone(Stopped::Lost));
        }
        let started = self.has_launched(Statement::after(before.len() + usize::from(is_new)))?;
        Ok(Reply::new(self.clone(), started))
    }
}
