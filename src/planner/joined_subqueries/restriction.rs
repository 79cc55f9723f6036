//! Magic-set restriction of a decorrelated subquery to the groups that the outer query needs.
//!
//! `SELECT ... FROM part p WHERE p.size = 15 AND x < (SELECT avg(y) FROM t WHERE t.k = p.k)` asks for the keys of some parts only. The grouped subquery gets a
//! further condition, `t.k IN (SELECT k FROM part WHERE size = 15)`: the magic set of Mumick, Finkelstein, Pirahesh and Ramakrishnan (Magic is Relevant, 1990), as
//! far as one table with its own conditions gives it.

use super::nodes::{node, reference};
use super::rewrite::column_like;
use super::safety::is_count;
use super::subquery::Correlated;
use crate::pg::compat::{self, list, pointers};
use crate::pg::memory::stack;
use crate::pg::pg_sys::{
    self, CmdType, FromExpr, JoinExpr, JoinType, Node, NodeTag, Param, Query, QuerySource, RTEKind, RangeTblEntry,
    RangeTblRef, SubLink, SubLinkType, Var,
};
use pgrx::pg_guard;
use std::ffi::c_void;

/// The condition that the subquery's keys are among those that the query may ask for; `None` if nothing is known of them.
///
/// # Safety
/// `all` must have been found in `query`, which must not have been changed yet, and `subquery` be one of them.
pub unsafe fn restriction(query: *mut Query, all: &[Correlated], subquery: &Correlated) -> Option<*mut Node> {
    // SAFETY: the caller's promise; nodes have the types that their tags say.
    unsafe {
        let table = common_table(subquery)?;
        let entry = pointers::<RangeTblEntry>((*query).rtable).get(table as usize - 1).copied()?;
        let plain = (*entry).rtekind == RTEKind::RTE_RELATION && (*entry).securityQuals.is_null();
        if !plain || !(*entry).tablesample.is_null() || !is_inner((*query).jointree.cast(), table) {
            return None;
        }
        let conditions: Vec<*mut Node> =
            pointers::<Node>(pg_sys::make_ands_implicit((*(*query).jointree).quals.cast()))
                .into_iter()
                .filter(|condition| concerns_only(*condition, table, all))
                .collect();
        // Those with subqueries may be evaluated after what stands in the place of this one: then that must do no harm if it is NULL.
        let harmless = may_be_null(query, subquery);
        let conditions: Vec<*mut Node> =
            conditions.into_iter().filter(|condition| harmless || !pg_sys::contain_subplans(*condition)).collect();
        (!conditions.is_empty()).then(|| among(subquery, keys_of(query, entry, table, subquery, &conditions)))
    }
}

/// The only table of the query around it that a subquery is compared with, if it is compared with columns.
unsafe fn common_table(subquery: &Correlated) -> Option<i32> {
    let table = |value: *mut Node| {
        let var = value.cast::<Var>();
        // SAFETY: the node has the type that its tag says.
        unsafe {
            let column = (*value).type_ == NodeTag::T_Var && (*var).varlevelsup == 1 && (*var).varattno > 0;
            column.then_some((*var).varno)
        }
    };
    let first = table(subquery.correlations.first()?.value)?;
    subquery.correlations.iter().all(|correlation| table(correlation.value) == Some(first)).then_some(first)
}

/// Whether a table is joined by inner joins only.
///
/// # Safety
/// `part` must be a part of a query's FROM, here and below.
unsafe fn is_inner(part: *mut Node, table: i32) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        match (*part).type_ {
            NodeTag::T_RangeTblRef => (*part.cast::<RangeTblRef>()).rtindex == table,
            NodeTag::T_FromExpr => {
                pointers::<Node>((*part.cast::<FromExpr>()).fromlist).into_iter().any(|part| is_inner(part, table))
            }
            NodeTag::T_JoinExpr => {
                let join = part.cast::<JoinExpr>();
                (*join).jointype == JoinType::JOIN_INNER
                    && (is_inner((*join).larg, table) || is_inner((*join).rarg, table))
            }
            _ => false,
        }
    }
}

/// Whether a condition can be asked of a table's rows by themselves, and is not one with a subquery that is to be joined.
unsafe fn concerns_only(condition: *mut Node, table: i32, all: &[Correlated]) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let tables = pg_sys::pull_varnos(std::ptr::null_mut(), condition);
        let mut search = Links { all, found: false };
        find_link(condition, (&raw mut search).cast());
        !search.found
            && pg_sys::bms_membership(tables) == pg_sys::BMS_Membership::BMS_SINGLETON
            && pg_sys::bms_is_member(table, tables)
            && !pg_sys::contain_volatile_functions(condition)
    }
}

struct Links<'a> {
    all: &'a [Correlated],
    found: bool,
}

#[pg_guard]
unsafe extern "C-unwind" fn find_link(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `concerns_only` with its search, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(search) = context.cast::<Links<'_>>().as_mut().filter(|_| !node.is_null()) else { return false };
        search.found |= search.all.iter().any(|known| known.link.cast() == node);
        // Subqueries at deeper levels are found when these are looked at.
        (*node).type_ != NodeTag::T_Query && pg_sys::expression_tree_walker(node, Some(find_link), context)
    }
}

