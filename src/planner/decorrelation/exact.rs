//! Decorrelates a subquery that can fail, so that it evaluates nothing that PostgreSQL would not.
//!
//! The domain has exactly the keys that PostgreSQL runs the subquery for. Conditions that can fail are tested after all others.

use super::domain::{Extent, is_stored};
use super::keys::{Key, is_correlated, substitute};
use super::level::Level;
use super::safety::cannot_fail;
use super::site::Site;
use super::trees::{add_conditions, conditions, hoist_conditions, in_order, link, outer_columns};
use crate::pg::catalog;
use crate::pg::node::construct::{all_of, and, boolean, from};
use crate::pg::node::infallible::compares;
use crate::pg::node::{Nil, NodeRef, Ref, SubLinkKind, case_when, children, nodes, set};
use crate::pg::pg_sys::{FromExpr, Query};

/// Whether a condition fails for all rows of the subquery or for none, as `t.k = o.k + 1`.
fn fails_by_key_only(condition: NodeRef) -> bool {
    let is_safe = |side: &NodeRef| cannot_fail(*side) || !(side.has_columns() || side.has_sublinks());
    let clause = condition.as_op().filter(|clause| compares(clause.opno));
    clause.and_then(Ref::operands).is_some_and(|sides| sides.iter().all(is_safe))
}

/// What PostgreSQL orders the conditions of a scan by. `None` unless all parts have the default cost.
fn call_count(condition: NodeRef) -> Option<usize> {
    let mut functions = Vec::new();
    condition.walk(|node| functions.extend(node.functions()));
    (!condition.has_sublinks() && functions.iter().all(|it| catalog::is_builtin(*it))).then_some(functions.len())
}

/// A copy of a subquery's FROM with other conditions, and without outputs.
fn input_of(query: Ref<Query>, tree: Ref<FromExpr>, conditions: &[NodeRef]) -> Ref<Query> {
    let input = query.select_with_privileges(from(children!(tree.fromlist), conditions.iter().copied()).copy());
    set!(input, rtable = nodes!(query.rtable).copy(), cteList = nodes!(query.cteList).copy());
    set!(input, hasSubLinks = query.hasSubLinks);
    input
}

impl Level<'_> {
    /// Unless it `reads_all` of its input in each execution, only expressions of outer columns may fail.
    pub fn find_exact_keys(
        &mut self,
        query: Ref<Query>,
        tree: Ref<FromExpr>,
        site: &Site,
        reads_all: bool,
    ) -> Option<Vec<Key>> {
        if !site.is_exhaustive || !query.groupClause.is_null() || query.node().is_volatile() {
            return None;
        }
        hoist_conditions(tree, &|_| true);
        let is_scan = matches!(children!(tree.fromlist)[..], [only] if only.as_table_ref().is_some());
        let has_safe_input = self.can_precompute(input_of(query, tree, &[]));
        let is_input_allowed = has_safe_input || (reads_all && is_scan && self.reads_stored_cte(query));
        if !is_input_allowed {
            return None;
        }
        let (mut guards, mut risky): (Vec<_>, Vec<_>) = conditions(tree.node()).into_iter().partition(|condition| {
            // The subqueries of a condition can read CTEs.
            cannot_fail(*condition)
                && (!condition.has_sublinks() || self.can_precompute(input_of(query, tree, &[*condition])))
        });
        if risky.len() > 1 && !(is_scan && risky.iter().all(|condition| call_count(*condition).is_some())) {
            return None;
        }
        risky.sort_by_key(|condition| call_count(*condition));
        if reads_all {
            self.statement.exact.push(query);
        } else if !risky.iter().all(|it| fails_by_key_only(*it)) || !self.is_safe_without_where(query, tree) {
            return None;
        }
        if risky.is_empty()
            && has_safe_input
            && let Some(keys) = substitute(query, tree)
        {
            self.restrict(query, site, &keys, Extent::Exact)?;
            return Some(keys);
        }

        // A gate is tested once, before anything else.
        let mut gates = Vec::new();
        let mut needs_outer_rows = !has_safe_input;
        if let Some(&first) = risky.first().filter(|_| !guards.iter().any(|guard| is_correlated(*guard))) {
            let input = input_of(query, tree, &guards);
            if fails_by_key_only(first) && has_safe_input && outer_columns(input).is_empty() {
                // It can be the join condition, as long as there is any row to join.
                input.node().shift_levels(1, 1);
                gates.push(input);
                guards.push(risky.remove(0));
            } else if guards.is_empty() && is_scan && !fails_by_key_only(first) {
                needs_outer_rows = true;
                guards.push(risky.remove(0));
            } else if guards.is_empty() || fails_by_key_only(first) {
                return None;
            } else {
                needs_outer_rows = true;
            }
        }
        if needs_outer_rows {
            gates.push(self.domain(site, &[], Extent::Exact)?);
        }
        // In whichever order PostgreSQL tests them, it evaluates a condition for the rows that pass all others.
        let guard = and(guards.iter().map(|condition| condition.copy()));
        let guarded = in_order(risky).map(|last| case_when(guard, Some(last), boolean(false)));
        set!(tree, quals = all_of(guards.into_iter().chain(guarded)));
        set!(query, hasSubLinks = query.hasSubLinks || !gates.is_empty());
        add_conditions(tree, gates.into_iter().map(|rows| link(SubLinkKind::Exists, rows)));
        self.join_domain(query, site, true)
    }

    fn is_safe_without_where(&mut self, query: Ref<Query>, tree: Ref<FromExpr>) -> bool {
        let (copy, unfiltered) = (query.shallow_copy(), tree.shallow_copy());
        set!(unfiltered, quals = Nil);
        set!(copy, jointree = unfiltered);
        self.can_precompute(copy.copy())
    }

    fn reads_stored_cte(&self, query: Ref<Query>) -> bool {
        query.entries().any(|entry| self.statement.nesting.cte(query, entry).is_some_and(is_stored))
    }
}
