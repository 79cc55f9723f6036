//! For vectors and many arrays, Debezium sends an unchanged TOAST value as NULL. So a NULL that replaces a large value is ambiguous.

use super::{Changes, Target, lookup};
use crate::pipelines::message::LoadError;
use crate::pipelines::sys::row_feed::Cell;
use std::collections::{BTreeMap, HashSet};

/// PostgreSQL moves a row's largest values out of line first, so smaller ones are TOASTed only in very wide rows.
pub const LARGE_BYTES: usize = 256;
const NULL_VALUE_NOT_ALLOWED: &str = "22004";

/// Option `on_ambiguous_null`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnAmbiguousNull {
    Reject,
    Keep,
    Apply,
}

pub fn rejected(target: &Target, column: usize) -> Box<LoadError> {
    let name = &target.columns[column].name;
    LoadError::rejected(
        NULL_VALUE_NOT_ALLOWED,
        format!("column \"{name}\": NULL may stand for an unchanged TOAST value"),
    )
    .with_detail(
        "Set REPLICA IDENTITY FULL on the source table, or set option \"on_ambiguous_null\" to \"keep\" or \"apply\".",
    )
}

/// For each column with such NULLs, the keys whose row has a large value in it.
pub struct LargeValues(BTreeMap<usize, HashSet<Vec<u8>>>);

impl LargeValues {
    pub fn find(changes: &Changes, rows: &[usize]) -> Self {
        let mut by_column = BTreeMap::<_, Vec<_>>::new();
        for &row in rows.iter().filter(|row| changes.events[**row].op == super::Op::Update) {
            changes.events[row].doubtful.iter().for_each(|column| by_column.entry(*column).or_default().push(row));
        }
        let large = |(column, rows): (usize, Vec<_>)| {
            let name = &changes.target.columns[column].sql_name;
            let condition = format!(
                "pg_catalog.pg_column_size(t.{name}) OPERATOR(pg_catalog.>=) {LARGE_BYTES} OR pg_catalog.pg_column_compression(t.{name}) IS NOT NULL"
            );
            (column, lookup::existing(changes, &rows, &condition))
        };
        Self(by_column.into_iter().map(large).collect())
    }

    pub fn contains(&self, key: &[u8], column: usize) -> bool {
        self.0.get(&column).is_some_and(|keys| keys.contains(key))
    }

    /// Follows a change that is about to be written.
    pub fn update(&mut self, key: &[u8], changes: &Changes, row: usize) {
        for (&column, keys) in &mut self.0 {
            if changes.rows.value_bytes(row, column) >= LARGE_BYTES {
                keys.insert(key.into());
            } else if changes.is_delete(row) || changes.rows.cells(row)[column] != Cell::Missing {
                keys.remove(key);
            }
        }
    }
}
