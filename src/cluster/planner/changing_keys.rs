//! Keeps shards from being pruned by a value that the statement itself changes.
//!
//! PostgreSQL prunes by `tenant = current_setting(...)` once, when the executor starts. A table without shards is
//! searched with the current value each time that a subquery runs.

use super::function_effects::Settings;
use super::shippable::settings;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::node::{NodeList, NodeRef, Planner, Ref, child, copy_with, field, items, make, set};
use crate::pg::pg_sys::{BoolTestType, PlannerInfo, RelOptInfo, RestrictInfo};

/// Wraps such conditions in IS TRUE, which pruning does not look into. The shards have their own copies by now.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`, for a table that is partitioned by hash.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn prevent_pruning(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    // SAFETY: the pointer is null, or has a list of expressions for each column of the partition key.
    let Some(key) = (unsafe { rel.partexprs.as_ref().and_then(|first| NodeRef::members(*first).pop()) }) else {
        return;
    };
    let depends_on = |condition: Ref<RestrictInfo>, changed: &Settings| {
        child!(condition.clause).is_some_and(|clause| {
            clause.contains(&mut |node| node.equals(key)) && settings::depends_on(clause, changed)
        })
    };
    let conditions = Vec::from_iter(items!(rel.baserestrictinfo, RestrictInfo));
    let reads_setting = conditions.iter().any(|condition| depends_on(*condition, &Settings::any()));
    if !reads_setting || Distribution::of(root.entry(rel).relid).is_none() {
        return;
    }
    let changed = changed_settings(root);
    let conditions = conditions.into_iter().map(|condition| {
        if !depends_on(condition, &changed) {
            return condition;
        }
        let test =
            make!(BooleanTest, arg = child!(condition.clause), booltesttype = BoolTestType::IS_TRUE, location = -1);
        copy_with!(condition, clause = test.node())
    });
    set!(rel, baserestrictinfo = NodeList::of(conditions));
}

/// Subqueries that have been planned are no longer part of their parent's tree.
fn changed_settings(root: Planner) -> Settings {
    let enclosing = std::iter::successors(Some(root), |level| field!(level.parent_root));
    let planned = field!(root.glob).into_iter().flat_map(|global| items!(global.subroots, PlannerInfo));
    let mut changed = Settings::default();
    for level in enclosing.chain(planned) {
        changed.add(&settings::changed_by(level.query().node()));
    }
    changed
}
