//! Plan-time chunk pruning for predicates such as `time > now() - interval '1 day'`.
//!
//! The planner prunes only by constants and leaves the rest to executor startup, which takes seconds with thousands of
//! chunks. Each such predicate therefore gets an implied one with a slightly earlier constant. Time only advances, so
//! it stays valid in cached plans.

use super::definition::Definition;
use super::earliest::{DAY, earliest};
use super::key::Kind;
use crate::pg::compat::{list, pointers};
use crate::pg::memory::stack;
use crate::pg::pg_sys::*;
use crate::pg::{LockMode, OpenRel};

/// Whether a query reads a partitioned table. Asked for every query, and raises nothing.
///
/// # Safety
/// `query` must be a valid query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: the caller's promise; range tables hold their entries.
    unsafe {
        let Some(entries) = (*query).rtable.as_ref() else { return false };
        (0..entries.length as usize).any(|index| {
            let entry = (*entries.elements.add(index)).ptr_value.cast::<RangeTblEntry>();
            match (*entry).rtekind {
                RTEKind::RTE_RELATION => (*entry).relkind as u8 == RELKIND_PARTITIONED_TABLE,
                // `add_constants` then reports the depth.
                RTEKind::RTE_SUBQUERY => stack::is_too_deep() || may_concern((*entry).subquery),
                _ => false,
            }
        })
    }
}

/// Gives the companions to the conditions of a query and its subqueries.
///
/// # Safety
/// `query` must be a valid query that has not been planned, and its tables locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_constants(query: *mut Query) {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        for entry in pointers::<RangeTblEntry>((*query).rtable) {
            if (*entry).rtekind == RTEKind::RTE_SUBQUERY {
                add_constants((*entry).subquery);
            }
        }
        visit(query, (*query).jointree.cast());
    }
}

/// Looks at the conditions of a part of a query's FROM.
///
/// # Safety
/// `node` must belong to the join tree of `query`.
unsafe fn visit(query: *mut Query, node: *mut Node) {
    stack::check_depth();
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        let Some(known) = node.as_ref() else { return };
        match known.type_ {
            NodeTag::T_FromExpr => {
                let from = node.cast::<FromExpr>();
                pointers::<Node>((*from).fromlist).into_iter().for_each(|item| visit(query, item));
                (*from).quals = with_constants(query, (*from).quals);
            }
            NodeTag::T_JoinExpr => {
                let join = node.cast::<JoinExpr>();
                visit(query, (*join).larg);
                visit(query, (*join).rarg);
                (*join).quals = with_constants(query, (*join).quals);
            }
            _ => {}
        }
    }
}

/// # Safety
/// `conditions` must be null or an expression of `query`.
unsafe fn with_constants(query: *mut Query, conditions: *mut Node) -> *mut Node {
    // SAFETY: the caller's promise.
    unsafe {
        let all = match conditions.as_ref() {
            None => return conditions,
            Some(node) if node.type_ == NodeTag::T_BoolExpr => {
                let several = conditions.cast::<BoolExpr>();
                if (*several).boolop != BoolExprType::AND_EXPR {
                    return conditions;
                }
                pointers::<Node>((*several).args)
            }
            Some(_) => vec![conditions],
        };
        let companions: Vec<_> = all.iter().filter_map(|condition| companion(query, *condition)).collect();
        if companions.is_empty() {
            return conditions;
        }
        makeBoolExpr(BoolExprType::AND_EXPR, list(all.into_iter().chain(companions)), -1).cast()
    }
}

/// The companion of a condition, if it says that the time of a hypertable is after one that goes on.
///
/// # Safety
/// `condition` must be an expression of `query`.
#[allow(non_upper_case_globals)]
pub unsafe fn companion(query: *mut Query, condition: *mut Node) -> Option<*mut Node> {
    // SAFETY: the caller's promise; an operator with two operands has a list of two.
    unsafe {
        if (*condition).type_ != NodeTag::T_OpExpr {
            return None;
        }
        let comparison = condition.cast::<OpExpr>();
        let operands = pointers::<Node>((*comparison).args);
        let [left, right] = operands[..] else { return None };
        let is_first = is_time(query, left);
        if !is_first && !is_time(query, right) {
            return None;
        }
        let (column, moment) = if is_first { (left, right) } else { (right, left) };
        let r#type = exprType(column);
        let kind = Kind::of(r#type).filter(|kind| [Kind::TimestampTz, Kind::Timestamp, Kind::Date].contains(kind))?;
        let family = (*lookup_type_cache(r#type, TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
        let is_after = match get_op_opfamily_strategy((*comparison).opno, family) as u32 {
            BTGreaterStrategyNumber | BTGreaterEqualStrategyNumber => is_first,
            BTLessStrategyNumber | BTLessEqualStrategyNumber => !is_first,
            _ => false,
        };
        if !is_after {
            return None;
        }
        let earliest = earliest(moment, kind == Kind::TimestampTz)?;
        let (tick, value) = match kind {
            Kind::Date => {
                let day = i32::try_from(earliest.div_euclid(DAY)).ok()?;
                (day.into(), Datum::from(day))
            }
            _ => (earliest, Datum::from(earliest)),
        };
        if !kind.limits().has(tick) {
            return None;
        }
        let operator = get_opfamily_member(family, r#type, r#type, BTGreaterEqualStrategyNumber as i16);
        let len = if kind == Kind::Date { 4 } else { 8 };
        let constant = makeConst(r#type, -1, InvalidOid, len, value, false, true);
        let column = copyObjectImpl(column.cast()).cast();
        Some(make_opclause(operator, BOOLOID, false, column, constant.cast(), InvalidOid, InvalidOid).cast())
    }
}

/// Whether an expression is the time column of a hypertable, or of a subquery that has it from there.
///
/// # Safety
/// `node` must be an expression of `query`.
pub unsafe fn is_time(query: *const Query, node: *mut Node) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise; a column names an entry of the range table, of a subquery one of its results.
    unsafe {
        if (*node).type_ != NodeTag::T_Var || (*node.cast::<Var>()).varlevelsup != 0 {
            return false;
        }
        let column = &*node.cast::<Var>();
        let number = usize::try_from(column.varno).unwrap_or(0).wrapping_sub(1);
        let Some(entry) = pointers::<RangeTblEntry>((*query).rtable).get(number).copied() else { return false };
        match (*entry).rtekind {
            RTEKind::RTE_RELATION if (*entry).relkind as u8 == RELKIND_PARTITIONED_TABLE => {
                let table = OpenRel::table((*entry).relid, LockMode::NoLock);
                Definition::of(table.rel()).is_some_and(|found| found.column.number == column.varattno)
            }
            RTEKind::RTE_SUBQUERY => {
                let number = usize::try_from(column.varattno).unwrap_or(0).wrapping_sub(1);
                let result = pointers::<TargetEntry>((*(*entry).subquery).targetList).get(number).copied();
                result.is_some_and(|result| is_time((*entry).subquery, (*result).expr.cast()))
            }
            _ => false,
        }
    }
}
