//! A LEFT JOIN of reference tables with distributed ones. Each node pads the rows for which it has no partner, whether or not another one has, so nodes
//! can execute it only below an aggregation to which such rows add nothing but their groups.

use crate::pg::compat::{list, pointers};
use pgrx::pg_sys::*;

/// Whether a join is all that a query aggregates, its groups are made of the left side, and its aggregates get NULL of padded rows. All that have states on
/// nodes pass over NULL.
///
/// # Safety
/// `root` must be planning `join`, and `right` be the tables of its right side.
pub unsafe fn add_nothing(root: *mut PlannerInfo, join: *mut RelOptInfo, right: Relids) -> bool {
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        let query = &*(*root).parse;
        if !query.hasAggs || !bms_is_subset((*root).all_baserels, (*join).relids) {
            return false;
        }
        let flags = PVC_INCLUDE_AGGREGATES | PVC_RECURSE_WINDOWFUNCS | PVC_INCLUDE_PLACEHOLDERS;
        let used = pull_var_clause(list([(*root).processed_tlist.cast(), query.havingQual]).cast(), flags as i32);
        pointers::<Node>(used).into_iter().all(|part| match (*part).type_ {
            NodeTag::T_Var => !bms_is_member((*part.cast::<Var>()).varno, right),
            NodeTag::T_Aggref => {
                let &[argument] = pointers::<TargetEntry>((*part.cast::<Aggref>()).args).as_slice() else {
                    return false;
                };
                let value = (*argument).expr.cast::<Node>();
                // Below IS NOT NULL PostgreSQL tells false from NULL.
                let mut test = NullTest {
                    xpr: Expr { type_: NodeTag::T_NullTest },
                    arg: value.cast(),
                    nulltesttype: NullTestType::IS_NOT_NULL,
                    ..NullTest::default()
                };
                bms_overlap(find_nonnullable_rels((&raw mut test).cast()), right)
            }
            _ => false,
        })
    }
}
