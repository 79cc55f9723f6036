//! Inspecting, building and editing the query trees of writes.

use crate::pg::executor::values::attributes;
use crate::pg::node::plan_tree;
use crate::pg::node::{NodeRef, Ref, Tagged, bool_expr, child, children, field, items, list_of};
use crate::pg::pg_sys::{
    self, Alias, CmdType, Datum, FromExpr, List, NodeTag, Oid, Query, RTEKind, RangeTblEntry, TargetEntry, Var,
};
use crate::pg::{LockMode, Rel, compat};
use std::collections::BTreeMap;
use std::ffi::CString;
use std::ptr::null_mut;

/// What [`set!`] can store in a field of type `F`: handles and scalars, but no raw pointers.
pub trait FieldValue<F> {
    fn into_field(self) -> F;
}

macro_rules! field_values {
    ($($value:ty => $field:ty: $convert:expr;)*) => {$(
        impl FieldValue<$field> for $value {
            fn into_field(self) -> $field {
                let convert: fn($value) -> $field = $convert;
                convert(self)
            }
        }
    )*};
}

field_values! {
    bool => bool: |value| value;
    i16 => i16: |value| value;
    i32 => i32: |value| value;
    u32 => u32: |value| value;
    f64 => f64: |value| value;
    NodeRef => *mut pg_sys::Expr: NodeRef::raw;
    Option<NodeRef> => *mut pg_sys::Node: |node| node.map_or(null_mut(), NodeRef::raw);
    Vec<NodeRef> => *mut List: list_of;
    Nil => *mut List: |_| null_mut();
    Nil => *mut pg_sys::OnConflictExpr: |_| null_mut();
}

/// The empty list, or no clause.
pub struct Nil;

impl<T> FieldValue<*mut T> for Ref<T> {
    fn into_field(self) -> *mut T {
        self.raw()
    }
}

impl<T: Tagged> FieldValue<*mut List> for Vec<Ref<T>> {
    fn into_field(self) -> *mut List {
        list_of(self.into_iter().map(Ref::node))
    }
}

/// `set!(query, targetList = entries, ...)` edits a node in place. Nodes of a cached plan have to be copied first.
macro_rules! set {
    ($node:expr, $($field:ident = $value:expr),+ $(,)?) => {{
        let node = $crate::pg::node::Ref::raw($node);
        $(
            let value = $crate::cluster::write::tree::FieldValue::into_field($value);
            #[allow(unused_unsafe)]
            // SAFETY: the node and any pointer that is stored come from handles, and no borrow of a node outlives a field access.
            unsafe { (*node).$field = value };
        )+
    }};
}
pub(super) use set;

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
        if let Some(reference) = node.cast::<pg_sys::RangeTblRef>() {
            indexes.push(reference.rtindex);
        } else if let Some(from) = node.cast::<FromExpr>() {
            pending.extend(children!(from.fromlist));
            conditions.extend(child!(from.quals));
        } else if let Some(join) =
            node.cast::<pg_sys::JoinExpr>().filter(|join| join.jointype == pg_sys::JoinType::JOIN_INNER)
        {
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
            && !has(*condition, NodeTag::T_SubLink)
            && !condition.is_volatile()
    };

    inner_joins(query).1.into_iter().filter(is_own).map(for_first_entry).collect()
}

fn for_first_entry(condition: NodeRef) -> NodeRef {
    map_columns(condition, &mut |column| renumbered(column, 1, column.varattno).node())
}

pub fn has(node: NodeRef, tag: NodeTag) -> bool {
    node.contains(&mut |part| part.tag() == tag)
}

