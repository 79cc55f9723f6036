//! Subqueries that do not depend on the row: they are executed once, by the node that was asked, and stand as values in the statement that nodes get.

use super::literal::{self, Rows};
use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use pgrx::pg_sys::{self, Const, Node, NodeTag, OpExpr, Param, ParamListInfo, Query, SubLink, SubLinkType};
use std::ffi::c_void;

/// Whether a subquery is one of these.
///
/// # Safety
/// `link` must be valid.
pub unsafe fn is_independent(link: *mut SubLink) -> bool {
    use SubLinkType::*;
    // SAFETY: the caller's promise.
    unsafe {
        let has_value = match (*link).subLinkType {
            EXISTS_SUBLINK | EXPR_SUBLINK | ARRAY_SUBLINK => true,
            ANY_SUBLINK | ALL_SUBLINK => compared(link).is_some(),
            _ => false,
        };
        has_value && !looks_outside((*link).subselect)
    }
}

/// How deep within a subquery something is. Each level is told by a pointer to its number.
static DEPTHS: [u32; 17] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16];

/// Whether a subquery refers to something outside of it.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn looks_outside(query: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    unsafe { visit(query, (&raw const DEPTHS[0]).cast_mut().cast()) }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, depth: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and the depth.
    unsafe {
        let level = *depth.cast::<u32>();
        match (*node).type_ {
            NodeTag::T_Query => {
                let Some(deeper) = DEPTHS.get(level as usize + 1) else { return true };
                let flags = pg_sys::QTW_EXAMINE_RTES_BEFORE as i32;
                pg_sys::query_tree_walker(node.cast(), Some(visit), (&raw const *deeper).cast_mut().cast(), flags)
            }
            NodeTag::T_RangeTblEntry => {
                let entry = node.cast::<pg_sys::RangeTblEntry>();
                (*entry).rtekind == pg_sys::RTEKind::RTE_CTE && (*entry).ctelevelsup >= level
            }
            NodeTag::T_Var => (*node.cast::<pg_sys::Var>()).varlevelsup >= level,
            NodeTag::T_Aggref if (*node.cast::<pg_sys::Aggref>()).agglevelsup >= level => true,
            NodeTag::T_GroupingFunc if (*node.cast::<pg_sys::GroupingFunc>()).agglevelsup >= level => true,
            _ => pg_sys::expression_tree_walker(node, Some(visit), depth),
        }
    }
}

/// Of `value operator ANY (SELECT ...)` the comparison, if it is one of a single column as it is.
///
/// # Safety
/// `link` must be valid.
unsafe fn compared(link: *mut SubLink) -> Option<*mut OpExpr> {
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        let test = (*link).testexpr;
        if test.is_null() || (*test).type_ != NodeTag::T_OpExpr {
            return None;
        }
        let [_, mut column] = pointers::<Node>((*test.cast::<OpExpr>()).args)[..] else { return None };
        while (*column).type_ == NodeTag::T_RelabelType {
            column = (*column.cast::<pg_sys::RelabelType>()).arg.cast();
        }
        let is_column = (*column).type_ == NodeTag::T_Param
            && (*column.cast::<Param>()).paramkind == pg_sys::ParamKind::PARAM_SUBLINK
            && pg_sys::get_array_type((*column.cast::<Param>()).paramtype) != pg_sys::InvalidOid;
        is_column.then_some(test.cast())
    }
}

/// What stands in the place of a subquery that [`is_independent`]: its value, or a comparison with its values.
///
/// # Safety
/// `link` must be valid, and `parameters` those of the statement, or null.
pub unsafe fn computed(link: *mut SubLink, parameters: ParamListInfo) -> *mut Node {
    // SAFETY: the caller's promise; nodes are copied or new.
    unsafe {
        let any = (*link).subLinkType == SubLinkType::ANY_SUBLINK;
        let Some(test) = compared(link).filter(|_| any || (*link).subLinkType == SubLinkType::ALL_SUBLINK) else {
            return value(link, parameters).cast();
        };
        let mut values = *link;
        values.subLinkType = SubLinkType::ARRAY_SUBLINK;
        values.testexpr = std::ptr::null_mut();
        let values = value(&raw mut values, parameters);
        let comparison = pg_sys::palloc0(size_of::<pg_sys::ScalarArrayOpExpr>()).cast::<pg_sys::ScalarArrayOpExpr>();
        (*comparison).xpr.type_ = NodeTag::T_ScalarArrayOpExpr;
        (*comparison).opno = (*test).opno;
        (*comparison).opfuncid = (*test).opfuncid;
        (*comparison).useOr = any;
        (*comparison).inputcollid = (*test).inputcollid;
        (*comparison).args = list([pointers::<Node>((*test).args)[0], values.cast()]);
        (*comparison).location = -1;
        comparison.cast()
    }
}

/// Executes `SELECT (subquery)`, which gives one row with one column.
///
/// # Safety
/// As for [`computed`].
unsafe fn value(link: *mut SubLink, parameters: ParamListInfo) -> *mut Const {
    // SAFETY: the caller's promise.
    unsafe {
        let query = literal::new_query();
        (*query).hasSubLinks = true;
        (*query).jointree = pg_sys::makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        (*query).targetList = list([pg_sys::makeTargetEntry(link.cast(), 1, c"value".as_ptr().cast_mut(), false)]);
        pointers::<Const>(rows(query, parameters).or_raise().values[0])[0]
    }
}

/// Executes a query, and returns its rows.
///
/// # Safety
/// `query` must be analysed, `parameters` those of the statement, or null.
pub unsafe fn rows(query: *mut Query, parameters: ParamListInfo) -> Result<Rows, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe { execute(query, parameters, std::ptr::null_mut(), |plan| Rows::of_plan(plan)) }
}

/// Executes a query, which may read relations of an `environment`, and hands out its rows.
///
/// # Safety
/// As for [`rows`].
pub unsafe fn each_row(
    query: *mut Query,
    parameters: ParamListInfo,
    environment: *mut pg_sys::QueryEnvironment,
    mut each: impl FnMut(*mut pg_sys::TupleTableSlot),
) {
    // SAFETY: the caller's promise; the plan has begun.
    unsafe {
        execute(query, parameters, environment, |plan| {
            let rows = std::iter::repeat_with(|| pg_sys::ExecProcNode(plan));
            for slot in
                rows.take_while(|slot| !slot.is_null() && u32::from((**slot).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0)
            {
                pgrx::check_for_interrupts!();
                each(slot);
            }
        })
    }
}

/// # Safety
/// As for [`rows`].
unsafe fn execute<T>(
    query: *mut Query,
    parameters: ParamListInfo,
    environment: *mut pg_sys::QueryEnvironment,
    read: impl FnOnce(*mut pg_sys::PlanState) -> T,
) -> T {
    // SAFETY: the caller's promise; the query is copied before it is planned, and its tables are locked.
    unsafe {
        let query = pg_sys::copyObjectImpl(query.cast()).cast::<Query>();
        pg_sys::AcquireRewriteLocks(query, true, false);
        let (text, none) = (c"".as_ptr(), std::ptr::null_mut());
        let plan = pg_sys::pg_plan_query(query, text, 0, parameters);
        let receiver = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestNone);
        let snapshot = pg_sys::GetActiveSnapshot();
        let running = pg_sys::CreateQueryDesc(plan, text, snapshot, none, receiver, parameters, environment, 0);
        pg_sys::ExecutorStart(running, 0);
        let found = read((*running).planstate);
        pg_sys::ExecutorFinish(running);
        pg_sys::ExecutorEnd(running);
        pg_sys::FreeQueryDesc(running);
        found
    }
}
