//! Inspecting, building and editing the query trees of writes.

use crate::pg::catalog::types;
use crate::pg::node::{
    Command, EntryKind, JoinKind, NodeList, NodeRef, Ref, child, children, construct, dml, field, items, make, set,
};
use crate::pg::pg_sys::{self, Alias, FromExpr, Oid, Query, RangeTblEntry, TargetEntry, Var};
use crate::pg::{Rel, compat};
use std::collections::BTreeMap;
use std::ffi::CString;

/// The entry of the table that a statement modifies.
pub fn target(statement: Ref<Query>) -> Ref<RangeTblEntry> {
    statement.entry(statement.resultRelation).unwrap_or_else(|| unreachable!("statement without a result relation"))
}

/// The range table with its indexes.
pub fn entries(query: Ref<Query>) -> impl Iterator<Item = (i32, Ref<RangeTblEntry>)> {
    (1..).zip(items!(query.rtable, RangeTblEntry))
}

/// The entries of all query levels.
pub fn all_entries(query: Ref<Query>) -> impl Iterator<Item = Ref<RangeTblEntry>> {
    query.levels().into_iter().flat_map(|level| items!(level.rtable, RangeTblEntry))
}

pub fn join_tree(query: Ref<Query>) -> Ref<FromExpr> {
    field!(query.jointree).unwrap_or_else(|| unreachable!("query without a join tree"))
}

/// The conjuncts of WHERE.
pub fn quals(query: Ref<Query>) -> Vec<NodeRef> {
    let from = join_tree(query);
    child!(from.quals).map_or_else(Vec::new, NodeRef::conjuncts)
}

/// The entries that are joined by inner joins only, and the conditions that hold for every row of the query.
pub fn inner_joins(query: Ref<Query>) -> (Vec<i32>, Vec<NodeRef>) {
    let (mut indexes, mut conditions, mut pending) = (Vec::new(), Vec::new(), vec![join_tree(query).node()]);
    while let Some(node) = pending.pop() {
        if let Some(reference) = node.as_table_ref() {
            indexes.push(reference.rtindex);
        } else if let Some(from) = node.cast::<FromExpr>() {
            pending.extend(children!(from.fromlist));
            conditions.extend(child!(from.quals));
        } else if let Some(join) = node.as_join().filter(|join| join.kind() == JoinKind::Inner) {
            pending.extend([child!(join.larg), child!(join.rarg)].into_iter().flatten());
            conditions.extend(child!(join.quals));
        }
    }
    (indexes, conditions.into_iter().flat_map(NodeRef::conjuncts).collect())
}

/// The conditions that restrict one entry on its own, renumbered for a query that has no other.
pub fn restrictions(query: Ref<Query>, index: i32) -> Vec<NodeRef> {
    let is_own = |condition: &NodeRef| {
        let used = columns(*condition);
        !used.is_empty()
            && used.iter().all(|column| column.varno == index)
            && !condition.has_sublinks()
            && !condition.is_volatile()
    };

    inner_joins(query).1.into_iter().filter(is_own).map(for_first_entry).collect()
}

fn for_first_entry(condition: NodeRef) -> NodeRef {
    map_columns(condition, &mut |column| renumbered(column, 1, column.varattno).node())
}

/// The references to columns of a query's own level, or of the level that an expression belongs to.
pub fn columns(node: NodeRef) -> Vec<Ref<Var>> {
    fn collect(node: NodeRef, depth: u32, found: &mut Vec<Ref<Var>>) {
        found.extend(node.as_var().filter(|column| column.varlevelsup == depth));
        node.for_each_child(|child| collect(child, depth + u32::from(child.as_query().is_some()), found));
    }
    let mut found = Vec::new();
    collect(node, 0, &mut found);
    found
}

/// The columns of one entry that a query uses, by number. 0 is the whole row.
pub fn used_columns(query: Ref<Query>, index: i32) -> BTreeMap<i16, Ref<Var>> {
    columns(query.node())
        .into_iter()
        .filter(|column| column.varno == index)
        .map(|column| (column.varattno, column))
        .collect()
}

