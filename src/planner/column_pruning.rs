//! Replaces the unused outputs of CTEs by NULL. PostgreSQL does that for subqueries, but materializes every column of a CTE.

use super::nesting::Nesting;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, field, set};
use crate::pg::pg_sys::{self, Query, TargetEntry, Var};
use std::collections::{BTreeMap, BTreeSet};

struct Liveness<'a> {
    nesting: &'a Nesting,
    /// Removable outputs to which no reference has been found.
    unused: BTreeMap<(*mut Query, i16), Ref<TargetEntry>>,
    /// Removable outputs and the alias lists of joins, which count only if something refers to them.
    deferred: BTreeSet<*mut pg_sys::Node>,
}

/// Removing a subquery would also remove the privilege checks of its tables.
fn is_removable(output: Ref<TargetEntry>) -> bool {
    output.ressortgroupref == 0 && !output.value().is_volatile() && !output.value().has_sublinks()
}

/// Changes a statement that has not been planned. Returns whether any output was removed.
pub fn prune(statement: Ref<Query>, nesting: &Nesting) -> bool {
    let mut liveness = Liveness { nesting, unused: BTreeMap::new(), deferred: BTreeSet::new() };
    for level in statement.levels().into_iter().filter(|level| level.setOperations.is_null()) {
        for entry in level.entries() {
            liveness.deferred.insert(entry.joinaliasvars.cast());
            let is_plain =
                |source: &Ref<Query>| source.is_select() && source.setOperations.is_null() && !source.hasTargetSRFs;
            let Some(source) = nesting.source(level, entry).filter(is_plain) else { continue };
            for output in source.outputs().filter(|output| is_removable(*output)) {
                liveness.unused.insert((source.raw(), output.resno), output);
                liveness.deferred.insert(output.raw().cast());
            }
        }
    }
    liveness.visit(statement.node(), statement);
    for output in liveness.unused.values() {
        set!(*output, expr = output.value().as_null());
    }
    !liveness.unused.is_empty()
}

impl Liveness<'_> {
    fn visit(&mut self, node: NodeRef, level: Ref<Query>) {
        stack::check_depth();
        if let Some(column) = node.as_var() {
            self.mark(column, level);
        } else if !self.deferred.contains(&node.raw()) {
            node.for_each_child(|child| self.visit(child, node.cast().unwrap_or(level)));
        }
    }

    fn mark(&mut self, column: Ref<Var>, level: Ref<Query>) -> Option<()> {
        let level = self.nesting.ancestor(level, column.varlevelsup)?;
        let entry = level.entry(column.varno)?;
        let source = self.nesting.source(level, entry);
        let aliases = field!(entry.joinaliasvars);
        let count = aliases.or_else(|| source.and_then(|source| field!(source.targetList)))?.length as i16;
        for number in if column.varattno == 0 { 1..=count } else { column.varattno..=column.varattno } {
            if let Some(alias) = aliases.and_then(|aliases| aliases.member(number.into())) {
                self.visit(alias, level);
            } else if let Some(source) = source
                && let Some(output) = self.unused.remove(&(source.raw(), number))
            {
                self.visit(output.value(), source);
            }
        }
        Some(())
    }
}
