//! The statements that write rows. SQL contains only quoted names from the catalog; values come from `pipeline_rows()`.

use super::{Changes, Target};
use crate::cluster::failover::fence;
use crate::cluster::metadata::map;
use crate::cluster::transaction::serializable;
use crate::columnar::write::write_buffer;
use crate::pg::catalog::columns::Column;
use crate::pg::copy::Statement;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Datum;
use crate::pg::{pg_sys, server, spi};
use crate::pipelines::sys::feed::Feed;
use crate::pipelines::sys::row_feed::{self, Selection};
use crate::{cluster, hypertable};
use pgrx::prelude::*;
use std::ops::Range;

/// The rows of the statement that a pipeline is executing.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.pipeline_rows() RETURNS SETOF record
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn pipeline_rows(info: pg_sys::FunctionCallInfo) -> pgrx::datum::Internal {
    // SAFETY: the function is declared above to return SETOF record.
    unsafe { row_feed::serve(info) };
    pgrx::datum::Internal::from(Some(Datum::from(0_usize)))
}

/// Inserts rows through the same paths as the utility hook's COPY.
pub fn copy(changes: &Changes, rows: Range<usize>) {
    if fence::is_closed() {
        fence::check().or_raise();
    }
    if !map::is_absent() {
        serializable::note_local_rows();
    }
    let router = hypertable::copy::router;
    let delegate = |statement: &Statement| {
        !cluster::executor::write::is_standalone()
            && cluster::executor::write::copy::fill(statement, router).or_raise().is_some()
            || hypertable::copy::execute(statement).is_some()
    };
    server::with_snapshot(|| {
        Feed::new(changes.target.table(), &changes.rows, rows).copy(delegate, router);
        write_buffer::flush_current();
    });
}

/// Inserts, upserts or deletes rows of the same shape, whose keys are distinct.
pub fn execute(changes: &Changes, rows: &[usize]) {
    let Some(&first) = rows.first() else { return };
    let (target, columns) = (changes.target, changes.present(first));
    let selection = Selection { buffer: &changes.rows, rows, columns: &columns };
    let run = |sql: String| selection.offer(|| spi::execute(&sql, &[]));
    let (table, source) = (target.table().sql_name(), source(target, &columns));
    let join = || join(target, &columns, rows.len());
    if changes.is_delete(first) {
        run(format!("DELETE FROM {table} t USING {}", join()));
        return;
    }
    let names = |columns| list(target, columns, ", ", |column| column.sql_name.clone());
    let is_identity = |column: &usize| target.columns[*column].is_always_identity;
    let overriding = if columns.iter().any(is_identity) { "OVERRIDING SYSTEM VALUE " } else { "" };
    let insert = format!("INSERT INTO {table} AS t ({}) {overriding}SELECT * FROM {source}", names(&columns));
    if target.key.is_empty() {
        run(insert);
        return;
    }
    let updated: Vec<_> =
        columns.iter().copied().filter(|column| !target.key.contains(column) && !is_identity(column)).collect();
    let assignments = list(target, &updated, ", ", |column| format!("{0} = excluded.{0}", column.sql_name));
    let action = if updated.is_empty() { "NOTHING".into() } else { format!("UPDATE SET {assignments}") };
    // ON CONFLICT checks NOT NULL first, so it cannot update a row from a message that omits such a column.
    let omits_required =
        target.columns.iter().enumerate().any(|(index, column)| column.is_required && !columns.contains(&index));
    if omits_required {
        let found = match updated.is_empty() {
            true => run(format!("SELECT FROM {table} t, {}", join())),
            false => run(format!("UPDATE {table} t SET {assignments} FROM {}", join())),
        };
        match found {
            0 => {}
            _ if found >= rows.len() => return,
            // The caller splits the rows, until those that exist are apart from those that do not.
            _ => OrochiError::InvalidData { what: "a new row has no value for a NOT NULL column".into() }.raise(),
        }
    }
    run(format!("{insert} ON CONFLICT ({}) DO {action}", names(&target.key)));
}

/// A row as a JSON object, without its missing columns.
pub fn to_json(changes: &Changes, row: usize) -> Option<String> {
    let columns = changes.present(row);
    let query =
        format!("SELECT pg_catalog.row_to_json(r.*)::pg_catalog.text FROM {}", source(changes.target, &columns));
    Selection { buffer: &changes.rows, rows: &[row], columns: &columns }.offer(|| spi::one(&query, &[]))
}

/// The end of a FROM clause that joins the offered rows, as `excluded`, with the target `t`.
pub(super) fn join(target: &Target, columns: &[usize], rows: usize) -> String {
    let equals = |c: &Column| c.kind.sql_equality(&format!("t.{}", c.sql_name), &format!("excluded.{}", c.sql_name));
    let (source, condition) = (source(target, columns), list(target, &target.key, " AND ", equals));
    // LIMIT tells the planner when there are few rows, so that it uses the key's index.
    format!("(SELECT * FROM {source} LIMIT {rows}) excluded WHERE {condition}")
}

pub(super) fn source(target: &Target, columns: &[usize]) -> String {
    let definitions = list(target, columns, ", ", |column| format!("{} {}", column.sql_name, column.kind.sql_name()));
    format!("orochi_internal.pipeline_rows() AS r ({definitions})")
}

pub(super) fn list(target: &Target, columns: &[usize], separator: &str, item: impl Fn(&Column) -> String) -> String {
    columns.iter().map(|column| item(&target.columns[*column])).collect::<Vec<_>>().join(separator)
}
