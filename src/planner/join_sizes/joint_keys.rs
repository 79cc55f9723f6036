//! Join selectivity for correlated columns.
//!
//! PostgreSQL multiplies the per-column selectivities, but a table cannot have more distinct combinations than rows:
//! 1,000 brands, 100 classes and 10 categories do not form a million combinations among 18,000 items. If the product
//! selects less than one row of the larger table, the columns are presented to the planner as a foreign key, which
//! gives exactly that selectivity.

use crate::pg::node::{Planner, PlannerRel, Ref, relids};
use crate::pg::pg_sys::{self, EquivalenceClass};

/// Adds a foreign key for each pair of relations whose join would be underestimated.
pub fn describe(root: Planner, relations: &[PlannerRel]) {
    let joining: Vec<_> = root.join_classes().collect();
    if joining.len() < 2 {
        return;
    }
    // The estimate of a decorrelated subquery is inflated on purpose, so that each outer row finds a group.
    let is_plain = |rel: &PlannerRel| rel.is_base() && rel.rows <= rel.tuples.max(1.0);
    let relations: Vec<_> =
        relations.iter().copied().filter(is_plain).filter(|rel| !is_semi_join_input(root, *rel)).collect();
    for (position, &first) in relations.iter().enumerate() {
        for &second in &relations[position + 1..] {
            let classes: Vec<_> =
                joining.iter().copied().filter(|class| class.mentions(first) && class.mentions(second)).collect();
            let (larger, smaller) = if first.tuples >= second.tuples { (first, second) } else { (second, first) };
            let values = classes
                .iter()
                .map(|&class| distinct_values(root, class, larger).max(distinct_values(root, class, smaller)));
            if (2..=pg_sys::INDEX_MAX_KEYS as usize).contains(&classes.len())
                && values.product::<f64>() > larger.tuples.max(1.0)
            {
                root.assume_matched_foreign_key(smaller.relid, larger.relid, &classes);
            }
        }
    }
}

/// Whether a relation is on the inner side of a semi or anti join. With a foreign key, PostgreSQL would expect every row to match.
fn is_semi_join_input(root: Planner, rel: PlannerRel) -> bool {
    root.semi_and_anti_joins().any(|join| relids!(join.syn_righthand).overlaps(relids!(rel.relids)))
}

/// Of a relation's member of an equivalence class.
fn distinct_values(root: Planner, class: Ref<EquivalenceClass>, rel: PlannerRel) -> f64 {
    class.member_of(rel).map_or(1.0, |member| root.distinct_estimate(member).0)
}
