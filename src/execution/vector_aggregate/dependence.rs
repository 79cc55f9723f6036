//! Handles ungrouped columns in an aggregation's output.
//!
//! If the query names such a column, it is functionally dependent on the grouping keys and can be an extra key. But
//! when the planner postpones an expensive expression until after ORDER BY and LIMIT, it requests all of its columns,
//! although only the grouped subexpression is needed. Using those as keys would split groups.

use super::grouping_sets::as_below;
use crate::pg::compat::{list, pointers};
use crate::pg::ffi::externs::check_functional_grouping;
use crate::pg::pg_sys::*;

/// Whether all of `others` depend on what the query is grouped by.
///
/// # Safety
/// They must be expressions of the query that `root` plans, as the child of the aggregation knows them.
pub unsafe fn all_depend(root: *mut PlannerInfo, others: &[*mut Node]) -> bool {
    // SAFETY: the caller's promise; the planner may have taken clauses out of its own list because the columns depend on the others.
    unsafe {
        let named = get_sortgrouplist_exprs((*(*root).parse).groupClause, (*root).processed_tlist);
        let groups: Vec<*mut Node> = pointers::<Node>(named).into_iter().map(|group| as_below(root, group)).collect();
        let columns = list(groups.iter().copied().filter(|group| (**group).type_ == NodeTag::T_Var));
        others
            .iter()
            .all(|other| groups.iter().any(|group| equal(group.cast(), other.cast())) || depends(root, columns, *other))
    }
}

/// Whether an expression is a column of a table whose primary key is among `columns`.
///
/// # Safety
/// As for [`all_depend`], and `columns` must be a list of columns.
unsafe fn depends(root: *mut PlannerInfo, columns: *mut List, expression: *mut Node) -> bool {
    // SAFETY: the caller's promise; the range table is a list of entries, which count from 1.
    unsafe {
        let column = expression.cast::<Var>();
        if (*expression).type_ != NodeTag::T_Var || (*column).varlevelsup != 0 {
            return false;
        }
        let place = usize::try_from((*column).varno).ok().and_then(|number| number.checked_sub(1));
        let entries = pointers::<RangeTblEntry>((*(*root).parse).rtable);
        let Some(entry) = place.and_then(|place| entries.get(place).copied()) else { return false };
        let mut constraints = std::ptr::null_mut();
        (*entry).rtekind == RTEKind::RTE_RELATION
            && check_functional_grouping((*entry).relid, (*column).varno as Index, 0, columns, &mut constraints)
    }
}
