//! Inspects and edits the range tables, join trees and target lists of unplanned queries.

use crate::pg::OidExt;
use crate::pg::catalog::BuiltinType;
use crate::pg::memory::stack;
use crate::pg::node::construct::{self, all_of};
use crate::pg::node::{
    EntryKind, JoinKind, NodeList, NodeRef, Ref, SubLinkKind, View, c_string, child, children, items, make, set,
};
use crate::pg::pg_sys::{self, FromExpr, Oid, Query, TargetEntry, Var};
use std::ffi::CStr;

/// The alias of most added subqueries.
pub const DECORRELATED: &CStr = c"decorrelated";

/// The columns that refer to the query `up` levels above an expression's own. Entering a query adds a level.
pub fn columns_of_level(node: NodeRef, up: i32) -> Vec<Ref<Var>> {
    let mut found = Vec::from_iter(node.as_var().filter(|column| column.varlevelsup as i32 == up));
    node.for_each_child(|child| found.extend(columns_of_level(child, up + i32::from(node.as_query().is_some()))));
    found
}

/// The references of a subquery to the query around it.
pub fn outer_columns(query: Ref<Query>) -> Vec<Ref<Var>> {
    columns_of_level(query.node(), 0)
}

/// The references of a query, and of the subqueries in it, to its own range table.
pub fn own_columns(query: Ref<Query>) -> Vec<Ref<Var>> {
    columns_of_level(query.node(), -1)
}

/// Adapts a part of a query for use so many levels below it. The query keeps its CTEs.
pub fn move_down(part: Ref<Query>, levels: u32) {
    fn shift_own_ctes(node: NodeRef, mut depth: u32, levels: u32) {
        if let Some(query) = node.as_query() {
            for entry in query.entries().filter(|entry| entry.is_cte() && entry.ctelevelsup == depth) {
                set!(entry, ctelevelsup = depth + levels);
            }
            depth += 1;
        }
        node.for_each_child(|child| shift_own_ctes(child, depth, levels));
    }
    part.node().shift_levels(levels as i32, 1);
    shift_own_ctes(part.node(), 0, levels);
}

/// If the query has junk outputs, the new one must become junk too.
pub fn add_output(query: Ref<Query>, value: NodeRef) -> Ref<TargetEntry> {
    let outputs = children!(query.targetList);
    let output = value.as_target(outputs.len() as i16 + 1, &format!("column{}", outputs.len() + 1));
    set!(query, targetList = NodeList::of(outputs.into_iter().chain([output.node()])));
    output
}

/// Adds an output to sort or group by; `None` if its type has no default order.
pub fn add_key(query: Ref<Query>, value: NodeRef) -> Option<NodeRef> {
    let reference = items!(query.targetList, TargetEntry).map(|output| output.ressortgroupref).max().unwrap_or(0) + 1;
    let output = add_output(query, value.copy());
    set!(output, ressortgroupref = reference);
    Some(construct::group_clause(value, reference, false)).filter(|clause| clause.sortop.is_valid()).map(Ref::node)
}

/// Adds the output `row_number()` to a query without windows.
pub fn add_row_number(query: Ref<Query>, partition: NodeList, order: NodeList) {
    let frame = pg_sys::FRAMEOPTION_NONDEFAULT
        | pg_sys::FRAMEOPTION_ROWS
        | pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING
        | pg_sys::FRAMEOPTION_END_CURRENT_ROW;
    let window =
        make!(WindowClause, partitionClause = partition, orderClause = order, frameOptions = frame as i32, winref = 1);
    let function = Oid::from(pg_sys::F_ROW_NUMBER);
    let call = make!(WindowFunc, winfnoid = function, wintype = BuiltinType::Int8.oid(), winref = 1, location = -1);
    set!(query, windowClause = [window], hasWindowFuncs = true);
    add_output(query, call.node());
}

/// Turns junk outputs into columns, and names them.
pub fn expose_outputs(query: Ref<Query>) {
    for output in items!(query.targetList, TargetEntry).filter(|output| output.resjunk || output.resname.is_null()) {
        set!(output, resjunk = false, resname = c"sort_key");
    }
}

/// Before PostgreSQL 18, grouping sets above a query would take two of its outputs for one key if they were the same column.
pub fn separate_equal_outputs(query: Ref<Query>) {
    let mut distinct = Vec::new();
    for output in query.outputs().filter(|output| output.value().as_var().is_some()) {
        let (value, known) = (output.value(), distinct.len());
        if value.intern(&mut distinct) < known {
            set!(output, expr = construct::relabel(value, value.result_type(), value.typmod(), value.collation()));
        }
    }
}

/// For the column list of an alias.
pub fn column_name(output: Ref<TargetEntry>) -> NodeRef {
    construct::string(c_string!(output.resname).unwrap_or_default())
}

/// Adds a subquery to the range table, and returns its index.
pub fn add_source(query: Ref<Query>, subquery: Ref<Query>, name: &CStr) -> i32 {
    expose_outputs(subquery);
    let entry = construct::subquery_entry(subquery, construct::alias(name, subquery.outputs().map(column_name)));
    set!(entry, alias = construct::alias(name, []));
    query.add_entry(entry)
}

/// A subquery expression without a comparison.
pub fn link(kind: SubLinkKind, query: Ref<Query>) -> NodeRef {
    make!(SubLink, subLinkType = kind, subselect = query.node(), location = -1).node()
}

