//! Derives how well the order of a query's rows is defined in PostgreSQL.

use crate::columnar::am;
use crate::pg::OpenRel;
use crate::pg::memory::stack;
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::{EntryKind, NodeRef, Ref, View, child, children, field, items, set};
use crate::pg::pg_sys::QuerySource::QSRC_PARSER;
use crate::pg::pg_sys::SetOperation::SETOP_UNION;
use crate::pg::pg_sys::{Query, RangeTblEntry, SetOperationStmt};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// Groups, joined tables, and columnar tables, whose rows move. Also a single row.
    Arbitrary,
    /// What a serial plan usually returns: a heap, the branches of UNION ALL, the sort of a window or of DISTINCT ON.
    Incidental,
    /// VALUES, set-returning functions and recursion.
    Listed,
    /// ORDER BY.
    Sorted,
}

/// An item of FROM, or a branch of UNION ALL.
pub struct Input {
    pub index: i32,
    pub order: Order,
    /// The subquery or CTE body.
    pub source: Option<Ref<Query>>,
}

/// Caches the order of each query, because chains of CTEs would take exponential time.
#[derive(Default)]
pub struct Sources(BTreeMap<*mut Query, Order>);

// PRIVATE: [planner] Marks a query with the `querySource` value `QSRC_PARSER`.
// Check: `QuerySource`; PostgreSQL does not use that value.
/// Declares that a rewrite has added a query's ORDER BY for its own purposes. PostgreSQL no longer uses this mark, and copies it.
pub fn mark_unordered(query: Ref<Query>) {
    set!(query, querySource = QSRC_PARSER);
}

pub fn may_be_columnar(entry: Ref<RangeTblEntry>) -> bool {
    entry.is_relation()
        && OpenRel::locked(entry.relid)
            .is_some_and(|table| table.rel().is_partitioned() || am::is_columnar(table.rel()))
}

/// The query behind an entry of the last query in `scope`, and the queries around it.
pub fn resolve(entry: Ref<RangeTblEntry>, scope: &[Ref<Query>]) -> Option<(Ref<Query>, &[Ref<Query>])> {
    if !entry.is_cte() {
        return field!(entry.subquery).map(|subquery| (subquery, scope));
    }
    let outer = &scope[..scope.len().saturating_sub(entry.ctelevelsup as usize)];
    let cte = outer.last()?.cte_for(entry).filter(|_| !entry.self_reference)?;
    Some((child!(cte.ctequery)?.as_query()?, outer))
}

pub fn is_union_all(operation: Ref<SetOperationStmt>) -> bool {
    operation.op == SETOP_UNION && operation.all
}

/// The entries of a join tree, or those of a set operation that are only appended.
fn collect_entries(item: NodeRef, found: &mut Vec<i32>) {
    stack::check_depth();
    let parts: Vec<_> = match item.view() {
        View::RangeTblRef(table) => return found.push(table.rtindex),
        View::FromExpr(from) => children!(from.fromlist),
        View::JoinExpr(join) => child!(join.larg).into_iter().chain(child!(join.rarg)).collect(),
        View::SetOperationStmt(union) if is_union_all(union) => {
            child!(union.larg).into_iter().chain(child!(union.rarg)).collect()
        }
        _ => return,
    };
    parts.into_iter().for_each(|part| collect_entries(part, found));
}

fn has_no_from(query: Ref<Query>) -> bool {
    query.setOperations.is_null() && field!(query.jointree).is_none_or(|tree| tree.fromlist.is_null())
}

fn has_one_row(query: Ref<Query>) -> bool {
    let count = child!(query.limitCount).and_then(|count| count.without_implicit_casts().constant_value::<i32>());
    let is_total = query.is_grouped() && query.groupClause.is_null() && query.groupingSets.is_null();
    (count == Some(1) && !query.has_ties()) || (is_total && !query.hasTargetSRFs)
}

/// Whether a query's rows have no order, whatever its inputs are.
pub fn is_unordered(query: Ref<Query>) -> bool {
    query.querySource == QSRC_PARSER || has_one_row(query)
}

/// Orochi's own functions read the rows of other nodes, in no particular order.
fn lists_rows(entry: Ref<RangeTblEntry>) -> bool {
    let mut calls = items!(entry.functions, RangeTblFunction).filter_map(|function| child!(function.funcexpr));
    calls.any(|call| call.returns_set() && call.as_func().and_then(|it| orochi_function_name(it.funcid)).is_none())
}

impl Sources {
    /// `outer` are the queries around it, outermost first.
    pub fn output(&mut self, query: Ref<Query>, outer: &[Ref<Query>]) -> Order {
        stack::check_depth();
        if let Some(known) = self.0.get(&query.raw()) {
            return *known;
        }
        let order = if is_unordered(query) {
            Order::Arbitrary
        } else if !query.sortClause.is_null() {
            Order::Sorted
        } else if !query.distinctClause.is_null() && !query.hasDistinctOn {
            Order::Arbitrary
        } else {
            let inputs = if query.is_grouped() { Vec::new() } else { self.inputs(query, outer) };
            let sorts = (query.hasWindowFuncs || query.hasDistinctOn).then_some(Order::Incidental);
            let own = query.hasTargetSRFs.then_some(Order::Listed).or(sorts);
            inputs.iter().map(|input| input.order).chain(own).max().unwrap_or(Order::Arbitrary)
        };
        self.0.insert(query.raw(), order);
        order
    }

    pub fn inputs(&mut self, query: Ref<Query>, outer: &[Ref<Query>]) -> Vec<Input> {
        let (scope, mut indexes) = ([outer, &[query]].concat(), Vec::new());
        if let Some(tree) = child!(query.setOperations).or(child!(query.jointree)) {
            collect_entries(tree, &mut indexes);
        }
        // The placeholder of a query that runs on another node has that query outside its FROM clause.
        if has_no_from(query) && query.entry(1).is_some_and(|entry| entry.is_subquery()) {
            indexes.push(1);
        }
        let entries = Vec::from_iter(indexes.into_iter().filter_map(|index| Some((index, query.entry(index)?))));
        let is_join = entries.iter().filter(|(_, entry)| !entry.lateral).count() > 1;
        let input = |(index, entry): (i32, Ref<RangeTblEntry>)| {
            let source = resolve(entry, &scope);
            let own = match entry.kind() {
                EntryKind::Relation | EntryKind::NamedTuplestore if !is_join && !may_be_columnar(entry) => {
                    Order::Incidental
                }
                EntryKind::Function if lists_rows(entry) => Order::Listed,
                EntryKind::Values | EntryKind::TableFunction => Order::Listed,
                EntryKind::Cte if source.is_none_or(|(_, outer)| is_recursive(entry, outer)) => Order::Listed,
                _ if query.setOperations.is_null() => Order::Arbitrary,
                _ if source.is_some_and(|(branch, _)| has_no_from(branch)) => Order::Listed,
                _ => Order::Incidental,
            };
            let order = source.map_or(own, |(source, outer)| self.output(source, outer).max(own));
            Input { index, order, source: source.map(|(source, _)| source) }
        };
        entries.into_iter().map(input).collect()
    }
}

fn is_recursive(entry: Ref<RangeTblEntry>, outer: &[Ref<Query>]) -> bool {
    outer.last().and_then(|owner| owner.cte_for(entry)).is_some_and(|cte| cte.cterecursive)
}
