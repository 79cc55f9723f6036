//! At cluster version 1, each node runs the foreign key actions for its own shards, so their statement triggers fire once per node.
//! Their writes to other nodes would be repeated, and are refused.

use crate::cluster::executor::write::errors::unsupported;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::error::OrochiError;
use crate::pg::node::Command;
use crate::pg::pg_sys::{Oid, TriggerDesc};
use crate::pg::session_state::Scoped;
use std::cell::Cell;

thread_local! {
    /// While the triggers of a scope fire: whether they have queued such statement triggers.
    static IS_REPEATED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// The triggers of another node's statement fire until the result is dropped.
pub fn begin_firing() -> impl Drop {
    Scoped::set(&IS_REPEATED, Some(false))
}

/// A foreign key action has started.
pub fn note_action(table: Oid, operation: Command, triggers: &TriggerDesc) {
    let fires = match operation {
        Command::Delete => triggers.trig_delete_before_statement || triggers.trig_delete_after_statement,
        _ => triggers.trig_update_before_statement || triggers.trig_update_after_statement,
    };
    if fires && matches!(Distribution::of(table), Some(Distribution::Hash { shards: 2.., .. })) {
        IS_REPEATED.set(IS_REPEATED.get().map(|_| true));
    }
}

pub fn check_remote_write(table: Oid) -> Result<(), OrochiError> {
    if IS_REPEATED.get() != Some(true) {
        return Ok(());
    }
    let detail = "A foreign key action fires statement triggers once on each node, which would repeat the write.";
    Err(unsupported("modify distributed", table, detail, "Use row triggers on the referencing table."))
}
