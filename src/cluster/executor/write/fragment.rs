//! The SQL of fragments: statements whose aliases restrict them to the shards of the node that executes them.

use super::{pushdown, target, tree};
use crate::cluster::metadata::part::{self, Aliases};
use crate::cluster::metadata::placement;
use crate::cluster::planner::deparse;
use crate::pg::catalog::{self, BuiltinType, RelKind, TypeKind, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::{Command, Ref, children, field, set};
use crate::pg::pg_sys::{Query, RangeTblEntry};
use crate::pg::statement::supplied_columns;
use crate::pg::{Rel, compat};
use std::hash::{BuildHasher, RandomState};

/// The fragment for a statement.
pub fn sql(statement: Ref<Query>, aliases: Aliases) -> String {
    let text = without_comment(statement, aliases);
    if statement.command() != Command::Merge {
        return text;
    }
    text + &supplied_columns::comment(target::open(tree::target(statement).relid).rel(), &supplied(statement))
}

/// The columns for which the client's statement has values.
pub fn supplied(statement: Ref<Query>) -> Vec<i16> {
    let columns = tree::table_columns(target::open(tree::target(statement).relid).rel());
    columns.iter().map(|column| column.attnum).filter(|column| compat::is_supplied(statement, *column)).collect()
}

/// [`sql`] without the list of [`supplied_columns`].
pub fn without_comment(statement: Ref<Query>, aliases: Aliases) -> String {
    let statement = pushdown::shipped_part(statement, &[]);
    let target = statement.entry(statement.resultRelation);
    // The target of a view would also be printed in FROM.
    target.into_iter().for_each(|target| set!(target, inFromCl = false));
    let others = tree::all_entries(statement).filter(|entry| Some(*entry) != target && is_distributed(*entry));
    for (number, entry) in target.into_iter().chain(others).enumerate() {
        let alias = tree::alias(&aliases.of(number), 0);
        set!(alias, colnames = field!(entry.alias).map_or_else(Vec::new, |old| children!(old.colnames)));
        set!(entry, alias = alias);
    }
    // An inlined CTE or view has no alias, which PostgreSQL 15 requires.
    for entry in tree::all_entries(statement).filter(|entry| entry.is_subquery() && entry.alias.is_null()) {
        field!(entry.eref).into_iter().for_each(|names| set!(entry, alias = names));
    }
    deparse::query_text(statement)
}

pub fn is_distributed(entry: Ref<RangeTblEntry>) -> bool {
    entry.is_relation()
        && (RelKind::new(entry.relkind) == RelKind::PARTITIONED_TABLE || unsharded::rows_of(&entry).is_some())
        && placement::of(entry.relid).is_some_and(|table| table.group().is_some())
}

/// Whether an entry has the alias of a fragment.
pub fn is_part(entry: Ref<RangeTblEntry>) -> bool {
    field!(entry.alias).is_some_and(|alias| part::version(&alias.name()).is_some())
}

/// The fragment for an INSERT without its rows. They are its parameter, an array of the table's row type unless it [`takes_json`].
pub fn insert_sql(
    table: Rel,
    statement: Ref<Query>,
    supplied: &[i16],
    omitted: &[i16],
    aliases: Aliases,
) -> Result<String, OrochiError> {
    let columns = inserted_columns(table, omitted);
    // The parameter is text, because a prepared statement keeps its parameter types when the table is recreated.
    let rows = match takes_json(table) {
        true => json_rows(table, &columns),
        false => format!(
            "SELECT {} FROM pg_catalog.unnest($1::pg_catalog.text::{}[])",
            column_list(table, &columns),
            table.sql_name()
        ),
    };
    insert_from(table, statement, (&columns, &rows), supplied, aliases)
}

/// The same for one row, with a parameter for each of the [`inserted_columns`]. Their types must be built-in.
pub fn insert_row_sql(
    table: Rel,
    statement: Ref<Query>,
    supplied: &[i16],
    omitted: &[i16],
    aliases: Aliases,
) -> Result<String, OrochiError> {
    let columns = inserted_columns(table, omitted);
    let value =
        |(column, number): (&i16, u32)| format!("${number}::{}", catalog::type_name(table.column_type(*column)));
    let values = Vec::from_iter(columns.iter().zip(1..).map(value)).join(", ");
    let row = if columns.is_empty() { "SELECT".into() } else { format!("VALUES ({values})") };
    insert_from(table, statement, (&columns, &row), supplied, aliases)
}

pub fn inserted_columns(table: Rel, omitted: &[i16]) -> Vec<i16> {
    let stored = table.descriptor().live_attributes().filter(|column| column.attgenerated == 0);
    stored.map(|column| column.attnum).filter(|column| !omitted.contains(column)).collect()
}

/// Whether inserted rows are JSON objects, with the text of each value under its column's number. In the table's row type, the domain of a
/// generated column would check the null that is sent for it.
pub fn takes_json(table: Rel) -> bool {
    let has_generated = table.descriptor().attributes().iter().any(|column| column.attgenerated != 0);
    has_generated
        && tree::table_columns(table)
            .iter()
            .any(|column| column.attgenerated != 0 && TypeKind::of(column.atttypid) == TypeKind::Domain)
}

fn json_rows(table: Rel, columns: &[i16]) -> String {
    let (all, mut values, mut fields) = (tree::table_columns(table), Vec::new(), String::new());
    for number in columns {
        let kind = catalog::base_type(all[*number as usize - 1].atttypid);
        // A field of a JSON type would keep the string's quotes.
        let field =
            if BuiltinType::Json.is(kind) || BuiltinType::Jsonb.is(kind) { BuiltinType::Text.oid() } else { kind };
        values.push(format!("\"{number}\"::{}", catalog::type_name(kind)));
        fields += &format!(", \"{number}\" {}", catalog::type_name(field));
    }
    format!("SELECT {} FROM json_to_recordset($1::text::json) AS (unused text{fields})", values.join(", "))
}

fn column_list(table: Rel, columns: &[i16]) -> String {
    Vec::from_iter(columns.iter().map(|column| table.sql_column(*column))).join(", ")
}

/// An INSERT of these columns of a query's rows.
fn insert_from(
    table: Rel,
    statement: Ref<Query>,
    (columns, rows): (&[i16], &str),
    supplied: &[i16],
    aliases: Aliases,
) -> Result<String, OrochiError> {
    let start = format!("INSERT INTO {} AS ", table.sql_name());
    let has_clauses = !statement.onConflict.is_null() || !statement.returningList.is_null();
    let whole = if has_clauses { sql(statement, aliases) } else { format!("{start}{} DEFAULT VALUES", aliases.of(0)) };
    let parts = whole.trim_start().strip_prefix(&start).and_then(|rest| rest.split_once(" DEFAULT VALUES"));
    let (alias, clauses) = parts.ok_or_else(|| OrochiError::Internal(format!("unexpected form of INSERT: {whole}")))?;
    let columns = if columns.is_empty() { String::new() } else { format!(" ({})", column_list(table, columns)) };
    Ok(format!(
        "{start}{alias}{columns} OVERRIDING SYSTEM VALUE {rows}{clauses}{}",
        supplied_columns::comment(table, supplied)
    ))
}

/// The [`deparse::template`] of a fragment. `sql` gets a random version, so that no literal can be mistaken for the alias.
pub fn template(sql: impl FnOnce(Aliases) -> Result<String, OrochiError>) -> Result<String, OrochiError> {
    let version = RandomState::new().hash_one(0);
    Ok(deparse::template::from_sql(&sql(Aliases::plain(version))?, version))
}
