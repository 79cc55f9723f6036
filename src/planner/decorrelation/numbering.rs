//! Decorrelates the subqueries of a query that must keep the order of its only source, such as a recursive CTE or a sorted view.
//!
//! The rows of the source are numbered, and sorted by that number after the joins.

use super::level::Level;
use super::sublinks;
use super::trees::{add_key, add_output, add_row_number, column_name, move_down, own_columns};
use crate::pg::catalog::BuiltinType;
use crate::pg::node::construct::{alias, from, subquery_entry, table_ref};
use crate::pg::node::{EntryKind, NodeList, Ref, bigint, build, child, children, items, nodes, set};
use crate::pg::pg_sys::Query;
use crate::planner::early_stop::Reader;
use crate::planner::row_order::mark_unordered;

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (query, tree) = (level.query, level.tree);
    let is_plain = !(query.is_grouped() || query.hasWindowFuncs || query.hasTargetSRFs || query.has_limit())
        && query.distinctClause.is_null()
        && query.sortClause.is_null();
    let [only] = children!(tree.fromlist)[..] else { return false };
    let Some(index) = only.as_table_ref().map(|table| table.rtindex) else { return false };
    // A sort reads all rows before it returns one, and a volatile filter would see them in another order.
    if !is_plain
        || !level.statement.order.keeps_input(query)
        || !level.statement.is_consumed_if(query, None, level.statement.baseline.reader != Reader::Cursor)
        || query.node().is_volatile()
    {
        return false;
    }
    let Some(numbered) = numbered_source(query, index) else { return false };
    // Filters are no longer pushed into the source, and the reader can no longer stop it.
    let reads_more = child!(tree.quals).is_some() || !level.statement.is_consumed(query, None);
    let is_function = query.entry(index).is_some_and(|entry| entry.kind() == EntryKind::Function);
    if reads_more && !is_function && !level.can_precompute(numbered) {
        return false;
    }
    let original = query.shallow_copy();
    let entry = subquery_entry(numbered, alias(c"numbered", numbered.outputs().map(column_name)));
    let entries = query.entries().zip(1..).map(|(own, at)| if at == index { entry } else { own });
    set!(query, rtable = NodeList::of(entries), jointree = tree.copy(), targetList = nodes!(query.targetList).copy());
    let clause = add_key(query, bigint(0).as_column(index, numbered.outputs().count() as i16));
    if let Some(key) = items!(query.targetList, TargetEntry).next_back() {
        set!(key, resjunk = true);
    }
    set!(query, sortClause = NodeList::of(clause));
    level.attempt(original, sublinks::rewrite)
}

/// The used columns of an entry under their own numbers, followed by `row_number() OVER ()`.
fn numbered_source(query: Ref<Query>, index: i32) -> Option<Ref<Query>> {
    let used = own_columns(query);
    if used.iter().any(|column| column.varattno <= 0) {
        return None;
    }
    let numbered = query.select_with_privileges(from([table_ref(1)], []));
    set!(numbered, rtable = [query.entry(index).filter(|entry| entry.securityQuals.is_null())?.copy()]);
    set!(numbered, hasSubLinks = query.hasSubLinks);
    move_down(numbered, 1);
    for number in 1..=used.iter().map(|column| column.varattno).max()? {
        let column = used.iter().find(|column| column.varattno == number);
        add_output(
            numbered,
            column.map_or_else(|| build::null(BuiltinType::Bool.oid()), |it| it.node().as_column(1, number)),
        );
    }
    add_row_number(numbered, NodeList::EMPTY, NodeList::EMPTY);
    mark_unordered(numbered);
    Some(numbered)
}
