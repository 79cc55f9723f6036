//! Rewrites UNION, INTERSECT and EXCEPT as aggregations over UNION ALL, which are vectorized, run in parallel and spill.
//!
//! `l EXCEPT r` becomes `SELECT x FROM (SELECT x, true a, NULL b FROM l UNION ALL SELECT x, NULL, true FROM r) GROUP BY x HAVING count(b) < 1`.
//! The ALL forms repeat each group with `generate_series`.

use super::row_order::{RowOrder, may_be_columnar};
use crate::pg::catalog::BuiltinType;
use crate::pg::memory::stack;
use crate::pg::node::build::{self, Strategy};
use crate::pg::node::construct::{self, from, table_ref};
use crate::pg::node::{EntryKind, Nil, NodeList, NodeRef, Ref, bigint, child, items, make, nodes, set};
use crate::pg::pg_sys::SetOperation::{SETOP_EXCEPT, SETOP_UNION};
use crate::pg::pg_sys::{self, Oid, Query, SetOperationStmt};
use pgrx::pg_guard;
use std::cell::LazyCell;
use std::ptr::null_mut;

/// Cheaper plans are not worth planning again.
pub const MIN_COST: f64 = 200.0;
/// Each operation adds query levels, and planning time grows with the square of their depth.
const MAX_BRANCHES: usize = 64;
/// The most grouping keys of VectorAggregate.
const MAX_COLUMNS: usize = 60;

type Operation = Ref<SetOperationStmt>;

/// Whether a statement has more than one query level. Allocates nothing.
///
/// # Safety
/// `query` must be a well-formed query.
#[inline]
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: the handle does not outlive the call.
    let query = unsafe { Ref::of(query) };
    let mut entries = (1..).map_while(|index| query.entry(index));
    query.hasSubLinks || !query.cteList.is_null() || entries.any(|entry| entry.is_subquery())
}

/// A copy of the query if [`rewrite`] would change it, otherwise null.
///
/// # Safety
/// `query` must be a rewritten query that has not been planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn copy_if_any(query: *mut Query) -> *mut Query {
    // SAFETY: the query lives until planning ends.
    let query = unsafe { Ref::of(query) };
    if eligible_levels(query).is_empty() { null_mut() } else { query.copy().raw() }
}

/// Rewrites the set operations of all levels in place.
///
/// # Safety
/// `query` must come from [`copy_if_any`].
#[pg_guard]
pub unsafe extern "C-unwind" fn rewrite(query: *mut Query) {
    // SAFETY: the copy lives until planning ends.
    let levels = eligible_levels(unsafe { Ref::of(query) });
    for level in levels.into_iter().rev() {
        let Some(tree) = child!(level.setOperations) else { continue };
        let replacement = convert(level, tree, 0);
        if !level.has_limit() && !accepts_predicates(level, tree) {
            // OFFSET 0 is an optimization fence that adds no plan node.
            set!(level, limitOffset = bigint(0));
        }
        // The target list refers to the leftmost branch. Other entries may carry privilege checks, and keep their numbers.
        for (position, branch) in parts(tree).into_iter().filter_map(NodeRef::as_table_ref).enumerate() {
            let Some(entry) = level.entry(branch.rtindex) else { continue };
            if position == 0 {
                set!(entry, subquery = replacement);
                set!(level, setOperations = Nil, jointree = from([table_ref(branch.rtindex)], []));
            } else {
                set!(entry, rtekind = EntryKind::Result, subquery = Nil);
            }
        }
    }
}

/// The operations and branches of a tree, from left to right.
fn parts(tree: NodeRef) -> Vec<NodeRef> {
    let mut found = Vec::new();
    tree.walk(|node| found.push(node));
    found
}

/// Outer ones first. The branches of a rewritten UNION ALL can run in any order.
fn eligible_levels(statement: Ref<Query>) -> Vec<Ref<Query>> {
    let order = LazyCell::new(|| RowOrder::of(statement));
    statement.levels().into_iter().filter(|level| is_eligible(*level) && !order.keeps_input(*level)).collect()
}

