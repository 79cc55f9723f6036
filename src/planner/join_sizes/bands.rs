//! Estimates joins of points with a smaller table of intervals, such as price bands or a calendar.
//!
//! PostgreSQL expects a ninth of all pairs to pass `x >= low AND x < high`, however many intervals there are.

use crate::pg::node::build::Strategy;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, children, items, relids, set};
use crate::pg::pg_sys::RestrictInfo;

/// The assumed number of intervals that contain a point.
const OVERLAP: f64 = 2.0;

/// The operand from `points` of a clause between the two relations, and how it is compared.
fn point(clause: Ref<RestrictInfo>, points: PlannerRel) -> Option<(NodeRef, Strategy)> {
    let call = clause.condition().as_op().filter(|_| clause.can_join)?;
    let own = *children!(call.args).get(usize::from(relids!(clause.right_relids).is_subset(relids!(points.relids))))?;
    Strategy::of(call.node(), |operand| operand.is(own).then_some(operand))
        .map(|(operand, strategy, _)| (operand, strategy))
}

// PRIVATE: [planner] Overwrites the cached selectivities of join clauses.
// Check: `clause_selectivity_ext`.
/// Sets the cached selectivities of such pairs of clauses.
pub fn correct(root: Planner, relations: &[PlannerRel]) {
    for &intervals in relations.iter().filter(|rel| !rel.joininfo.is_null() && rel.rows > 9.0 * OVERLAP) {
        for &points in relations.iter().filter(|rel| !rel.joininfo.is_null() && rel.rows > intervals.rows) {
            let both = relids!(points.relids).union(relids!(intervals.relids));
            let clauses =
                items!(intervals.joininfo, RestrictInfo).filter(|clause| relids!(clause.clause_relids).is_subset(both));
            let bounds = Vec::from_iter(clauses.filter_map(|clause| Some((clause, point(clause, points)?))));
            let [(first, (a, a_strategy)), (second, (b, b_strategy))] = bounds[..] else { continue };
            let is_band = a.equals(b)
                && a_strategy.min(b_strategy) < Strategy::Equal
                && a_strategy.max(b_strategy) > Strategy::Equal;
            if !is_band || root.has_equijoin(points, intervals) {
                continue;
            }
            let is_semi = root.semi_and_anti_joins().next().is_some();
            for clause in [first, second] {
                set!(clause, norm_selec = (OVERLAP / intervals.rows).sqrt());
                if !is_semi {
                    set!(clause, outer_selec = clause.norm_selec);
                }
            }
        }
    }
}
