//! Statements that read a setting which they change themselves.
//!
//! `current_setting` is STABLE, so it is normally evaluated once. One server evaluates it for each row, and applications rely on that to
//! count rows, or to pass a value from a trigger to RETURNING.

use super::{Shippability, hoisting, of_node};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::planner::function_effects::{Effects, Settings};
use crate::pg::node::{NodeRef, View};

/// The settings that evaluating a tree may change.
pub fn changed_by(tree: NodeRef) -> Settings {
    let mut changed = Settings::default();
    tree.walk(|node| Effects::of_node(node).for_each(|effects| changed.add(&effects.changed_settings)));
    changed
}

/// Whether the value of a tree may depend on one of these settings.
pub fn depends_on(tree: NodeRef, settings: &Settings) -> bool {
    // The role, the time zone and the output styles are read implicitly.
    let reads_builtin = |node: NodeRef| {
        matches!(node.view(), View::SQLValueFunction(_))
            || hoisting::is_stable_call(node) && of_node(node) <= Shippability::Formatting
    };
    !settings.0.is_empty()
        && tree.contains(&mut |node| {
            Effects::of_node(node).any(|effects| effects.read_settings.overlaps(settings))
                || !settings.are_custom() && reads_builtin(node)
        })
}

/// The class of a call of `current_setting` or `set_config`. Custom settings are forwarded to participants, which report their changes.
pub(super) fn of_call(node: NodeRef) -> Option<Shippability> {
    let Effects { read_settings, changed_settings, .. } = Effects::of_setting_call(node)?;
    let is_reported = changed_settings.0.is_empty() || map::cluster_version() >= Version::V2;
    Some(match read_settings.are_custom() && changed_settings.are_custom() && is_reported {
        true => Shippability::NodeDependent,
        false => Shippability::CoordinatorOnly,
    })
}

/// Whether a statement reads a setting that it changes. Its subqueries must then run when PostgreSQL would run them.
#[pgrx::pg_guard]
pub extern "C-unwind" fn are_reread_by(statement: NodeRef) -> bool {
    depends_on(statement, &changed_by(statement))
}
