//! Table inheritance. Each table is mirrored by itself, and the targets inherit as their sources do.

use super::Definition;
use crate::mirror::catalog::{Table, TableState};
use crate::mirror::local;
use crate::pg::catalog::relations::sql_name;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;

/// A parent and its child.
type Link = (Oid, Oid);

/// A problem if a query on the table's target would miss the rows of a child that the user has not excluded.
pub fn problem(parent: &Definition, tables: &[Table]) -> Option<String> {
    let find = |oid| tables.iter().find(|table| table.source_oid == oid);
    let is_covered = |table: &Table| table.is_mirrored() || table.state == TableState::Excluded;
    let (oid, child) = parent.children.iter().find(|(oid, _)| !find(*oid).is_some_and(is_covered))?;
    let cause = find(*oid).and_then(|table| table.problem.as_deref()).unwrap_or("Add it to the mirror's tables.");
    Some(format!("Table {child} inherits from {}, and is not mirrored. {cause}", parent.version.name))
}

fn wanted(tables: &[&Table]) -> Vec<Link> {
    let target = |oid| tables.iter().find(|table| table.source_oid == oid)?.target;
    let children =
        tables.iter().flat_map(|parent| parent.definition.children.iter().map(|(oid, _)| (parent.target, *oid)));
    children.filter_map(|(parent, child)| parent.zip(target(child))).collect()
}

fn existing(targets: Vec<Oid>) -> Vec<Link> {
    let query = "SELECT json_build_array(inhparent::bigint, inhrelid::bigint) FROM pg_inherits WHERE inhparent = ANY ($1) AND inhrelid = ANY ($1)";
    local::query(query, &[targets.into()])
}

/// Removes the links among `targets` that `tables` do not have, and those of `altered` targets, whose DDL must not recurse.
pub fn unlink(targets: Vec<Oid>, tables: &[&Table], altered: &[Oid]) {
    let wanted = wanted(tables);
    for link @ (parent, child) in existing(targets) {
        if !wanted.contains(&link) || altered.contains(&parent) || altered.contains(&child) {
            spi::run(&format!("ALTER TABLE {} NO INHERIT {}", sql_name(child), sql_name(parent)));
        }
    }
}

pub fn link(tables: &[&Table]) {
    let existing = existing(tables.iter().filter_map(|table| table.target).collect());
    for (parent, child) in wanted(tables).into_iter().filter(|link| !existing.contains(link)) {
        spi::run(&format!("ALTER TABLE {} INHERIT {}", sql_name(child), sql_name(parent)));
    }
}
