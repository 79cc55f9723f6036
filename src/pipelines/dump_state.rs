//! The change state and warnings of a pipeline in dumps. They follow it in pages, which bounds the memory of both sides.

use super::catalog;
use crate::pg::pg_sys::Oid;
use serde_json::Value;

/// Each table with its key column and that column's type.
const TABLES: [(&str, &str, &str); 2] =
    [("pipeline_change_state", "key", "bytea"), ("pipeline_warning", "subject", "text")];
const PAGE_ROWS: usize = 5000;
const PAGE_BYTES: usize = 8 << 20;

/// The pages that follow a dumped row, if it is a pipeline: objects with `pipeline_id`, `table` and `rows`.
pub fn pages(dumped: &str) -> impl Iterator<Item = String> + use<> {
    let parsed: Value = serde_json::from_str(dumped).unwrap_or_default();
    let pipeline = parsed["pipeline_id"].as_i64().filter(|_| catalog::has_change_state());
    TABLES.into_iter().flat_map(move |(table, key, kind)| {
        let query = format!(
            "SELECT json_build_object('pipeline_id', $1, 'table', '{table}', 'rows', json_agg(entry))::text, (array_agg({key} ORDER BY {key} DESC))[1]::text
            FROM (SELECT *, sum(pg_column_size(entry)) OVER (ORDER BY {key}) - pg_column_size(entry) AS bytes_before
                FROM (SELECT {key}, to_jsonb(t) - 'pipeline_id' AS entry FROM orochi_internal.{table} t
                    WHERE pipeline_id = $1 AND {key} > $2::{kind} ORDER BY {key} LIMIT {PAGE_ROWS}) t) t
            WHERE bytes_before < {PAGE_BYTES}"
        );
        let mut after = String::new();
        std::iter::from_fn(move || {
            let arguments = [pipeline?.into(), after.clone().into()];
            let (page, last) = catalog::query(&query, &arguments, |row| (row.get(1), row.get(2))).pop()?;
            after = last?;
            page
        })
    })
}

/// Restores a page, unless its pipeline was skipped or `role` lacks the owner's privileges.
pub fn restore(table: &str, page: &str, role: Oid) {
    for (table, ..) in TABLES.into_iter().filter(|known| known.0 == table) {
        let statement = format!(
            "INSERT INTO orochi_internal.{table} SELECT r.* FROM CAST($1 AS jsonb) page, orochi_internal.pipeline p, jsonb_array_elements(page -> 'rows') entry,
                jsonb_populate_record(NULL::orochi_internal.{table}, entry || jsonb_build_object('pipeline_id', p.pipeline_id)) r
            WHERE p.pipeline_id = (page -> 'pipeline_id')::bigint AND pg_has_role($2, p.owner, 'USAGE')"
        );
        catalog::execute(&statement, &[page.into(), role.into()]);
    }
}
