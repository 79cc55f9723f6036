//! Verifies the runs of a packed index, which amcheck's walk of the B-tree does not reach.

use super::{Packed, Run, corrupted};
use crate::pg::check_for_interrupts;
use crate::pg::memory::stack::check_depth;
use std::cmp::Ordering;

impl Packed<'_> {
    /// Reads every run past the cache, and raises an error unless the entries are sorted by today's collations and
    /// operator classes. It holds one run per level.
    pub fn verify(&self) {
        self.verify_subtree(self.header.root, &mut None);
    }

    /// Returns the run at `offset`.
    fn verify_subtree(&self, offset: u64, previous_leaf: &mut Option<Run>) -> Run {
        check_depth();
        check_for_interrupts();
        let run = self.read_run(offset);
        if run.child(0).is_none() {
            self.verify_leaf(offset, &run, previous_leaf.as_ref());
            *previous_leaf = Some(run.clone());
            return run;
        }
        for at in 0..run.len() {
            // Children are written before their parent.
            let Some(child_offset) = run.child(at).filter(|child| *child < offset) else {
                corrupted(self.index, format!("The run at offset {offset} has an invalid link."));
            };
            let child = self.verify_subtree(child_offset, previous_leaf);
            if self.compare(&run, at, &child, 0).is_ne() {
                corrupted(self.index, format!("The run at offset {child_offset} does not match its parent."));
            }
        }
        run
    }

    fn verify_leaf(&self, offset: u64, leaf: &Run, previous: Option<&Run>) {
        let follows_previous = previous.is_none_or(|run| self.compare(run, run.len() - 1, leaf, 0).is_lt());
        let is_sorted = (1..leaf.len()).all(|at| self.compare(leaf, at - 1, leaf, at).is_lt());
        if !follows_previous || !is_sorted {
            corrupted(
                self.index,
                format!("The entries at offset {offset} are out of order, as after a change of collation."),
            );
        }
    }

    fn compare(&self, left: &Run, left_at: usize, right: &Run, right_at: usize) -> Ordering {
        let keys = self.index.compare(&left.entry(left_at), &right.entry(right_at));
        keys.then_with(|| left.row(left_at).cmp(&right.row(right_at)))
    }
}