/// References to the outputs of a subquery with this range table index.
pub fn columns(subquery: Ref<Query>, index: i32) -> Vec<NodeRef> {
    subquery.outputs().map(|output| output.value().as_column(index, output.resno)).collect()
}

/// `(left, ...) LEFT JOIN right ON conditions`, and the columns of `right` above it.
pub fn left_join(
    query: Ref<Query>,
    left: Vec<NodeRef>,
    (right, index): (Ref<Query>, i32),
    conditions: Vec<NodeRef>,
) -> (NodeRef, Vec<NodeRef>) {
    // No column refers to the join's range table entry, so it needs no aliases.
    let names = construct::alias(c"unnamed_join", []);
    let entry =
        make!(RangeTblEntry, rtekind = EntryKind::Join, jointype = JoinKind::Left, eref = names, inFromCl = true);
    let join = make!(
        JoinExpr,
        jointype = JoinKind::Left,
        larg = if let [only] = left[..] { only } else { construct::from(left, []).node() },
        rarg = construct::table_ref(index),
        quals = all_of(conditions),
        rtindex = query.add_entry(entry)
    );
    let columns = columns(right, index);
    columns.iter().for_each(|column| column.mark_nullable_by(join.rtindex));
    (join.node(), columns)
}

/// The items directly within an item of FROM.
fn parts(item: NodeRef) -> Vec<NodeRef> {
    stack::check_depth();
    match item.view() {
        View::FromExpr(list) => children!(list.fromlist),
        View::JoinExpr(join) => child!(join.larg).into_iter().chain(child!(join.rarg)).collect(),
        _ => Vec::new(),
    }
}

/// Those of them that it cannot null.
fn preserved_parts(item: NodeRef) -> Vec<NodeRef> {
    match item.as_join() {
        Some(join) if join.kind() == JoinKind::Left => Vec::from_iter(child!(join.larg)),
        Some(join) if join.kind() != JoinKind::Inner => Vec::new(),
        _ => parts(item),
    }
}

/// Whether an item of FROM contains a range table entry.
pub fn provides(item: NodeRef, index: i32) -> bool {
    let own = item.as_table_ref().map(|table| table.rtindex).or_else(|| Some(item.as_join()?.rtindex));
    own == Some(index) || parts(item).into_iter().any(|part| provides(part, index))
}

/// Whether an item of FROM contains a table whose columns no outer join can null.
pub fn is_preserved(item: NodeRef, index: i32) -> bool {
    item.as_table_ref().is_some_and(|table| table.rtindex == index)
        || preserved_parts(item).into_iter().any(|part| is_preserved(part, index))
}

/// The conjuncts of an item's own WHERE or ON.
pub fn conditions(item: NodeRef) -> Vec<NodeRef> {
    let clause = match item.view() {
        View::FromExpr(list) => child!(list.quals),
        View::JoinExpr(join) => child!(join.quals),
        _ => None,
    };
    clause.map_or_else(Vec::new, NodeRef::conjuncts)
}

/// The conjuncts of all WHERE and ON clauses within an item.
pub fn all_conditions(item: NodeRef) -> Vec<NodeRef> {
    conditions(item).into_iter().chain(parts(item).into_iter().flat_map(all_conditions)).collect()
}

pub fn add_conditions(tree: Ref<FromExpr>, added: impl IntoIterator<Item = NodeRef>) {
    set!(tree, quals = all_of(conditions(tree.node()).into_iter().chain(added)));
}

pub fn is_true(condition: NodeRef) -> NodeRef {
    make!(BooleanTest, arg = condition, booltesttype = pg_sys::BoolTestType::IS_TRUE, location = -1).node()
}

/// A conjunction that ends at the first condition that is not true, as WHERE does. A plain AND continues after NULL.
pub fn in_order(conditions: Vec<NodeRef>) -> Option<NodeRef> {
    all_of(conditions.into_iter().map(is_true)).map(is_true)
}

/// Moves conditions of inner joins to WHERE, where they have the same effect.
pub fn hoist_conditions(tree: Ref<FromExpr>, is_wanted: &dyn Fn(NodeRef) -> bool) {
    let mut pending = parts(tree.node());
    while let Some(item) = pending.pop() {
        pending.extend(preserved_parts(item));
        if let Some(join) = item.as_join().filter(|join| join.kind() == JoinKind::Inner) {
            let (moved, kept): (Vec<_>, Vec<_>) = conditions(item).into_iter().partition(|it| is_wanted(*it));
            set!(join, quals = all_of(kept));
            add_conditions(tree, moved);
        }
    }
}

/// OFFSET and LIMIT, if they are constants.
pub fn limits(query: Ref<Query>) -> Option<(i64, i64)> {
    let number = |node: NodeRef| {
        node.without_implicit_casts().constant_value::<i32>().map(i64::from).filter(|number| *number >= 0)
    };
    let limits = (child!(query.limitOffset).map_or(Some(0), number)?, number(child!(query.limitCount)?)?);
    (!query.has_ties()).then_some(limits)
}

/// Whether a query aggregates all of its input into one row. HAVING may remove that row.
pub fn is_total(query: Ref<Query>) -> bool {
    query.hasAggs
        && query.groupClause.is_null()
        && query.groupingSets.is_null()
        && query.sortClause.is_null()
        && query.distinctClause.is_null()
        && !(query.has_limit() || query.hasWindowFuncs || query.hasTargetSRFs)
}
