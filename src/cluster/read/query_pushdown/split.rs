//! Splits a query into the part that nodes execute and the part that the coordinator runs on their rows.

use crate::cluster::shippable::hoisting::{Hoisting, in_whole_query};
use crate::pg::compat;
use crate::pg::node::{NodeRef, Ref, child, items, limit_with_offset, list_of};
use crate::pg::pg_sys::{self, LimitOption, NodeTag, Query, RangeTblEntry, TargetEntry, Var};
use std::ptr::null_mut;

pub struct Parts {
    pub remote: Ref<Query>,
    /// Has no FROM yet. Its columns refer to the range table entry after its last, which is to stand for `remote`.
    pub local: Query,
}

pub fn empty_select() -> Query {
    Query { type_: NodeTag::T_Query, commandType: pg_sys::CmdType::CMD_SELECT, canSetTag: true, ..Default::default() }
}

/// Entries with the names and origins of `targets` that read the remote part's columns.
fn pass_through(targets: impl Iterator<Item = Ref<TargetEntry>>) -> *mut pg_sys::List {
    // SAFETY: copies of well-formed entries, with new expressions.
    list_of(targets.zip(1..).map(|(target, resno)| unsafe {
        NodeRef::alloc(TargetEntry { expr: target.value().as_column(1, resno).raw(), resno, ..*target })
    }))
}

/// One node executes everything.
pub fn nothing(query: Ref<Query>) -> Parts {
    // SAFETY: a shallow copy of a well-formed query.
    let remote = unsafe { Ref::alloc(*query) };
    Parts { remote, local: Query { targetList: pass_through(query.outputs()), ..empty_select() } }
}

/// LIMIT plus OFFSET, if a subquery can evaluate it again.
pub fn needed_rows(query: Ref<Query>) -> Option<NodeRef> {
    let count = child!(query.limitCount).filter(|_| query.limitOption == LimitOption::LIMIT_OPTION_COUNT)?;
    Some(limit_with_offset(count, child!(query.limitOffset)).copy())
        .filter(|rows| Hoisting(&in_whole_query).is_invariant(*rows))
}

fn has_subqueries(node: NodeRef) -> bool {
    node.contains(&mut |node| node.tag() == NodeTag::T_SubLink)
}

/// The coordinator repeats ORDER BY and LIMIT.
pub fn sort_and_limit(query: Ref<Query>) -> Option<Parts> {
    if child!(query.limitCount).into_iter().chain(child!(query.limitOffset)).any(has_subqueries) {
        return None;
    }
    let is_sorted = |target: &Ref<TargetEntry>| {
        items!(query.sortClause, SortGroupClause).any(|clause| clause.tleSortGroupRef == target.ressortgroupref)
    };
    let (returned, hidden): (Vec<_>, Vec<_>) =
        items!(query.targetList, TargetEntry).partition(|target| !target.resjunk || is_sorted(target));
    let count = needed_rows(query);
    // SAFETY: shallow copies of well-formed nodes. Clauses find their targets by reference, not by position.
    let remote = unsafe {
        let renumber = |(target, resno): (&Ref<TargetEntry>, i16)| {
            NodeRef::alloc(TargetEntry { resno, resjunk: resno as usize > returned.len(), ..**target })
        };
        Ref::alloc(Query {
            targetList: list_of(returned.iter().chain(&hidden).zip(1..).map(renumber)),
            sortClause: if count.is_some() || query.hasDistinctOn { query.sortClause } else { null_mut() },
            limitCount: count.map_or(null_mut(), NodeRef::raw),
            limitOffset: null_mut(),
            limitOption: LimitOption::LIMIT_OPTION_COUNT,
            ..*query
        })
    };
    let local = Query {
        targetList: pass_through(returned.into_iter()),
        sortClause: query.sortClause,
        limitCount: query.limitCount,
        limitOffset: query.limitOffset,
        limitOption: query.limitOption,
        ..empty_select()
    };
    Some(Parts { remote, local })
}

/// Nodes execute FROM and WHERE.
pub fn above_joins(query: Ref<Query>) -> Option<Parts> {
    let is_group = |entry: Ref<RangeTblEntry>| compat::group_expressions(entry).is_some();
    // Both parts keep all range table indexes, with unused entries in the place of the other's.
    let entries = |keeps_groups| {
        // SAFETY: an RTE_RESULT needs only its names.
        list_of(items!(query.rtable, RangeTblEntry).map(|entry| unsafe {
            let unused = RangeTblEntry {
                type_: entry.type_,
                rtekind: pg_sys::RTEKind::RTE_RESULT,
                eref: entry.eref,
                ..Default::default()
            };
            if is_group(entry) == keeps_groups { entry.node() } else { NodeRef::alloc(unused) }
        }))
    };
    let mut local = Query {
        rtable: entries(true),
        jointree: null_mut(),
        cteList: null_mut(),
        hasSubLinks: false,
        hasRecursive: false,
        ..*query
    };
    let mut remote = Query {
        rtable: entries(false),
        jointree: query.jointree,
        cteList: query.cteList,
        hasSubLinks: query.hasSubLinks,
        hasRecursive: query.hasRecursive,
        hasRowSecurity: query.hasRowSecurity,
        ..empty_select()
    };
    compat::move_permissions(&mut local, &mut remote);
    // SAFETY: a shallow copy of a well-formed query, without some of its clauses.
    let local = Some(unsafe { NodeRef::alloc(local) }).filter(|local| !has_subqueries(*local))?;
    let (mut columns, index) = (Vec::new(), items!(query.rtable, RangeTblEntry).count() as i32 + 1);
    let local = replace_columns(local, &mut |column| match query.entry(column.varno).is_some_and(is_group) {
        true => column.copy().node(),
        false => column.node().as_column(index, column.node().intern(&mut columns) as i16 + 1),
    });
    remote.targetList =
        list_of(columns.into_iter().zip(1..).map(|(column, number)| column.as_target(number, "column").node()));
    // SAFETY: the query has its tag, and its clauses come from a handle.
    Some(Parts { remote: unsafe { Ref::alloc(remote) }, local: local.get()? })
}

fn replace_columns(node: NodeRef, replace: &mut dyn FnMut(Ref<Var>) -> NodeRef) -> NodeRef {
    match node.cast() {
        Some(column) => replace(column),
        None => node.map_children(&mut |child| replace_columns(child, replace)),
    }
}
