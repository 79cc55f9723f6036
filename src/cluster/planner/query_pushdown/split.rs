//! Splits a query into the part that nodes execute and the part that the coordinator runs on their rows.

use crate::cluster::planner::shippable::hoisting::{Hoisting, in_whole_query};
use crate::pg::compat;
use crate::pg::node::{
    Command, EntryKind, Nil, NodeList, NodeRef, Ref, child, copy_with, field, items, limit_with_offset, make, nodes,
    set,
};
use crate::pg::pg_sys::{LimitOption, Query, RangeTblEntry, TargetEntry, Var};

pub struct Parts {
    pub remote: Ref<Query>,
    /// Has no FROM yet. Its columns refer to the range table entry after its last, which is to stand for `remote`.
    pub local: Ref<Query>,
}

fn empty_select() -> Ref<Query> {
    make!(Query, commandType = Command::Select, canSetTag = true)
}

/// A SELECT of the remote part's columns, with the names and origins of `targets`.
fn pass_through(targets: impl Iterator<Item = Ref<TargetEntry>>) -> Ref<Query> {
    let outputs = targets
        .zip(1..)
        .map(|(target, number)| copy_with!(target, expr = target.value().as_column(1, number), resno = number));
    let query = empty_select();
    set!(query, targetList = NodeList::of(outputs));
    query
}

/// One node executes everything.
pub fn nothing(query: Ref<Query>) -> Parts {
    Parts { remote: query.shallow_copy(), local: pass_through(query.outputs()) }
}

/// LIMIT plus OFFSET, if a subquery can evaluate it again.
pub fn needed_rows(query: Ref<Query>) -> Option<NodeRef> {
    let count = child!(query.limitCount).filter(|_| query.limitOption == LimitOption::LIMIT_OPTION_COUNT)?;
    Some(limit_with_offset(count, child!(query.limitOffset)).copy())
        .filter(|rows| Hoisting(&in_whole_query).is_invariant(*rows))
}

/// The coordinator repeats ORDER BY and LIMIT.
pub fn sort_and_limit(query: Ref<Query>) -> Option<Parts> {
    if child!(query.limitCount).into_iter().chain(child!(query.limitOffset)).any(NodeRef::has_sublinks) {
        return None;
    }
    let is_sorted = |target: &Ref<TargetEntry>| {
        items!(query.sortClause, SortGroupClause).any(|clause| clause.tleSortGroupRef == target.ressortgroupref)
    };
    let (returned, hidden): (Vec<_>, Vec<_>) =
        items!(query.targetList, TargetEntry).partition(|target| !target.resjunk || is_sorted(target));
    let count = needed_rows(query);
    // Clauses find their targets by reference, not by position.
    let renumber = |(target, number): (&Ref<TargetEntry>, i16)| {
        copy_with!(*target, resno = number, resjunk = number as usize > returned.len())
    };
    let remote = copy_with!(
        query,
        targetList = NodeList::of(returned.iter().chain(&hidden).zip(1..).map(renumber)),
        sortClause = field!(query.sortClause).filter(|_| count.is_some() || query.hasDistinctOn),
        limitCount = count,
        limitOffset = Nil,
        limitOption = LimitOption::LIMIT_OPTION_COUNT
    );
    let local = pass_through(returned.into_iter());
    set!(
        local,
        sortClause = nodes!(query.sortClause),
        limitCount = child!(query.limitCount),
        limitOffset = child!(query.limitOffset),
        limitOption = query.limitOption
    );
    Some(Parts { remote, local })
}

/// Nodes execute FROM and WHERE.
pub fn above_joins(query: Ref<Query>) -> Option<Parts> {
    let is_group = |entry: Ref<RangeTblEntry>| compat::group_expressions(entry).is_some();
    // Both parts keep all range table indexes, with unused entries in the place of the other's.
    let entries = |keeps_groups| {
        NodeList::of(query.entries().map(|entry| match is_group(entry) == keeps_groups {
            true => entry,
            false => make!(RangeTblEntry, rtekind = EntryKind::Result, eref = field!(entry.eref)),
        }))
    };
    let local = copy_with!(
        query,
        rtable = entries(true),
        jointree = Nil,
        cteList = Nil,
        hasSubLinks = false,
        hasRecursive = false
    );
    let remote = empty_select();
    set!(
        remote,
        rtable = entries(false),
        jointree = field!(query.jointree),
        cteList = nodes!(query.cteList),
        hasSubLinks = query.hasSubLinks,
        hasRecursive = query.hasRecursive,
        hasRowSecurity = query.hasRowSecurity
    );
    // SAFETY: the two queries are separate new nodes, which nothing else borrows.
    unsafe { compat::move_permissions(&mut *local.raw(), &mut *remote.raw()) };
    let local = Some(local.node()).filter(|local| !local.has_sublinks())?;
    let (mut columns, index) = (Vec::new(), query.entries().count() as i32 + 1);
    let local = replace_columns(local, &mut |column| match query.entry(column.varno).is_some_and(is_group) {
        true => column.copy().node(),
        false => column.node().as_column(index, column.node().intern(&mut columns) as i16 + 1),
    });
    let outputs = columns.into_iter().zip(1..).map(|(column, number)| column.as_target(number, "column"));
    set!(remote, targetList = NodeList::of(outputs));
    Some(Parts { remote, local: local.as_query()? })
}

fn replace_columns(node: NodeRef, replace: &mut dyn FnMut(Ref<Var>) -> NodeRef) -> NodeRef {
    match node.cast() {
        Some(column) => replace(column),
        None => node.map_children(&mut |child| replace_columns(child, replace)),
    }
}
