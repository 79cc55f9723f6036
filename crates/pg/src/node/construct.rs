//! Constructors for columns, conditions and the parts of queries. All allocate in the current memory context.

use super::{Command, EntryKind, NodeList, NodeRef, Ref, bool_expr, make, null_test};
use crate::pg_sys::{
    self, Alias, BoolExprType, CoercionForm, Datum, FromExpr, NullTestType, Oid, Query, RangeTblEntry, TargetEntry, Var,
};
use std::ffi::{CStr, CString};

pub fn var(index: i32, number: i16, r#type: Oid, typmod: i32, collation: Oid) -> Ref<Var> {
    // SAFETY: takes numbers only, and returns a new node.
    unsafe { Ref::of(pg_sys::makeVar(index, number, r#type, typmod, collation, 0)) }
}

/// A reference to a column of the table with this range table index.
pub fn column(index: i32, column: &pg_sys::FormData_pg_attribute) -> Ref<Var> {
    var(index, column.attnum, column.atttypid, column.atttypmod, column.attcollation)
}

pub fn typed_null(r#type: Oid, typmod: i32, collation: Oid) -> NodeRef {
    // SAFETY: takes numbers only, and returns a new node.
    unsafe { Ref::of(pg_sys::makeNullConst(r#type, typmod, collation)) }.node()
}

/// A constant; `None` is the null value. A toasted value is detoasted, and any other is not copied.
///
/// # Safety
/// `value` must have this type, and outlive the node.
pub unsafe fn datum_constant(r#type: Oid, typmod: i32, collation: Oid, value: Option<Datum>) -> NodeRef {
    let (mut length, mut by_value, datum) = (0, false, value.unwrap_or(Datum::null()));
    // SAFETY: the length and the passing convention are those of the value's type.
    unsafe {
        pg_sys::get_typlenbyval(r#type, &mut length, &mut by_value);
        Ref::of(pg_sys::makeConst(r#type, typmod, collation, length.into(), datum, value.is_none(), by_value)).node()
    }
}

pub fn boolean(value: bool) -> NodeRef {
    // SAFETY: takes no pointers, and returns a new node.
    unsafe { Ref::of(pg_sys::makeBoolConst(value, false)) }.node()
}

pub fn integer(value: i32) -> NodeRef {
    // SAFETY: an integer is passed by value.
    unsafe { Ref::of(pg_sys::makeConst(pg_sys::INT4OID, -1, Oid::INVALID, 4, value.into(), false, true)) }.node()
}

/// A String node, as in lists of names.
pub fn string(text: &CStr) -> NodeRef {
    make!(String, sval = text).node()
}

/// A [`string`] for a generated name.
pub fn name(text: &str) -> NodeRef {
    string(&CString::new(text).unwrap_or_default())
}

/// The same value under a type with the same representation.
pub fn relabel(value: NodeRef, r#type: Oid, typmod: i32, collation: Oid) -> NodeRef {
    let form = CoercionForm::COERCE_IMPLICIT_CAST;
    // SAFETY: returns a new node above a handle's expression.
    unsafe { Ref::of(pg_sys::makeRelabelType(value.raw(), r#type, typmod, collation, form)) }.node()
}

/// The conjunction of conditions; `None` if there are none.
pub fn all_of(conditions: impl IntoIterator<Item = NodeRef>) -> Option<NodeRef> {
    let conditions = Vec::from_iter(conditions);
    if conditions.len() > 1 { Some(bool_expr(BoolExprType::AND_EXPR, conditions)) } else { conditions.first().copied() }
}

/// The conjunction of conditions; TRUE if there are none.
pub fn and(conditions: impl IntoIterator<Item = NodeRef>) -> NodeRef {
    all_of(conditions).unwrap_or_else(|| boolean(true))
}

pub fn or(conditions: impl IntoIterator<Item = NodeRef>) -> NodeRef {
    bool_expr(BoolExprType::OR_EXPR, conditions)
}

pub fn not(condition: NodeRef) -> NodeRef {
    bool_expr(BoolExprType::NOT_EXPR, [condition])
}

pub fn is_null(value: NodeRef) -> NodeRef {
    null_test(value, NullTestType::IS_NULL)
}

pub fn is_not_null(value: NodeRef) -> NodeRef {
    null_test(value, NullTestType::IS_NOT_NULL)
}

pub fn target(value: NodeRef, number: i16, name: Option<&CStr>) -> Ref<TargetEntry> {
    make!(TargetEntry, expr = value, resno = number, resname = name)
}

/// Unnamed entries, numbered from 1. The expressions are not copied.
pub fn target_list(values: impl IntoIterator<Item = NodeRef>) -> NodeList {
    NodeList::of(values.into_iter().zip(1..).map(|(value, number)| target(value, number, None)))
}

/// `columns` are [`string`] nodes.
pub fn alias(name: &CStr, columns: impl IntoIterator<Item = NodeRef>) -> Ref<Alias> {
    make!(Alias, aliasname = name, colnames = NodeList::of(columns))
}

/// An item of FROM for a range table entry.
pub fn table_ref(index: i32) -> NodeRef {
    make!(RangeTblRef, rtindex = index).node()
}

/// `FROM items WHERE conditions`.
pub fn from(items: impl IntoIterator<Item = NodeRef>, conditions: impl IntoIterator<Item = NodeRef>) -> Ref<FromExpr> {
    make!(FromExpr, fromlist = NodeList::of(items), quals = all_of(conditions))
}

/// A SELECT without outputs or range table entries.
pub fn select(tree: Ref<FromExpr>) -> Ref<Query> {
    make!(Query, commandType = Command::Select, canSetTag = true, jointree = tree)
}

/// A subquery in FROM. `names` has a name for each output.
pub fn subquery_entry(query: Ref<Query>, names: Ref<Alias>) -> Ref<RangeTblEntry> {
    make!(RangeTblEntry, rtekind = EntryKind::Subquery, subquery = query, eref = names, inFromCl = true)
}

/// An item of GROUP BY or ORDER BY with the default operators of a key's type. Missing ones are invalid, or an error if required.
pub fn group_clause(key: NodeRef, reference: u32, requires_equality: bool) -> Ref<pg_sys::SortGroupClause> {
    let (r#type, mut less, mut equal, mut hashable) = (key.result_type(), Oid::INVALID, Oid::INVALID, false);
    // SAFETY: a type cache lookup that writes to the locals; the output that is null is optional.
    unsafe {
        pg_sys::get_sort_group_operators(
            r#type,
            false,
            requires_equality,
            false,
            &mut less,
            &mut equal,
            std::ptr::null_mut(),
            &mut hashable,
        )
    };
    make!(SortGroupClause, tleSortGroupRef = reference, sortop = less, eqop = equal, hashable = hashable)
}
