//! The repairs that PostgreSQL has no statement for: the order of columns, and replacing a type that tables use.

use super::Comparison;
use super::inventory::{Column, Kind, Object};
use super::repair::Repair;
use crate::mirror::local::{self, join, quote};
use std::collections::BTreeSet;

/// Converts the columns of tables `$2` that have one of the types `$1` to its successor. The copies of dropped tables, `$3`, may have values that it lacks.
const CONVERSIONS: &str = "SELECT to_json(format('ALTER TABLE %s %s', attrelid::regclass, string_agg(format('ALTER %1$I TYPE %2$s USING %1$I::text::%2$s', attname,
        CASE WHEN attrelid = ANY ($3) THEN 'text' ELSE format_type(atttypid, atttypmod) END), ', ')))
    FROM pg_attribute JOIN pg_type t ON atttypid IN (t.oid, t.typarray) WHERE t.oid = ANY ($1::regtype[]) AND attrelid = ANY ($2 || $3) AND attinhcount = 0 GROUP BY attrelid";
/// Frees the names of type `$1`, and drops it later.
const RETIREMENT: &str = "SELECT json_build_array(concat(format('ALTER TYPE %s RENAME TO orochi_former_%s', oid::regtype, oid),
        (SELECT format('; ALTER TYPE %s RENAME TO orochi_former_%s', rngmultitypid::regtype, rngmultitypid) FROM pg_range WHERE rngtypid = oid)),
    format('DROP TYPE %s.orochi_former_%s', typnamespace::regnamespace, oid)) FROM pg_type WHERE oid = $1::regtype";

/// The local objects that use one of a table's columns.
pub fn users<'a>(comparison: &'a Comparison, table: &Object, columns: &[&str]) -> Vec<&'a Object> {
    let is_user = |it: &&Object| {
        it.kind != Kind::Table && it.needs.iter().any(|(key, column)| *key == table.key && columns.contains(&&**column))
    };
    comparison.ours.dependents(table).into_iter().filter(is_user).collect()
}

pub fn has_same_columns(ours: &Object, theirs: &Object) -> bool {
    let [ours, theirs] = [ours, theirs].map(|table| BTreeSet::from_iter(table.columns.iter().map(|it| &it.name)));
    ours == theirs
}

/// Keeps the longest prefix of the source's columns that is in order here, and appends the others in one rewrite.
pub fn columns(comparison: &Comparison, ours: &Object, theirs: &Object) -> Repair {
    let mut rest = ours.columns.iter();
    let (kept, moved) =
        theirs.columns.split_at(theirs.columns.iter().take_while(|column| rest.any(|it| it == *column)).count());
    let mut dropped = Vec::from_iter(ours.columns.iter().filter(|it| !kept.contains(it)));
    dropped.sort_by_key(|it| it.generation.is_empty());
    let names = Vec::from_iter(dropped.iter().map(|it| it.name.as_str()));
    let mut actions = Vec::from_iter(
        names.iter().enumerate().map(|(index, name)| format!("RENAME {} TO orochi_moved_{index}", quote(name))),
    );
    // A generated column needs the values of those before it.
    for group in moved.chunk_by(|_, next| next.generation.is_empty()) {
        actions.extend(
            group.iter().map(|it| format!("ADD {} {}{}{}", quote(&it.name), it.type_name, it.collation, it.generation)),
        );
        let fill = |Column { name, type_name, collation, generation }: &Column| {
            let index = names.iter().position(|it| it == name).filter(|_| generation.is_empty())?;
            let cast =
                if dropped[index].type_name == *type_name { String::new() } else { format!("::text::{type_name}") };
            Some(format!("ALTER {} TYPE {type_name}{collation} USING orochi_moved_{index}{cast}", quote(name)))
        };
        actions.push(join(group.iter().filter_map(fill), ", "));
    }
    actions.extend((0..names.len()).map(|index| format!("DROP orochi_moved_{index}")));
    let table = ours.relation.as_deref().unwrap_or_default();
    let statements = actions.iter().filter(|it| !it.is_empty()).map(|action| format!("ALTER TABLE {table} {action}"));
    Repair { statements: statements.collect(), ..comparison.removal(users(comparison, ours, &names)) }
}

/// One of the user's objects, if it would make the replacement of a type fail after tables have been rewritten.
pub fn foreign_user<'a>(comparison: &'a Comparison, ours: &'a Object) -> Option<&'a Object> {
    let types = comparison
        .ours
        .with_dependents((ours.kind == Kind::Type).then_some(ours))
        .into_iter()
        .filter(|it| it.kind == Kind::Type);
    types.flat_map(|it| comparison.ours.dependents(it)).find(|user| match user.kind {
        Kind::Table => !user.is_partition && !comparison.table_ids.contains_key(&user.key),
        Kind::Type => !comparison.theirs.has(&user.key),
        kind => !kind.is_attribute() && !comparison.is_managed(user),
    })
}

/// Replaces a type and those that contain it.
pub fn types(comparison: &Comparison, ours: &Object) -> Repair {
    let Comparison { ours: inventory, theirs, tables, .. } = comparison;
    let types = Vec::from_iter(
        inventory.with_dependents([ours]).into_iter().filter(|it| it.kind == Kind::Type && theirs.has(&it.key)),
    );
    let names = Vec::from_iter(types.iter().filter_map(|it| it.key.strip_prefix("type ")));
    let users = inventory.all().filter(|it| it.kind == Kind::Table).flat_map(|table| {
        let columns = table.columns.iter().filter(|it| names.contains(&it.type_name.trim_end_matches("[]")));
        users(comparison, table, &Vec::from_iter(columns.map(|it| it.name.as_str())))
    });
    let mut repair =
        comparison.removal(users.filter(|it| !it.kind.is_attribute() && it.kind != Kind::NotNull).chain([ours]));
    let (renames, drops): (Vec<String>, Vec<String>) =
        names.iter().flat_map(|name| local::query::<(String, String)>(RETIREMENT, &[(*name).into()])).unzip();
    let targets = |is_mirrored| {
        Vec::from_iter(tables.iter().filter(|it| it.is_mirrored() == is_mirrored).filter_map(|it| it.target))
    };
    repair.statements = renames;
    repair
        .statements
        .extend(types.iter().rev().filter_map(|it| theirs.get(&it.key)).flat_map(|it| comparison.creation(it)));
    repair.statements.extend(local::query(CONVERSIONS, &[names.into(), targets(true).into(), targets(false).into()]));
    repair.statements.extend(drops);
    repair
}
