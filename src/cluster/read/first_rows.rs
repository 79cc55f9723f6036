//! `ORDER BY ... LIMIT` over one distributed table, or a join that nodes execute: no node has to send more rows than the statement wants. PostgreSQL sorts and counts what comes.

use super::conditions::Writer;
use crate::pg::compat::pointers;
use pgrx::pg_sys::*;
use std::string::String;

/// So many more rows are asked for if some may be left out because others have locked them.
const SPARE: i64 = 1000;

/// What ends the statement for other nodes.
pub struct FirstRows {
    pub text: String,
    /// How many rows they send at most, in parts, if it matters whether there are more.
    pub most: Vec<*mut Node>,
}

/// What ends the statement for other nodes, if the rows that they leave out by it are not wanted. `writer` must have written all conditions.
///
/// # Safety
/// Arguments as core passes them to `PlanCustomPath`.
pub unsafe fn clause(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    mark: Option<*mut PlanRowMark>,
    writer: &mut Writer,
) -> Option<FirstRows> {
    // SAFETY: the caller's promise.
    unsafe {
        let query = &*(*root).parse;
        let alone = matches!((*rel).reloptkind, RelOptKind::RELOPT_BASEREL | RelOptKind::RELOPT_JOINREL)
            && (*rel).lateral_relids.is_null()
            && bms_is_subset((*root).all_baserels, (*rel).relids);
        // Others come in the place of rows that are locked by somebody else.
        let skips = mark.is_some_and(|mark| (*mark).waitPolicy == LockWaitPolicy::LockWaitSkip);
        if !alone || is_grouped(root) {
            return None;
        }
        let mut text = of_groups(root, writer)?;
        let mut most = Vec::new();
        if skips {
            text += &format!(" + {SPARE}");
            let spare = makeConst(INT8OID, -1, InvalidOid, 8, Datum::from(SPARE), false, true);
            most = [query.limitCount, query.limitOffset, spare.cast()]
                .into_iter()
                .filter(|part| !part.is_null())
                .collect();
        }
        Some(FirstRows { text, most })
    }
}

/// The same for a statement that gives the groups of a query, or its rows if it has none.
///
/// # Safety
/// `root` must be planning the query, and `writer` write for all its tables.
pub unsafe fn of_groups(root: *mut PlannerInfo, writer: &mut Writer) -> Option<String> {
    // SAFETY: the caller's promise.
    unsafe {
        let query = &*(*root).parse;
        let counts_rows = query.commandType == CmdType::CMD_SELECT
            && !query.limitCount.is_null()
            && query.limitOption == LimitOption::LIMIT_OPTION_COUNT;
        let makes_others = query.hasWindowFuncs
            || query.hasTargetSRFs
            || !query.distinctClause.is_null()
            || !query.setOperations.is_null();
        if !counts_rows || makes_others {
            return None;
        }
        let known = writer.parameters.len();
        let text = written(query, writer);
        if text.is_none() {
            writer.parameters.truncate(known);
        }
        text
    }
}

/// Whether a query may be content with the first rows that it finds, as those of EXISTS and of cursors are.
///
/// # Safety
/// `root` must be planning it, here and below.
pub unsafe fn may_stop_early(root: *mut PlannerInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe { (*root).tuple_fraction > 0.0 && (*(*root).parse).sortClause.is_null() && !is_grouped(root) }
}

/// # Safety
/// As above.
unsafe fn is_grouped(root: *mut PlannerInfo) -> bool {
    // SAFETY: the caller's promise.
    let (query, has_having) = unsafe { (&*(*root).parse, (*root).hasHavingQual) };
    query.hasAggs || has_having || !query.groupClause.is_null() || !query.groupingSets.is_null()
}

/// # Safety
/// `query` must be planned, and `writer` write for its tables.
unsafe fn written(query: &Query, writer: &mut Writer) -> Option<String> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut keys = Vec::new();
        for clause in pointers::<SortGroupClause>(query.sortClause) {
            let key = get_sortgroupclause_expr(clause, query.targetList);
            // A constant says nothing of the order, and would be taken for the number of a column.
            if (*key).type_ == NodeTag::T_Const {
                continue;
            }
            let flags = (TYPECACHE_LT_OPR | TYPECACHE_GT_OPR) as std::ffi::c_int;
            let known = &*lookup_type_cache(exprType(key), flags);
            let direction = match (*clause).sortop {
                ascending if ascending == known.lt_opr => "ASC",
                descending if descending == known.gt_opr => "DESC",
                _ => return None,
            };
            let nulls = if (*clause).nulls_first { "FIRST" } else { "LAST" };
            keys.push(format!("({}) {direction} NULLS {nulls}", writer.write_expression(key)?));
        }
        let count = writer.write_expression(query.limitCount)?;
        let skipped = match query.limitOffset.is_null() {
            true => String::new(),
            false => format!(" + COALESCE({}, 0)", writer.write_expression(query.limitOffset)?),
        };
        let order = if keys.is_empty() { String::new() } else { format!(" ORDER BY {}", keys.join(", ")) };
        Some(format!("{order} LIMIT {count}{skipped}"))
    }
}