/// The references to columns of a query's own level, or of the level that an expression belongs to.
pub fn columns(node: NodeRef) -> Vec<Ref<Var>> {
    fn collect(node: NodeRef, depth: u32, found: &mut Vec<Ref<Var>>) {
        found.extend(node.cast::<Var>().filter(|column| column.varlevelsup == depth));
        node.for_each_child(|child| collect(child, depth + u32::from(child.tag() == NodeTag::T_Query), found));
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
    let is_input =
        node.cast::<Var>().is_some_and(|column| column.varlevelsup == depth) || compat::is_returning_input(node);
    if !is_input {
        return node
            .map_children(&mut |child| map_inputs(child, depth + u32::from(child.tag() == NodeTag::T_Query), change));
    }
    let shifted = |node: NodeRef, levels: i32| {
        let copy = node.copy();
        // SAFETY: edits a new copy.
        unsafe { pg_sys::IncrementVarSublevelsUp(copy.raw(), levels, 0) };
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

/// A copy that shares its children with the original.
pub fn shallow_copy<T: Tagged + Copy>(node: Ref<T>) -> Ref<T> {
    // SAFETY: the fields are those of a well-formed node.
    unsafe { Ref::alloc(*node) }
}

pub fn with_value(entry: Ref<TargetEntry>, value: NodeRef) -> Ref<TargetEntry> {
    let copy = shallow_copy(entry);
    set!(copy, expr = value);
    copy
}

/// `None` for no condition.
pub fn all_of(conditions: Vec<NodeRef>) -> Option<NodeRef> {
    if conditions.len() > 1 {
        Some(bool_expr(pg_sys::BoolExprType::AND_EXPR, conditions))
    } else {
        conditions.first().copied()
    }
}

pub fn boolean(value: bool) -> NodeRef {
    // SAFETY: returns a new node.
    unsafe { Ref::of(pg_sys::makeBoolConst(value, false)) }.node()
}

pub fn integer(value: i32) -> NodeRef {
    // SAFETY: an integer is passed by value.
    unsafe { Ref::of(pg_sys::makeConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid, 4, value.into(), false, true)) }.node()
}

/// The value of a constant that is not null.
pub fn datum(node: NodeRef) -> Option<Datum> {
    node.cast::<pg_sys::Const>().filter(|value| !value.constisnull).map(|value| value.constvalue)
}

/// Stands for a column that is dropped or not needed.
pub fn unused() -> NodeRef {
    integer(0).as_null()
}

/// `left = right`, by the default equality of the left type.
pub fn equality(left: NodeRef, right: NodeRef) -> NodeRef {
    // SAFETY: type cache entries live as long as the process.
    let operator = unsafe { (*pg_sys::lookup_type_cache(left.result_type(), pg_sys::TYPECACHE_EQ_OPR as i32)).eq_opr };
    crate::pg::node::comparison(operator, left.collation(), [left, right])
}

pub fn system_column(index: i32, number: i32, kind: Oid) -> NodeRef {
    // SAFETY: takes numbers only, and returns a new node.
    unsafe { Ref::of(pg_sys::makeVar(index, number as i16, kind, -1, pg_sys::InvalidOid, 0)) }.node()
}

pub fn table_columns(table: Rel) -> Vec<pg_sys::FormData_pg_attribute> {
    // SAFETY: the table is open, and the attributes are copied.
    unsafe { attributes(table.desc()) }.to_vec()
}

pub fn column(index: i32, column: &pg_sys::FormData_pg_attribute) -> Ref<Var> {
    // SAFETY: takes numbers only, and returns a new node.
    unsafe { Ref::of(pg_sys::makeVar(index, column.attnum, column.atttypid, column.atttypmod, column.attcollation, 0)) }
}

/// `DEFAULT` for a column of this expression's type.
pub fn default_for(value: NodeRef) -> NodeRef {
    let xpr = pg_sys::Expr { type_: NodeTag::T_SetToDefault };
    let default = pg_sys::SetToDefault {
        xpr,
        typeId: value.result_type(),
        typeMod: value.typmod(),
        collation: value.collation(),
        location: -1,
    };
    // SAFETY: the tag is set, and the node has no children.
    unsafe { Ref::of(Ref::alloc(default).raw().cast::<pg_sys::Node>()) }.node()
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
    // SAFETY: the tags are set, and the conditions come from handles.
    unsafe {
        let reference = |rtindex| NodeRef::alloc(pg_sys::RangeTblRef { type_: NodeTag::T_RangeTblRef, rtindex });
        Ref::of(pg_sys::makeFromExpr(list_of(indexes.into_iter().map(reference)), all_of(conditions).into_field()))
    }
}

pub fn select(
    outputs: Vec<Ref<TargetEntry>>,
    source: Option<Ref<RangeTblEntry>>,
    conditions: Vec<NodeRef>,
) -> Ref<Query> {
    // SAFETY: the tag is set, and all pointers are null.
    let query = unsafe {
        Ref::alloc(Query {
            type_: NodeTag::T_Query,
            commandType: CmdType::CMD_SELECT,
            canSetTag: true,
            ..Default::default()
        })
    };
    set!(query, targetList = outputs, rtable = Vec::from_iter(source), jointree = from(source.map(|_| 1), conditions));
    set!(query, hasSubLinks = has(query.node(), NodeTag::T_SubLink));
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
    let names = (1..=columns).map(|number| plan_tree::string(&format!("orochi_column_{number}")));
    // SAFETY: makeAlias copies the name, and the list holds string nodes.
    unsafe { Ref::of(pg_sys::makeAlias(CString::new(name).unwrap_or_default().as_ptr(), compat::list(names))) }
}

/// An entry whose fields for its kind are still to be set.
pub fn new_entry(rtekind: RTEKind::Type, names: Ref<Alias>) -> Ref<RangeTblEntry> {
    let (type_, is_read) = (NodeTag::T_RangeTblEntry, rtekind != RTEKind::RTE_RESULT);
    // SAFETY: the tag is set, and the only child comes from a handle.
    unsafe {
        Ref::alloc(RangeTblEntry {
            type_,
            rtekind,
            alias: names.raw(),
            eref: names.raw(),
            inFromCl: is_read,
            ..Default::default()
        })
    }
}

/// Keeps the index of an entry that is no longer read.
pub fn blank_entry() -> Ref<RangeTblEntry> {
    new_entry(RTEKind::RTE_RESULT, alias("orochi_unused", 0))
}

pub fn replace_entry(query: Ref<Query>, index: i32, new: Ref<RangeTblEntry>) {
    set!(query, rtable = Vec::from_iter(entries(query).map(|(other, entry)| if other == index { new } else { entry })));
}

/// A subquery entry that returns rows of constants. `columns` gives the types, because there may be no row.
pub fn values_entry(name: &str, columns: &[NodeRef], mut rows: Vec<Vec<NodeRef>>) -> Ref<RangeTblEntry> {
    let conditions = Vec::from_iter(rows.is_empty().then(|| boolean(false)));
    if rows.is_empty() {
        rows.push(columns.iter().map(|column| base_null(*column)).collect());
    }
    let outputs = target_list(rows[0].iter().zip(1..).map(|(value, number)| value.as_column(1, number)));
    let values = new_entry(RTEKind::RTE_VALUES, alias("orochi_values", columns.len()));
    // SAFETY: a new list of nodes from handles.
    let rows = rows.into_iter().filter_map(|row| unsafe { NodeRef::new(list_of(row)) });
    set!(values, values_lists = Vec::from_iter(rows));
    let entry = new_entry(RTEKind::RTE_SUBQUERY, alias(name, columns.len()));
    set!(entry, subquery = select(outputs, Some(values), conditions));
    entry
}

/// The null value of an expression's base type. A literal of a domain would be checked against its constraints again.
pub fn base_null(value: NodeRef) -> NodeRef {
    let mut typmod = value.typmod();
    // SAFETY: a system cache lookup, and a new node.
    unsafe {
        let kind = pg_sys::getBaseTypeAndTypmod(value.result_type(), &mut typmod);
        Ref::of(pg_sys::makeNullConst(kind, typmod, value.collation())).node()
    }
}

/// An INSERT without rows.
pub fn insert_into(table: Rel) -> Ref<Query> {
    let query = select(Vec::new(), None, Vec::new());
    // SAFETY: the table is open and locked; the parse state has just this entry.
    let entry = unsafe {
        let (state, lock) = (pg_sys::make_parsestate(null_mut()), LockMode::RowExclusive.raw());
        Ref::of((*pg_sys::addRangeTableEntryForRelation(state, table.raw(), lock, null_mut(), false, false)).p_rte)
    };
    set!(query, commandType = CmdType::CMD_INSERT, rtable = vec![entry], resultRelation = 1);
    query
}

/// The same value under a type with the same representation.
pub fn relabeled(value: NodeRef, kind: Oid) -> NodeRef {
    let form = pg_sys::CoercionForm::COERCE_IMPLICIT_CAST;
    // SAFETY: returns a new node above a well-formed expression.
    unsafe { Ref::of(pg_sys::makeRelabelType(value.raw(), kind, -1, pg_sys::InvalidOid, form)) }.node()
}