/// A copy in which `change` has replaced the [`columns`].
pub fn map_columns(node: NodeRef, change: &mut dyn FnMut(Ref<Var>) -> NodeRef) -> NodeRef {
    map_inputs(node, 0, &mut |input| input.cast().map_or(input, &mut *change))
}

/// The same for all inputs of an expression: columns, and values that only RETURNING has. `change` works on the outer query level.
fn map_inputs(node: NodeRef, depth: u32, change: &mut dyn FnMut(NodeRef) -> NodeRef) -> NodeRef {
    let is_input = node.as_var().is_some_and(|column| column.varlevelsup == depth) || compat::is_returning_input(node);
    if !is_input {
        return node
            .map_children(&mut |child| map_inputs(child, depth + u32::from(child.as_query().is_some()), change));
    }
    let shifted = |node: NodeRef, levels: i32| {
        let copy = node.copy();
        copy.shift_levels(levels, 0);
        copy
    };
    shifted(change(shifted(node, -depth.cast_signed())), depth.cast_signed())
}

/// Rewrites an expression to read its inputs from the first entry of another query, whose columns are collected in `inputs`.
pub fn over_inputs(node: NodeRef, inputs: &mut Vec<NodeRef>) -> NodeRef {
    map_inputs(node, 0, &mut |input| input.as_column(1, input.intern(inputs) as i16 + 1))
}

/// A copy of a column reference that points elsewhere.
pub fn renumbered(column: Ref<Var>, index: i32, number: i16) -> Ref<Var> {
    let copy = column.copy();
    set!(copy, varno = index, varnosyn = index.cast_unsigned(), varattno = number, varattnosyn = number);
    copy
}

/// The result of mapping a query, which is one.
pub fn as_query(node: NodeRef) -> Ref<Query> {
    node.cast().unwrap_or_else(|| unreachable!("expected a query, got {:?}", node.tag()))
}

/// A new entry with the number and name of `entry`, but without its origin and sort reference.
pub fn retargeted(entry: Ref<TargetEntry>, value: NodeRef) -> Ref<TargetEntry> {
    make!(TargetEntry, expr = value, resno = entry.resno, resname = field!(entry.resname), resjunk = entry.resjunk)
}

pub fn with_value(entry: Ref<TargetEntry>, value: NodeRef) -> Ref<TargetEntry> {
    let copy = entry.shallow_copy();
    set!(copy, expr = value);
    copy
}

/// Stands for a column that is dropped or not needed.
pub fn unused() -> NodeRef {
    construct::integer(0).as_null()
}

/// `left = right`, by the default equality of the left type.
pub fn equality(left: NodeRef, right: NodeRef) -> NodeRef {
    let operator = types::equality_operator(left.result_type());
    crate::pg::node::comparison(operator, left.collation(), [left, right])
}

pub fn table_columns(table: Rel) -> Vec<pg_sys::FormData_pg_attribute> {
    table.descriptor().attributes().to_vec()
}

/// `DEFAULT` for a column of this expression's type.
pub fn default_for(value: NodeRef) -> NodeRef {
    make!(
        SetToDefault,
        typeId = value.result_type(),
        typeMod = value.typmod(),
        collation = value.collation(),
        location = -1
    )
    .node()
}

pub fn target_list(values: impl IntoIterator<Item = NodeRef>) -> Vec<Ref<TargetEntry>> {
    values
        .into_iter()
        .zip(1..)
        .map(|(value, number)| value.as_target(number, &format!("orochi_value_{number}")))
        .collect()
}

/// `FROM` the entries with these indexes, `WHERE` all conditions hold.
pub fn from(indexes: impl IntoIterator<Item = i32>, conditions: Vec<NodeRef>) -> Ref<FromExpr> {
    construct::from(indexes.into_iter().map(construct::table_ref), conditions)
}

