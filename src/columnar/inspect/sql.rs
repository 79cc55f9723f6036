//! SQL functions that inspect columnar tables. They require ownership, because bounds and errors reveal table contents.

use super::check::{self, Finding};
use super::foreign_pages::{self, Mismatch};
use super::{distinct, for_each_stripe, open_damaged, salvage};
use crate::columnar::store::Store;
use crate::columnar::stripe;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Datum;
use crate::pg::types::regclass::RegClass;
use crate::pg::{OidExt, catalog};
use orochi_encoding::ColumnDirectory;
use pgrx::prelude::*;

/// The compression ratio; `None` if nothing is stored.
fn ratio(plain: u64, stored: u64) -> Option<f64> {
    (stored > 0).then(|| plain as f64 / stored as f64)
}

/// The stripes of a columnar table. Bytes are those of the stripe without the tuples that carry it; `plain_bytes` are those of its values in memory.
#[pg_extern(volatile, parallel_restricted)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn columnar_stripes(
    table_name: RegClass,
) -> TableIterator<
    'static,
    (
        name!(stripe, i64),
        name!(first_row, i64),
        name!(last_row, i64),
        name!(rows, i64),
        name!(deleted, i64),
        name!(vectors, i32),
        name!(sorted, bool),
        name!(bytes, i64),
        name!(plain_bytes, i64),
        name!(ratio, Option<f64>),
    ),
> {
    catalog::whole_table::require(table_name.0, "columnar_stripes");
    let mut rows = Vec::new();
    for_each_stripe(table_name.0, |store, described| {
        let meta = described.meta;
        let open = stripe::open_described(store, described).or_raise();
        rows.push((
            i64::from(meta.stripe_id),
            meta.first_row as i64,
            meta.last_row as i64,
            i64::from(meta.row_count),
            i64::from(meta.deleted_count),
            open.footer().vector_count() as i32,
            !open.footer().is_increasing(),
            meta.len() as i64,
            meta.plain_bytes as i64,
            ratio(meta.plain_bytes, meta.len()),
        ));
    });
    TableIterator::new(rows)
}

/// The columns of each stripe of a columnar table. `distinct_values` is an estimate. `encodings` and `compressions` say how many vectors have which.
#[pg_extern(volatile, parallel_restricted)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn columnar_stats(
    table_name: RegClass,
) -> TableIterator<
    'static,
    (
        name!(stripe, i64),
        name!(column_number, i32),
        name!(column_name, String),
        name!(rows, i64),
        name!(nulls, i64),
        name!(distinct_values, Option<i64>),
        name!(bytes, i64),
        name!(plain_bytes, i64),
        name!(ratio, Option<f64>),
        name!(encodings, String),
        name!(compressions, String),
    ),
> {
    catalog::whole_table::require(table_name.0, "columnar_stats");
    let mut rows = Vec::new();
    for_each_stripe(table_name.0, |store, described| {
        let open = stripe::open_described(store, described).or_raise();
        for (column, entry) in open.footer().columns().iter().enumerate() {
            let directory = open.directory(store, column).or_raise();
            let mut encodings = tally(&directory, |entry| entry.encoding.name());
            if let count @ 1.. = open.footer().subcolumns(column).len() {
                encodings += &format!(", subcolumns {count}");
            }
            rows.push((
                i64::from(described.meta.stripe_id),
                column as i32 + 1,
                store.column_name(column),
                i64::from(described.meta.row_count),
                i64::from(entry.null_count),
                distinct::count(store, &open, column).or_raise(),
                open.footer().data_len(column) as i64,
                entry.plain_len as i64,
                ratio(entry.plain_len, open.footer().data_len(column)),
                encodings,
                tally(&directory, |entry| entry.compression.name()),
            ));
        }
    });
    TableIterator::new(rows)
}

