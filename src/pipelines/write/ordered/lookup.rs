//! Reads keys and rows as the pipeline's owner. A key is the UTF-8 text of an array of its columns' texts.

use super::super::statements::{join, list, source};
use super::{Changes, Target};
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::columns::Column;
use crate::pg::memory::ScratchContext;
use crate::pg::{server, spi};
use crate::pipelines::sys::row_feed::Selection;
use std::collections::HashSet;

/// Runs `body` while the text of a value does not depend on the owner's settings.
pub fn with_canonical_text<R>(body: impl FnOnce() -> R) -> R {
    server::with_portable_text(|| {
        server::with_setting(c"timezone", Some(c"UTC"), || server::with_setting(c"bytea_output", Some(c"hex"), body))
    })
}

fn utf8(value: &str) -> String {
    format!("pg_catalog.convert_to({value}::pg_catalog.text, 'UTF8')")
}

fn key(target: &Target, alias: &str) -> String {
    utf8(&format!(
        "ARRAY[{}]",
        list(target, &target.key, ", ", |column| format!("{alias}.{}::pg_catalog.text", column.sql_name))
    ))
}

/// Runs a query over the keys of `rows`, and returns the values of all result rows.
fn fetch(changes: &Changes, rows: &[usize], query: &str) -> Vec<Option<Vec<u8>>> {
    let _scratch = ScratchContext::enter();
    let read = |row: &spi::Row| Some(Vec::from_iter((1..=row.columns()).map(|column| row.get(column))));
    let run = || spi::execute_rows(query, &[], read).into_iter().flatten().collect();
    Selection { buffer: &changes.rows, rows, columns: &changes.target.key }.offer(|| with_canonical_text(run))
}

pub fn keys(changes: &Changes, rows: &[usize]) -> Vec<Vec<u8>> {
    let target = changes.target;
    let query = format!("SELECT {} FROM {}", key(target, "r"), source(target, &target.key));
    fetch(changes, rows, &query).into_iter().map(Option::unwrap_or_default).collect()
}

/// Keys that are the same for equal values in different spellings, such as `1.0` and `1`.
pub fn normalized_keys(changes: &Changes, rows: &[usize]) -> Vec<Vec<u8>> {
    if rows.is_empty() {
        return Vec::new();
    }
    let target = changes.target;
    let texts = list(target, &target.key, ", ", |column| format!("{}::pg_catalog.text", normalized(column)));
    let query = format!("SELECT {} FROM {}", utf8(&format!("ARRAY[{texts}]")), source(target, &target.key));
    fetch(changes, rows, &query).into_iter().map(Option::unwrap_or_default).collect()
}

fn normalized(column: &Column) -> String {
    let value = format!("r.{}", column.sql_name);
    let base = column.kind.base();
    let nondeterministic = || {
        let query = "SELECT oid::regcollation::text FROM pg_collation WHERE oid = $1 AND NOT collisdeterministic";
        server::with_system_names(|| spi::one::<String>(query, &[column.kind.collation.into()]))
    };
    match BuiltinType::of(base.oid) {
        Some(BuiltinType::Numeric) => format!("pg_catalog.trim_scale({value})"),
        // This drops the sign of zero.
        Some(BuiltinType::Float4 | BuiltinType::Float8) => format!("pg_catalog.float8pl({value}, 0)"),
        Some(BuiltinType::Interval) => format!("pg_catalog.justify_interval({value})"),
        _ if base.sql_name().ends_with(".citext") => format!("pg_catalog.lower({value}::pg_catalog.text)"),
        _ => match nondeterministic() {
            Some(collation) => format!("pg_catalog.hashtextextended({value}::pg_catalog.text COLLATE {collation}, 0)"),
            None => value,
        },
    }
}

fn matches(changes: &Changes, rows: &[usize], outputs: &str, condition: &str) -> Vec<Option<Vec<u8>>> {
    if rows.is_empty() {
        return Vec::new();
    }
    let target = changes.target;
    fetch(
        changes,
        rows,
        &format!(
            "SELECT {outputs} FROM {} t, {} AND ({condition})",
            target.table().sql_name(),
            join(target, &target.key, rows.len())
        ),
    )
}

/// Those keys of `rows` for which the target has a row `t` that satisfies `condition`.
pub fn existing(changes: &Changes, rows: &[usize], condition: &str) -> HashSet<Vec<u8>> {
    matches(changes, rows, &key(changes.target, "excluded"), condition).into_iter().flatten().collect()
}

/// The names and values of some columns of the target's row with the key of `row`.
pub fn values(changes: &Changes, row: usize, columns: &[usize]) -> Option<Vec<(String, Option<String>)>> {
    let target = changes.target;
    let found = matches(
        changes,
        &[row],
        &list(target, columns, ", ", |column| utf8(&format!("t.{}", column.sql_name))),
        "true",
    );
    found.first()?;
    let texts = found.into_iter().map(|value| value.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()));
    Some(columns.iter().map(|column| target.columns[*column].name.clone()).zip(texts).collect())
}

/// The columns outside the key that the current user may select.
pub fn readable_columns(target: &Target) -> Vec<usize> {
    let query = "SELECT ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = $1 AND has_column_privilege($1, attnum, 'SELECT'))";
    let numbers: Vec<i16> =
        server::with_system_names(|| spi::one(query, &[target.table().oid().into()])).unwrap_or_default();
    (0..target.columns.len())
        .filter(|column| !target.key.contains(column) && numbers.contains(&target.columns[*column].number))
        .collect()
}