pub fn select(
    outputs: Vec<Ref<TargetEntry>>,
    source: Option<Ref<RangeTblEntry>>,
    conditions: Vec<NodeRef>,
) -> Ref<Query> {
    let query = construct::select(from(source.map(|_| 1), conditions));
    set!(query, targetList = outputs, rtable = Vec::from_iter(source));
    set!(query, hasSubLinks = query.node().has_sublinks());
    query
}

/// A SELECT from one entry of another query, with the same privilege checks.
pub fn select_from(
    query: Ref<Query>,
    entry: Ref<RangeTblEntry>,
    outputs: Vec<NodeRef>,
    conditions: Vec<NodeRef>,
) -> Ref<Query> {
    let source = entry.copy();
    set!(
        source,
        inFromCl = true,
        securityQuals = Vec::from_iter(children!(entry.securityQuals).into_iter().map(for_first_entry))
    );
    let result = select(target_list(outputs), Some(source), conditions);
    // SAFETY: `source` is the only entry of the new query, and a copy of one of `query`.
    unsafe { compat::copy_permissions(query.raw(), source.raw(), result.raw()) };
    result
}

/// An alias that names this many columns.
pub fn alias(name: &str, columns: usize) -> Ref<Alias> {
    let names = (1..=columns).map(|number| string(&format!("orochi_column_{number}")));
    construct::alias(&CString::new(name).unwrap_or_default(), names)
}

/// A String node.
pub fn string(text: &str) -> NodeRef {
    construct::string(&CString::new(text).unwrap_or_default())
}

/// An entry whose fields for its kind are still to be set.
pub fn new_entry(kind: EntryKind, names: Ref<Alias>) -> Ref<RangeTblEntry> {
    make!(RangeTblEntry, rtekind = kind, alias = names, eref = names, inFromCl = kind != EntryKind::Result)
}

/// Keeps the index of an entry that is no longer read.
pub fn blank_entry() -> Ref<RangeTblEntry> {
    new_entry(EntryKind::Result, alias("orochi_unused", 0))
}

pub fn replace_entry(query: Ref<Query>, index: i32, new: Ref<RangeTblEntry>) {
    set!(query, rtable = Vec::from_iter(entries(query).map(|(other, entry)| if other == index { new } else { entry })));
}

/// A subquery entry that returns rows of constants. `columns` gives the types, because there may be no row.
pub fn values_entry(name: &str, columns: &[NodeRef], mut rows: Vec<Vec<NodeRef>>) -> Ref<RangeTblEntry> {
    let conditions = Vec::from_iter(rows.is_empty().then(|| construct::boolean(false)));
    if rows.is_empty() {
        rows.push(columns.iter().map(|column| base_null(*column)).collect());
    }
    let outputs = target_list(rows[0].iter().zip(1..).map(|(value, number)| value.as_column(1, number)));
    let values = new_entry(EntryKind::Values, alias("orochi_values", columns.len()));
    let rows = rows.into_iter().filter_map(|row| NodeList::of(row).node());
    set!(values, values_lists = Vec::from_iter(rows));
    let entry = new_entry(EntryKind::Subquery, alias(name, columns.len()));
    set!(entry, subquery = select(outputs, Some(values), conditions));
    entry
}

/// The null value of an expression's base type. A literal of a domain would be checked against its constraints again.
pub fn base_null(value: NodeRef) -> NodeRef {
    let (kind, typmod) = types::base_with_typmod(value.result_type(), value.typmod());
    construct::typed_null(kind, typmod, value.collation())
}

/// An INSERT without rows.
pub fn insert_into(table: Rel) -> Ref<Query> {
    let query = select(Vec::new(), None, Vec::new());
    let entry = dml::target_entry(table);
    set!(query, commandType = Command::Insert, rtable = vec![entry], resultRelation = 1);
    query
}

/// The same value under a type with the same representation.
pub fn relabeled(value: NodeRef, kind: Oid) -> NodeRef {
    construct::relabel(value, kind, -1, Oid::INVALID)
}
