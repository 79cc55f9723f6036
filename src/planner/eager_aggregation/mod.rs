//! Eager aggregation: groups the inputs of a join before they are joined (Yan and Larson, Eager Aggregation and Lazy Aggregation, 1995).
//!
//! `SELECT a.g, sum(b.x) FROM a JOIN b USING (k) GROUP BY a.g` becomes
//!
//! ```sql
//! SELECT a.g, sum(a.n * b.x)
//! FROM (SELECT k, g, count(*) n FROM a GROUP BY k, g) a JOIN (SELECT k, sum(x) x FROM b GROUP BY k) b USING (k)
//! GROUP BY a.g
//! ```
//!
//! An input is grouped by everything that the query still reads from it. So the rows of a group are indistinguishable above it, and
//! have the same join partners, whatever the join conditions are. Only their number is lost, and [`aggregates`] restores its effect.

mod aggregates;
mod estimates;
mod grouped_input;
mod join_tree;
mod keys;
mod rewrite;

use super::settings;
use crate::pg::node::{Ref, field, nodes, set};
use crate::pg::pg_sys::{PlannedStmt, Query};

/// Plans a copy of a query; `None` if that fails.
pub type PlanQuery<'a> = &'a dyn Fn(Ref<Query>) -> Option<Ref<PlannedStmt>>;

/// Whether one query level removes or aggregates the duplicates of a join. Allocates nothing.
#[inline]
pub fn may_concern(query: Ref<Query>) -> bool {
    let is_distinct = !query.distinctClause.is_null() && !query.hasDistinctOn && !query.hasWindowFuncs;
    let has_join = || {
        let Some(tree) = field!(query.jointree) else { return false };
        nodes!(tree.fromlist).len() > 1 || nodes!(tree.fromlist).iter().any(|item| item.as_join().is_some())
    };
    (query.is_grouped() || is_distinct) && has_join() && settings::enable_eager_aggregation()
}

/// A plan that aggregates below joins, if it is clearly cheaper than `plan`. The statement must be unplanned, and lock no rows.
pub fn cheaper_plan(statement: Ref<Query>, plan: Ref<PlannedStmt>, plan_query: PlanQuery) -> Option<Ref<PlannedStmt>> {
    if !estimates::has_expanding_join(plan)
        || !statement.levels().into_iter().any(may_concern)
        || !aggregates::may_split()
    {
        return None;
    }
    let copy = statement.copy();
    let mut is_changed = false;
    // Inner levels come first, because rewriting a level copies those within it.
    for level in copy.levels().into_iter().rev().filter(|level| may_concern(*level)) {
        if let Some(rewritten) = rewrite_level(level, plan_query) {
            level.assign(rewritten);
            is_changed = true;
        }
    }
    if !is_changed {
        return None;
    }
    let rewritten = plan_query(copy).filter(|other| estimates::is_clearly_cheaper(*other, plan))?;
    // Another role may lack EXECUTE on the aggregates that were replaced.
    set!(rewritten, dependsOnRole = true);
    Some(rewritten)
}

/// A copy of a level in which all inputs with enough duplicates are grouped.
fn rewrite_level(level: Ref<Query>, plan_query: PlanQuery) -> Option<Ref<Query>> {
    let query = rewrite::prepare(level)?;
    let mut inputs = join_tree::inputs(query)?;
    // The keys of an input do not depend on which other inputs are grouped.
    inputs.retain(|input| {
        let trial = rewrite::group_inputs(query, std::slice::from_ref(input));
        let entry = trial.and_then(|trial| trial.entry(input.index));
        entry.and_then(|entry| field!(entry.subquery)).is_some_and(|grouped| estimates::shrinks(grouped, plan_query))
    });
    if inputs.is_empty() {
        return None;
    }
    rewrite::group_inputs(query, &inputs)
}
