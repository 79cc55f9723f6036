//! Explains why a plan uses one of PostgreSQL's joins instead of VectorJoin.

use super::planning::is_key_equality;
use crate::execution::explain_fallback::COSTS_MORE;
use crate::pg::compat::pointers;
use crate::pg::node::Ref;
use crate::pg::pg_sys::*;

/// Why it is there; `None` if it does something else.
///
/// # Safety
/// The arguments must be of one finished plan; here and below each node has the type that its tag says.
pub unsafe fn reason(above: *mut Plan, statement: *mut PlannedStmt) -> Option<&'static str> {
    // SAFETY: the caller's promise.
    unsafe {
        let is_join = matches!((*above).type_, NodeTag::T_NestLoop | NodeTag::T_MergeJoin | NodeTag::T_HashJoin);
        is_join.then(|| of_join(above.cast(), statement))
    }
}

/// # Safety
/// As for [`reason`].
unsafe fn of_join(above: *mut Join, statement: *mut PlannedStmt) -> &'static str {
    // SAFETY: the caller's promise.
    unsafe {
        if !enable_hashjoin {
            return "enable_hashjoin is off";
        }
        if !matches!((*statement).commandType, CmdType::CMD_SELECT | CmdType::CMD_INSERT)
            || !(*statement).rowMarks.is_null()
        {
            return "the statement locks or modifies rows";
        }
        let mut conditions = pointers::<Node>((*above).joinqual);
        match (*above).plan.type_ {
            NodeTag::T_HashJoin => conditions.extend(pointers::<Node>((*above.cast::<HashJoin>()).hashclauses)),
            NodeTag::T_MergeJoin => conditions.extend(pointers::<Node>((*above.cast::<MergeJoin>()).mergeclauses)),
            // What is looked up by the other side's values was joined by them.
            _ if !(*above.cast::<NestLoop>()).nestParams.is_null() => return COSTS_MORE,
            _ => {}
        }
        let inner = (*above).jointype == JoinType::JOIN_INNER;
        let unknown = |clause: &*mut Node| contain_volatile_functions(*clause) || (!inner && contain_subplans(*clause));
        if conditions.iter().any(unknown) {
            return "a volatile function or a subquery in a join condition";
        }
        if (*above).plan.type_ != NodeTag::T_NestLoop && !conditions.iter().any(|clause| is_key(*clause)) {
            return "a join without a vectorizable equality condition";
        }
        COSTS_MORE
    }
}

/// Whether a condition is an equality of both sides that a table can be searched by.
///
/// # Safety
/// `clause` must be a condition of a join in a finished plan.
unsafe fn is_key(clause: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    unsafe { (*clause).type_ == NodeTag::T_OpExpr && is_key_equality(Ref::of(clause.cast())) }
}
