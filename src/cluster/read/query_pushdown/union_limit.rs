//! ORDER BY and LIMIT of a UNION ALL also apply to each branch, where limit pushdown finds them.

use super::split::needed_rows;
use crate::pg::node::{NodeRef, Ref, child, children, field, items, list_of};
use crate::pg::pg_sys::{self, Query, RangeTblRef, SetOperationStmt, SortGroupClause, Var};

/// For `a UNION ALL b ORDER BY ... LIMIT ...`, and for the same on a subquery or view.
pub fn push_into_branches(query: Ref<Query>, is_wanted: fn(Ref<Query>) -> bool) -> Option<()> {
    let count = needed_rows(query)?;
    let union = if query.setOperations.is_null() { sole_subquery(query)? } else { query };
    let is_other_operation = |node: NodeRef| {
        node.cast::<SetOperationStmt>().is_some_and(|step| step.op != pg_sys::SetOperation::SETOP_UNION || !step.all)
    };
    if child!(union.setOperations)?.contains(&mut { is_other_operation }) {
        return None;
    }
    let keys = items!(query.sortClause, SortGroupClause).map(|clause| {
        Some((clause, query.target_of(clause)?.value().cast::<Var>().filter(|key| key.varlevelsup == 0)?))
    });
    let keys = keys.collect::<Option<Vec<_>>>()?;
    for branch in items!(union.rtable, RangeTblEntry).filter_map(|entry| field!(entry.subquery)) {
        if !branch.has_limit()
            && branch.sortClause.is_null()
            && branch.distinctClause.is_null()
            && branch.setOperations.is_null()
            && is_wanted(branch)
        {
            limit_branch(branch, &keys, count.copy());
        }
    }
    Some(())
}

/// The subquery whose rows a query returns one for one.
fn sole_subquery(query: Ref<Query>) -> Option<Ref<Query>> {
    let from = field!(query.jointree).filter(|from| from.quals.is_null())?;
    let [item] = children!(from.fromlist)[..] else { return None };
    let entry = query.entry(item.cast::<RangeTblRef>()?.rtindex)?;
    let is_projection =
        !query.is_grouped() && !query.hasWindowFuncs && !query.hasTargetSRFs && query.distinctClause.is_null();
    field!(entry.subquery).filter(|subquery| is_projection && !subquery.has_limit() && subquery.sortClause.is_null())
}

fn limit_branch(branch: Ref<Query>, keys: &[(Ref<SortGroupClause>, Ref<Var>)], count: NodeRef) -> Option<()> {
    let targets = keys.iter().map(|(_, key)| {
        branch.outputs().find(|output| {
            (output.resno, output.value().result_type(), output.value().collation())
                == (key.varattno, key.vartype, key.varcollid)
        })
    });
    let targets = targets.collect::<Option<Vec<_>>>()?;
    let unused_reference =
        || items!(branch.targetList, TargetEntry).map(|target| target.ressortgroupref).max().unwrap_or(0) + 1;
    // SAFETY: the planner may modify its query. Each new clause refers to a target of the type that its operators take.
    unsafe {
        let clauses = keys.iter().zip(targets).map(|((clause, _), target)| {
            if target.ressortgroupref == 0 {
                (*target.raw()).ressortgroupref = unused_reference();
            }
            NodeRef::alloc(SortGroupClause { tleSortGroupRef: target.ressortgroupref, ..**clause })
        });
        (*branch.raw()).sortClause = list_of(clauses);
        ((*branch.raw()).limitCount, (*branch.raw()).limitOption) =
            (count.raw(), pg_sys::LimitOption::LIMIT_OPTION_COUNT);
    }
    Some(())
}
