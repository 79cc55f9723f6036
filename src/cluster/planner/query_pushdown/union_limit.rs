//! ORDER BY and LIMIT of a UNION ALL also apply to each branch, where limit pushdown finds them.

use super::split::needed_rows;
use crate::pg::node::{NodeList, NodeRef, Ref, child, children, copy_with, field, items, set};
use crate::pg::pg_sys::{self, Query, SetOperationStmt, SortGroupClause, Var};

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
    let keys = items!(query.sortClause, SortGroupClause)
        .map(|clause| Some((clause, query.target_of(clause)?.value().as_var().filter(|key| key.varlevelsup == 0)?)));
    let keys = keys.collect::<Option<Vec<_>>>()?;
    for branch in union.entries().filter_map(|entry| field!(entry.subquery)) {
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
    let entry = query.entry(item.as_table_ref()?.rtindex)?;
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
    let clauses = keys.iter().zip(targets).map(|((clause, _), target)| {
        if target.ressortgroupref == 0 {
            set!(target, ressortgroupref = unused_reference());
        }
        copy_with!(*clause, tleSortGroupRef = target.ressortgroupref)
    });
    set!(
        branch,
        sortClause = NodeList::of(clauses),
        limitCount = count,
        limitOption = pg_sys::LimitOption::LIMIT_OPTION_COUNT
    );
    Some(())
}