/// Counts the non-empty vectors by a property, most frequent first: `integers 140, dictionary 7`.
fn tally(directory: &ColumnDirectory, name: impl Fn(&orochi_encoding::VectorEntry) -> &'static str) -> String {
    let mut counts: Vec<(usize, &'static str)> = Vec::new();
    for entry in directory.entries().iter().filter(|entry| entry.stored_len > 0) {
        let name = name(entry);
        match counts.iter_mut().find(|(_, known)| *known == name) {
            Some((count, _)) => *count += 1,
            None => counts.push((1, name)),
        }
    }
    counts.sort_unstable_by(|a, b| b.cmp(a));
    counts.iter().map(|(count, name)| format!("{name} {count}")).collect::<Vec<_>>().join(", ")
}

/// Verifies a columnar table, and returns one row per problem.
#[pg_extern(volatile, parallel_unsafe)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn columnar_check(
    table_name: RegClass,
) -> TableIterator<
    'static,
    (
        name!(stripe, Option<i64>),
        name!(column_name, Option<String>),
        name!(vector, Option<i32>),
        name!(problem, String),
    ),
> {
    catalog::whole_table::require(table_name.0, "columnar_check");
    let (table, mismatch) = open_damaged(table_name.0);
    let findings = check::check(table.rel(), mismatch);
    let row = |finding: Finding| {
        (finding.stripe.map(i64::from), finding.column, finding.vector.map(|vector| vector as i32), finding.problem)
    };
    TableIterator::new(findings.into_iter().map(row).collect::<Vec<_>>())
}

/// Returns the readable rows of a columnar table, given a NULL of its row type. Unreadable values become NULL, with a
/// warning. Indexes are not used, and the result may violate constraints.
#[pg_extern(sql = "
CREATE FUNCTION orochi.columnar_salvage(row_type anyelement) RETURNS SETOF anyelement
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'columnar_salvage_wrapper';
COMMENT ON FUNCTION orochi.columnar_salvage(anyelement) IS
    'returns the readable rows of a corrupted columnar table: SELECT * FROM orochi.columnar_salvage(NULL::my_table)';
")]
fn columnar_salvage(frame: Frame) -> pgrx::datum::Internal {
    let table_name = catalog::type_relation(frame.argument_type(0));
    if table_name.is_invalid() {
        OrochiError::WrongObject {
            what: "argument of columnar_salvage must have the row type of a columnar table".into(),
        }
        .raise();
    }
    catalog::whole_table::require(table_name, "columnar_salvage");
    let (table, mismatch) = open_damaged(table_name);
    if crate::pg::node::dml::has_row_security(table_name) {
        OrochiError::OperationFailed {
            what: format!("permission denied to salvage table \"{}\"", table.rel().name()),
            sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: "Salvaging cannot apply row-level security policies.".into(),
            hint: Some("Use a role with BYPASSRLS, or ALTER TABLE ... NO FORCE ROW LEVEL SECURITY."),
        }
        .raise();
    }
    let result = frame.materialized_result();
    if let Some(mismatch) = mismatch {
        pgrx::warning!("{}; returning all rows", mismatch.problem());
        foreign_pages::salvage(table.rel(), |slot| result.push(slot));
    }
    if mismatch != Some(Mismatch::HeapFile)
        && let Some(store) = Store::open(table.rel())
    {
        salvage::salvage(&store, |slot| result.push(slot));
    }
    pgrx::datum::Internal::from(Some(Datum::null()))
}

extension_sql!(
    r#"
COMMENT ON FUNCTION orochi.columnar_stripes(regclass) IS 'stripes of a columnar table, with row count, deleted row count and size';
COMMENT ON FUNCTION orochi.columnar_stats(regclass) IS 'statistics per stripe and column of a columnar table: null count, distinct values, size and encodings';
COMMENT ON FUNCTION orochi.columnar_check(regclass) IS 'verifies all stripes of a columnar table and reports corruption';
"#,
    name = "columnar_inspect_comments",
    requires = [columnar_stripes, columnar_stats, columnar_check]
);
