//! Internal SQL statements through SPI, as the current user.
//!
//! The queries ([`rows`], [`column`], [`first`], [`one`]) assign no transaction ID, so they work on a standby and write no WAL. They can
//! write, lock and see the current statement's changes only if the subtransaction already has an ID. All other functions assign one.
//!
//! Result types must own their data, because SPI's memory is freed before a function returns.

use crate::catalog::BuiltinType;
use crate::error::OrochiError;
use pgrx::datum::DatumWithOid;
use pgrx::spi::{OwnedPreparedStatement, Query, SpiError, SpiHeapTupleData, SpiResult};
use pgrx::{FromDatum, IntoDatum, PgOid, Spi};
use std::cell::RefCell;
use std::collections::BTreeMap;

pub use pgrx::spi::{quote_identifier, quote_literal};

/// SQL errors are raised by the call itself, so an `Err` is a bug, such as a wrong column type.
fn checked<T>(result: SpiResult<T>) -> T {
    result.unwrap_or_else(|error| OrochiError::Internal(format!("internal SQL statement failed: {error}")).raise())
}

/// A result row. Columns are numbered from 1.
pub struct Row<'a>(SpiHeapTupleData<'a>);

impl Row<'_> {
    pub fn get<T: FromDatum + IntoDatum>(&self, column: usize) -> Option<T> {
        checked(self.0.get(column))
    }

    /// The type's default for NULL.
    pub fn value<T: FromDatum + IntoDatum + Default>(&self, column: usize) -> T {
        self.get(column).unwrap_or_default()
    }

    pub fn columns(&self) -> usize {
        self.0.columns()
    }
}

/// Skips the rows for which `read` returns `None`.
pub fn rows<T>(
    query: impl for<'a> Query<'a>,
    arguments: &[DatumWithOid],
    mut read: impl FnMut(&Row) -> Option<T>,
) -> Vec<T> {
    Spi::connect(|client| checked(client.select(query, None, arguments)).filter_map(|row| read(&Row(row))).collect())
}

/// The values of the first column that are not NULL.
pub fn column<T: FromDatum + IntoDatum>(query: impl for<'a> Query<'a>, arguments: &[DatumWithOid]) -> Vec<T> {
    rows(query, arguments, |row| row.get(1))
}

/// Reads only the first row.
pub fn first<T>(
    query: impl for<'a> Query<'a>,
    arguments: &[DatumWithOid],
    read: impl FnOnce(&Row) -> Option<T>,
) -> Option<T> {
    Spi::connect(|client| read(&Row(checked(client.select(query, Some(1), arguments)).next()?)))
}

/// The first value of the first row; `None` if it is NULL or there is no row.
pub fn one<T: FromDatum + IntoDatum>(query: impl for<'a> Query<'a>, arguments: &[DatumWithOid]) -> Option<T> {
    first(query, arguments, |row| row.get(1))
}

/// Returns the number of rows.
pub fn execute(statement: &str, arguments: &[DatumWithOid]) -> usize {
    Spi::connect_mut(|client| checked(client.update(statement, None, arguments)).len())
}

/// Like [`rows`], for a statement that may write.
pub fn execute_rows<T>(statement: &str, arguments: &[DatumWithOid], mut read: impl FnMut(&Row) -> Option<T>) -> Vec<T> {
    Spi::connect_mut(|client| {
        checked(client.update(statement, None, arguments)).filter_map(|row| read(&Row(row))).collect()
    })
}

/// Reads the first row of a statement that may write, and must return a row.
pub fn execute_first<T>(statement: &str, arguments: &[DatumWithOid], read: impl FnOnce(&Row) -> T) -> T {
    Spi::connect_mut(|client| {
        let row = checked(client.update(statement, Some(1), arguments)).next();
        read(&Row(checked(row.ok_or(SpiError::NoTupleTable))))
    })
}

/// The first value of [`execute_first`]'s row.
pub fn execute_one<T: FromDatum + IntoDatum>(statement: &str, arguments: &[DatumWithOid]) -> Option<T> {
    execute_first(statement, arguments, |row| row.get(1))
}

pub fn run(statement: &str) {
    execute(statement, &[]);
}

pub fn run_with(statement: &str, arguments: &[DatumWithOid]) {
    execute(statement, arguments);
}

/// A query that is prepared once in a session, for those that run often or take long to plan. Its parameters must always have the same types.
pub fn prepared(query: &'static str, types: &[BuiltinType]) -> &'static OwnedPreparedStatement {
    thread_local! {
        static PREPARED: RefCell<BTreeMap<&'static str, &'static OwnedPreparedStatement>> = const { RefCell::new(BTreeMap::new()) };
    }
    if let Some(known) = PREPARED.with_borrow(|all| all.get(query).copied()) {
        return known;
    }
    let types = Vec::from_iter(types.iter().map(|parameter| PgOid::from(parameter.oid())));
    let statement = Box::leak(Box::new(Spi::connect(|client| checked(client.prepare(query, &types)).keep())));
    PREPARED.with_borrow_mut(|all| all.insert(query, statement));
    statement
}

/// A cursor. It is closed by the first empty fetch, or at the end of the transaction.
pub struct Cursor(String);

impl Cursor {
    pub fn open(query: &str, arguments: &[DatumWithOid]) -> Self {
        Self(Spi::connect(|client| checked(client.try_open_cursor(query, arguments)).detach_into_name()))
    }

    /// Assigns a transaction ID first, so that the query can lock rows and sees the current statement's changes.
    pub fn open_writable(query: &str, arguments: &[DatumWithOid]) -> Self {
        Self(Spi::connect_mut(|client| checked(client.try_open_cursor_mut(query, arguments)).detach_into_name()))
    }

    pub fn fetch<T>(&self, count: i64, read: impl Fn(&Row) -> T) -> Vec<T> {
        Spi::connect(|client| {
            let mut cursor = checked(client.find_cursor(&self.0));
            let rows = Vec::from_iter(checked(cursor.fetch(count)).map(|row| read(&Row(row))));
            if !rows.is_empty() {
                cursor.detach_into_name();
            }
            rows
        })
    }
}