/// Whether a subquery can be NULL where it is not, for rows that do not come out, without raising an error: only strict functions look at it.
unsafe fn may_be_null(query: *mut Query, subquery: &Correlated) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let above = pointers::<Node>(pg_sys::make_ands_implicit((*(*query).jointree).quals.cast()));
        let around = above.into_iter().find(|condition| {
            let mut search = Links { all: std::slice::from_ref(subquery), found: false };
            find_link(*condition, (&raw mut search).cast());
            search.found
        });
        !subquery.calls.iter().any(|call| is_count(&**call))
            && !looks_at_null(subquery.value, std::ptr::null_mut())
            && around.is_some_and(|around| !looks_at_null(around, std::ptr::null_mut()))
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn looks_at_null(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with the nodes of an expression, each of which has the type that its tag says.
    unsafe {
        if node.is_null() {
            return false;
        }
        match (*node).type_ {
            NodeTag::T_OpExpr => {
                let call = node.cast::<pg_sys::OpExpr>();
                !pg_sys::func_strict(pg_sys::get_opcode((*call).opno))
                    || pg_sys::expression_tree_walker(node, Some(looks_at_null), context)
            }
            NodeTag::T_FuncExpr => {
                let call = node.cast::<pg_sys::FuncExpr>();
                !pg_sys::func_strict((*call).funcid)
                    || pg_sys::expression_tree_walker(node, Some(looks_at_null), context)
            }
            NodeTag::T_List | NodeTag::T_RelabelType => {
                pg_sys::expression_tree_walker(node, Some(looks_at_null), context)
            }
            NodeTag::T_Var | NodeTag::T_Const | NodeTag::T_Param | NodeTag::T_Aggref | NodeTag::T_SubLink => false,
            _ => true,
        }
    }
}

/// The columns that the subquery is compared with, of the rows of a table that meet conditions.
unsafe fn keys_of(
    query: *mut Query,
    entry: *mut RangeTblEntry,
    table: i32,
    subquery: &Correlated,
    conditions: &[*mut Node],
) -> *mut Query {
    // SAFETY: the caller's promise; nodes are made zeroed, then their fields are set.
    unsafe {
        let keys = node::<Query>(NodeTag::T_Query);
        let conditions = pg_sys::make_ands_explicit(list(conditions.iter().copied()));
        let copy = pg_sys::copyObjectImpl(conditions.cast()).cast::<Node>();
        // The table is the only one here. Columns of queries further out are two levels further away.
        pg_sys::ChangeVarNodes(copy, table, 1, 0);
        pg_sys::IncrementVarSublevelsUp(copy, 2, 1);
        let entry = pg_sys::copyObjectImpl(entry.cast()).cast::<RangeTblEntry>();
        compat::copy_permissions(query, entry, keys);
        (*keys).commandType = CmdType::CMD_SELECT;
        (*keys).querySource = QuerySource::QSRC_ORIGINAL;
        (*keys).canSetTag = true;
        (*keys).rtable = list([entry]);
        (*keys).jointree = pg_sys::makeFromExpr(list([reference(1)]), copy);
        (*keys).hasSubLinks = pg_sys::contain_subplans(copy);
        let entries = subquery.correlations.iter().enumerate().map(|(at, correlation)| {
            let column = pg_sys::copyObjectImpl(correlation.value.cast()).cast::<Var>();
            pg_sys::IncrementVarSublevelsUp(column.cast(), -1, 1);
            pg_sys::ChangeVarNodes(column.cast(), table, 1, 0);
            pg_sys::makeTargetEntry(column.cast(), at as i16 + 1, pg_sys::pstrdup(c"key".as_ptr()), false)
        });
        (*keys).targetList = list(entries.collect::<Vec<_>>());
        keys
    }
}

/// `(keys of the subquery) IN (keys)`.
unsafe fn among(subquery: &Correlated, keys: *mut Query) -> *mut Node {
    // SAFETY: the caller's promise; nodes are made zeroed, then their fields are set.
    unsafe {
        let tests = subquery.correlations.iter().enumerate().map(|(at, correlation)| {
            let key = node::<Param>(NodeTag::T_Param);
            (*key).paramkind = pg_sys::ParamKind::PARAM_SUBLINK;
            (*key).paramid = at as i32 + 1;
            let like = column_like(1, at, correlation.value);
            ((*key).paramtype, (*key).paramtypmod, (*key).paramcollid) =
                ((*like).vartype, (*like).vartypmod, (*like).varcollid);
            (*key).location = -1;
            correlation.between(pg_sys::copyObjectImpl(correlation.key.cast()).cast(), key.cast())
        });
        let link = node::<SubLink>(NodeTag::T_SubLink);
        (*link).subLinkType = SubLinkType::ANY_SUBLINK;
        (*link).testexpr = pg_sys::make_ands_explicit(list(tests.collect::<Vec<_>>())).cast();
        (*link).operName = list([pg_sys::makeString(pg_sys::pstrdup(c"=".as_ptr()))]);
        (*link).subselect = keys.cast();
        (*link).location = -1;
        link.cast()
    }
}