fn is_eligible(query: Ref<Query>) -> bool {
    let Some(tree) = child!(query.setOperations).filter(|_| query.rowMarks.is_null()) else { return false };
    let operations: Vec<Operation> = parts(tree).into_iter().filter_map(NodeRef::cast).collect();
    let is_hashable = |operation: &Operation| {
        items!(operation.groupClauses, SortGroupClause).all(|clause| clause.hashable)
            && column_types(*operation)
                .iter()
                .all(|(r#type, ..)| ![BuiltinType::Record.oid(), BuiltinType::RecordArray.oid()].contains(r#type))
    };
    let is_recursive = |level: Ref<Query>| level.entries().any(|entry| entry.self_reference);
    // For the few rows of an array or an index lookup, PostgreSQL's node restarts faster.
    let may_be_large = |level: Ref<Query>| level.entries().any(|entry| entry.is_cte() || may_be_columnar(entry));
    operations.iter().any(|operation| !operation.groupClauses.is_null())
        && operations.len() < MAX_BRANCHES
        && query.outputs().count() <= MAX_COLUMNS
        && operations.iter().all(is_hashable)
        && !query.levels().into_iter().any(is_recursive)
        && (!query.is_correlated() || query.levels().into_iter().any(may_be_large))
}

/// The type, modifier and collation of each column.
fn column_types(operation: Operation) -> Vec<(Oid, i32, Oid)> {
    let types = nodes!(operation.colTypes).oids().into_iter().zip(nodes!(operation.colTypmods).ints());
    types
        .zip(nodes!(operation.colCollations).oids())
        .map(|((r#type, modifier), collation)| (r#type, modifier, collation))
        .collect()
}

/// A query for a part of the tree, which will be `depth` levels further down than the branches were.
fn convert(owner: Ref<Query>, tree: NodeRef, depth: i32) -> Ref<Query> {
    stack::check_depth();
    let Some(operation) = tree.cast::<SetOperationStmt>() else {
        let entry = tree.as_table_ref().and_then(|branch| owner.entry(branch.rtindex));
        let branch = entry.and_then(|entry| child!(entry.subquery)?.as_query());
        let branch = branch.unwrap_or_else(|| unreachable!("a branch of a set operation is not a subquery"));
        branch.node().shift_levels(depth, 1);
        return branch;
    };
    let (types, is_counted) = (column_types(operation), operation.op != SETOP_UNION);
    let sides =
        [child!(operation.larg), child!(operation.rarg)].into_iter().flatten().enumerate().map(|(side, tree)| {
            // Below the projection, the aggregation, the UNION ALL and this SELECT.
            let input = convert(owner, tree, depth + 4);
            let values = columns(input).into_iter().zip(&types).map(|(value, r#type)| coerce(value, *r#type));
            let markers =
                [0, 1].map(|marker| build::constant(BuiltinType::Bool.oid(), (marker == side).then_some(true)));
            select(input, values.chain(markers.into_iter().filter(|_| is_counted)).collect())
        });
    let all = union_all(&sides.collect::<Vec<_>>());
    let (mut outputs, mut having) = (columns(all), None);
    if let [left, right] = outputs.split_off(types.len())[..] {
        let function = if operation.op == SETOP_EXCEPT { pg_sys::F_INT8MI } else { pg_sys::F_INT8SMALLER };
        let copies = build::call(
            function.into(),
            BuiltinType::Int8.oid(),
            &[build::count(Some(left)), build::count(Some(right))],
        );
        match (operation.all, operation.op) {
            (true, _) => outputs.push(build::call(
                pg_sys::F_GENERATE_SERIES_INT8_INT8.into(),
                BuiltinType::Int8.oid(),
                &[bigint(1), copies],
            )),
            (false, SETOP_EXCEPT) => having = Some(Strategy::Less.apply(build::count(Some(right)), bigint(1))),
            (false, _) => having = Some(Strategy::Greater.apply(copies, bigint(0))),
        }
    }
    let grouped = select(all, outputs);
    for (clause, target) in items!(operation.groupClauses, SortGroupClause).zip(grouped.outputs()) {
        set!(target, ressortgroupref = target.resno as u32);
        set!(clause, tleSortGroupRef = target.ressortgroupref);
    }
    set!(grouped, groupClause = nodes!(operation.groupClauses), havingQual = having);
    set!(grouped, hasAggs = is_counted, hasTargetSRFs = is_counted && operation.all);
    select(grouped, columns(grouped)[..types.len()].to_vec())
}

/// Whether PostgreSQL would push predicates into the branches. Otherwise they could fail on rows that the operations remove.
fn accepts_predicates(query: Ref<Query>, tree: NodeRef) -> bool {
    let types = |query: Ref<Query>| query.outputs().map(|output| output.value().result_type());
    let is_plain = |branch: Ref<Query>| {
        let has_barrier = branch.has_limit() || branch.hasWindowFuncs || branch.hasDistinctOn || branch.hasTargetSRFs;
        types(branch).eq(types(query)) && !has_barrier && !branch.node().is_volatile()
    };
    parts(tree).into_iter().filter_map(NodeRef::cast::<SetOperationStmt>).all(|operation| operation.op != SETOP_EXCEPT)
        && query.entries().filter_map(|entry| child!(entry.subquery)?.cast()).all(is_plain)
}

fn coerce(value: NodeRef, (r#type, modifier, collation): (Oid, i32, Oid)) -> NodeRef {
    // SAFETY: the parser has checked that the cast exists. The planner applies it by the same two calls.
    unsafe {
        let cast = pg_sys::coerce_to_common_type(null_mut(), value.raw(), r#type, c"UNION/INTERSECT/EXCEPT".as_ptr());
        let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
        Ref::of(pg_sys::applyRelabelType(cast, r#type, modifier, collation, form, -1, false)).node()
    }
}

/// The outputs of a query, as seen from one that has it as its first entry.
fn columns(query: Ref<Query>) -> Vec<NodeRef> {
    query.outputs().map(|output| output.value().as_column(1, output.resno)).collect()
}

fn subquery_entry(query: Ref<Query>) -> NodeRef {
    let names = query.outputs().map(|output| construct::name(&format!("column{}", output.resno)));
    construct::subquery_entry(query, construct::alias(c"setop", names)).node()
}

fn select(input: Ref<Query>, outputs: Vec<NodeRef>) -> Ref<Query> {
    let targets =
        outputs.into_iter().zip(1..).map(|(value, number)| value.as_target(number, &format!("column{number}")).node());
    let query = construct::select(from([table_ref(1)], []));
    set!(query, rtable = [subquery_entry(input)], targetList = NodeList::of(targets));
    query
}

/// Of two queries with the same column types.
fn union_all(sides: &[Ref<Query>]) -> Ref<Query> {
    let outputs = columns(sides[0]);
    let operation = make!(
        SetOperationStmt,
        op = SETOP_UNION,
        all = true,
        larg = table_ref(1),
        rarg = table_ref(2),
        colTypes = NodeList::of_oids(outputs.iter().map(|output| output.result_type())),
        colTypmods = NodeList::of_ints(outputs.iter().map(|output| output.typmod())),
        colCollations = NodeList::of_oids(outputs.iter().map(|output| output.collation()))
    );
    let (query, entries) = (select(sides[0], outputs), NodeList::of(sides.iter().copied().map(subquery_entry)));
    set!(query, setOperations = operation.node(), rtable = entries, jointree = from([], []));
    query
}
