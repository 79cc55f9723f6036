//! What differs in the scan of an unsharded table on another node: the local table is empty, and system columns have one meaning.

use super::estimate::{ASSUMED_PAGES, UNKNOWN_ROWS};
use crate::cluster::planner::deparse::template;
use crate::pg::catalog::{relations, unsharded};
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, items, set};
use crate::pg::pg_sys::{self, Oid, RangeTblEntry};
use crate::pg::{LockMode, Rel, partition};
use pgrx::spi::quote_literal;

/// The pages and rows on the owner, as of its last VACUUM or ANALYZE. An empty table is likely to have grown since.
fn size(relation: Oid) -> Option<(pg_sys::BlockNumber, f64)> {
    let class = relations::class(relation).filter(|class| class.reltuples > 0.0)?;
    Some((class.relpages.max(1).cast_unsigned(), class.reltuples.into()))
}

/// Replaces what the planner has learned from the empty table.
pub fn describe(table: Oid, rel: PlannerRel) {
    let (pages, rows) = size(table).unwrap_or((ASSUMED_PAGES, UNKNOWN_ROWS));
    set!(rel, pages = pages, tuples = rows);
    for index in items!(rel.indexlist, IndexOptInfo) {
        // The owner's index may be invalid after a concurrent build, so this one must prove no uniqueness.
        set!(index, immediate = false);
        set!(index, tuples = rows, pages = size(index.indexoid).map_or(index.pages, |(pages, _)| pages));
    }
}

// PRIVATE: [planner] Sets `isParent` in the row marks of a remote table and its children, so that the executor skips
// them.
// Check: `InitPlan`, `ExecInitLockRows`.
/// Drops the paths for the empty table and its children, and keeps LockRows from looking for rows in the children.
pub fn discard_local_paths(root: Planner, rel: PlannerRel) {
    rel.mark_dummy();
    let parent = root.row_mark(rel).map(|mark| mark.prti);
    items!(root.rowMarks, PlanRowMark)
        .filter(|mark| Some(mark.prti) == parent && mark.prti == rel.relid)
        .for_each(|mark| set!(mark, isParent = true));
}

/// The name of any table in a remote FROM clause. The planner has cleared `inh` unless the query includes children.
pub fn name(entry: Ref<RangeTblEntry>) -> String {
    let excludes_children = !entry.inh
        && unsharded::is(entry.relid)
        && relations::class(entry.relid).is_some_and(|class| class.relhassubclass);
    format!("{}{}", if excludes_children { "ONLY " } else { "" }, relations::sql_name(entry.relid))
}

/// The distinct columns of a relation in some expressions, including system columns and the whole row, and their SQL.
pub fn columns<'a>(
    rel: PlannerRel,
    table: Rel,
    expressions: impl Iterator<Item = &'a NodeRef>,
) -> (Vec<NodeRef>, Vec<String>) {
    let mut used = std::collections::BTreeMap::new();
    for expression in expressions {
        expression.walk(|node| {
            used.extend(
                node.as_var().filter(|column| column.varno == rel.index()).map(|column| (column.varattno, node)),
            )
        });
    }
    let sql = |number: i16| match number.into() {
        0 => format!("{}.*::{}", template::alias(1), table.sql_name()),
        pg_sys::TableOidAttributeNumber if unsharded::is(table.oid()) => local_table_oid(table),
        _ => table.sql_column(number),
    };
    used.into_iter().map(|(number, column)| (column, sql(number))).unzip()
}

/// Translates the owner's `tableoid` to this node's.
fn local_table_oid(table: Rel) -> String {
    let branch = |member: Oid| {
        format!("WHEN {}::regclass THEN '{}'::oid ", quote_literal(relations::sql_name(member)), member.to_u32())
    };
    format!(
        "CASE tableoid {}END",
        String::from_iter(partition::family(table.oid(), LockMode::AccessShare).into_iter().map(branch))
    )
}
