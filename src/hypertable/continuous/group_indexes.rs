//! Drops a default index on a grouping column when a value is too long for a B-tree. One such row would stop refreshes and retention.

use super::aggregate::Aggregate;
use super::fetch;
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED;

/// Somewhat less than a B-tree entry can hold.
const MAX_KEY_BYTES: usize = 2600;

/// The indexes of storage `$1` on a variable-length column and bucket column `$2` DESC, with a generated name.
const CANDIDATES: &str = "SELECT array_agg(i.indexrelid) FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
    JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
    WHERE i.indrelid = $1 AND i.indnatts = 2 AND i.indkey[1] = $2 AND i.indoption[1] = 3 AND a.attlen = -1
        AND NOT i.indisunique AND i.indpred IS NULL AND c.relname ~ '^_.*_idx[0-9]*$'";

/// Runs `write`, which inserts into the storage. `any_row` tells whether one of its rows meets an SQL condition.
pub fn store<R>(aggregate: &Aggregate, write: impl Fn() -> R, any_row: impl Fn(&str) -> bool) -> R {
    let arguments = [aggregate.storage.into(), aggregate.shape().bucket_column.into()];
    let Some(indexes) = fetch::<Vec<Oid>>(CANDIDATES, &arguments) else { return write() };
    match subtransaction::catch(ERRCODE_PROGRAM_LIMIT_EXCEEDED, &write) {
        Some(result) => result,
        None => {
            indexes.into_iter().for_each(|index| drop_if_too_small(aggregate, index, &any_row));
            write()
        }
    }
}

fn drop_if_too_small(aggregate: &Aggregate, index: Oid, any_row: impl Fn(&str) -> bool) {
    let column: String = fetch("SELECT pg_get_indexdef($1, 1, false)", &[index.into()]).unwrap_or_default();
    if any_row(&format!("greatest(pg_column_size({column}), octet_length({column}::text)) > {MAX_KEY_BYTES}")) {
        OrochiError::OperationFailed {
            what: format!("dropping index {} of continuous aggregate {}", sql_name(index), aggregate.name()),
            sqlstate: ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            detail: format!("A value of grouping column {column} is too long for a B-tree index."),
            hint: Some("Create a hash index on the column if queries filter by it."),
        }
        .warn();
        spi::run(&format!("DROP INDEX {}", sql_name(index)));
    }
}
