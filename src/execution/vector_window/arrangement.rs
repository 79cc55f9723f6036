//! The grouping and order that a VectorSort leaves its rows in, traced up to later windows.
//!
//! Pathkeys cannot say that partitions are contiguous but unordered, or that each is in one process.

use super::node;
use crate::execution::vector_sort::keys::KeyPlan;
use crate::execution::vector_sort::path::as_sort;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, PathView, Ref, field};
use crate::pg::pg_sys::Path;

pub struct Arrangement {
    /// Columns of the path's target.
    pub keys: Vec<KeyPlan>,
    /// The number of leading keys that are grouped, but not sorted.
    pub hashed: usize,
}

/// The input of a path that keeps the order of rows, and keeps them in their process.
fn ordered_input(path: Ref<Path>) -> Option<Ref<Path>> {
    match path.view() {
        PathView::ProjectionPath(path) => field!(path.subpath),
        PathView::SubqueryScanPath(path) => field!(path.subpath),
        PathView::WindowAggPath(path) => field!(path.subpath),
        _ => path.as_custom(&node::PATH_TYPE.methods.0)?.child(0),
    }
}

impl Arrangement {
    pub fn of(path: Ref<Path>) -> Option<Self> {
        stack::check_depth();
        let (below, input) = match as_sort(path) {
            Some(_) if path.parallel_workers > 0 && !path.parallel_aware => return None,
            Some((plan, input)) => (Self { keys: plan.keys, hashed: plan.hashed }, input),
            None => ordered_input(path).and_then(|input| Some((Self::of(input)?, input)))?,
        };
        let (inputs, outputs, rel) = (input.target().expressions(), path.target().expressions(), field!(path.parent)?);
        let is_column = |output: &NodeRef, column: usize| match path.view() {
            PathView::SubqueryScanPath(_) => output.as_var().is_some_and(|var| {
                var.varno == rel.index()
                    && var.varattno as usize == column + 1
                    && var.varcollid == inputs[column].collation()
            }),
            _ => output.has_same_value(inputs[column]),
        };
        let translate = |key: &KeyPlan| {
            Some(KeyPlan { column: outputs.iter().position(|output| is_column(output, key.column))?, ..*key })
        };
        Some(Self { keys: below.keys.iter().map_while(translate).collect(), hashed: below.hashed })
    }

    /// Whether it suits a window whose first `partitioned` keys are those of PARTITION BY.
    pub fn satisfies(&self, keys: &[KeyPlan], partitioned: usize) -> bool {
        let Some((groups, order)) = self.keys.split_at_checked(partitioned) else { return false };
        let is_subset = |some: &[KeyPlan], all: &[KeyPlan]| {
            some.iter().all(|a| all.iter().any(|b| (a.column, a.operator) == (b.column, b.operator)))
        };
        self.hashed <= partitioned
            && is_subset(groups, &keys[..partitioned])
            && is_subset(&keys[..partitioned], groups)
            && order.starts_with(&keys[partitioned..])
    }
}
