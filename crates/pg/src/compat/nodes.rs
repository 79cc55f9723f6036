//! Fields of query nodes that only some majors have.

use crate::node::Ref;
use crate::pg_sys::{List, Node, NodeTag, QTW_IGNORE_JOINALIASES, Query, RangeTblEntry};
use std::ffi::c_void;
use std::ptr::null_mut;

/// The grouping expressions of an RTE_GROUP, which exists from 18 on.
pub fn group_expressions(_entry: Ref<RangeTblEntry>) -> Option<Ref<List>> {
    #[cfg(feature = "pg18")]
    return crate::node::field!(_entry.groupexprs);
    #[cfg(not(feature = "pg18"))]
    None
}

/// Gives a new query the privilege checks of the one whose tables it takes over. In 15 they are part of the range table.
pub fn move_permissions(_from: &mut Query, _to: &mut Query) {
    #[cfg(not(feature = "pg15"))]
    {
        _to.rteperminfos = std::mem::take(&mut _from.rteperminfos);
    }
}

/// What remains of a query when its FROM, WHERE, GROUP BY and HAVING move to a subquery.
pub fn without_tables_and_groups(query: Query) -> Query {
    Query {
        rtable: null_mut(),
        #[cfg(not(feature = "pg15"))]
        rteperminfos: null_mut(),
        jointree: null_mut(),
        groupClause: null_mut(),
        groupDistinct: false,
        #[cfg(feature = "pg18")]
        hasGroupRTE: false,
        hasAggs: false,
        havingQual: null_mut(),
        ..query
    }
}

/// Whether a column stands above an outer join that may have made it null. Columns do not say so in 15.
pub fn is_nullable_by_join(_column: crate::node::NodeRef) -> bool {
    #[cfg(feature = "pg15")]
    return false;
    #[cfg(not(feature = "pg15"))]
    _column.cast::<pgrx::pg_sys::Var>().is_some_and(|column| !column.varnullingrels.is_null())
}

/// Gets each child, which may be null, and ends the walk by returning true.
pub type Walker = unsafe extern "C-unwind" fn(*mut Node, *mut c_void) -> bool;

/// Walks the children of a query or expression without pgrx's guard, which costs more than the walk.
///
/// # Safety
/// `node` must be well-formed. No caller may own anything, because an ERROR skips their frames.
pub unsafe fn walk_unguarded(node: *mut Node, walker: Walker) -> bool {
    unsafe extern "C-unwind" {
        #[cfg_attr(not(feature = "pg15"), link_name = "query_tree_walker_impl")]
        fn query_tree_walker(query: *mut Query, walker: Walker, context: *mut c_void, flags: i32) -> bool;
        #[cfg_attr(not(feature = "pg15"), link_name = "expression_tree_walker_impl")]
        fn expression_tree_walker(node: *mut Node, walker: Walker, context: *mut c_void) -> bool;
    }
    // SAFETY: the tag selects the function.
    unsafe {
        match (*node).type_ {
            NodeTag::T_Query => query_tree_walker(node.cast(), walker, null_mut(), QTW_IGNORE_JOINALIASES as i32),
            _ => expression_tree_walker(node, walker, null_mut()),
        }
    }
}

/// Records that an outer join has become an inner join. Columns do not name their outer joins in 15.
pub fn remove_nulling_join(_column: &mut pgrx::pg_sys::Var, _join: i32) {
    #[cfg(not(feature = "pg15"))]
    // SAFETY: the set is null or valid, and only a copy of it is changed.
    unsafe {
        _column.varnullingrels = pgrx::pg_sys::bms_del_member(pgrx::pg_sys::bms_copy(_column.varnullingrels), _join);
    }
}

/// Whether a node is the FORMAT or RETURNING clause of an SQL/JSON expression. They exist from 16 on.
#[inline]
pub fn is_json_clause(_tag: NodeTag) -> bool {
    #[cfg(not(feature = "pg15"))]
    return matches!(_tag, NodeTag::T_JsonFormat | NodeTag::T_JsonReturning);
    #[cfg(feature = "pg15")]
    false
}

/// Whether a node is an SQL/JSON constructor, such as JSON_ARRAYAGG. They exist from 16 on.
pub fn is_json_constructor(_tag: NodeTag) -> bool {
    #[cfg(not(feature = "pg15"))]
    return _tag == NodeTag::T_JsonConstructorExpr;
    #[cfg(feature = "pg15")]
    false
}
