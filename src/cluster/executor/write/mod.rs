//! INSERT, UPDATE, DELETE, MERGE and COPY on distributed and reference tables.
//!
//! The planner replaces ModifyTable with a ClusterWrite node, described by a [`write_plan`]. [`execute`] runs it: each node concerned, the
//! coordinator included, executes [`fragment`]s, which are statements for its own shards. A [`scope`] makes several fragments behave as
//! one statement, and [`participant`] is its counterpart on the receiving node. Changes to [`reference`] tables are computed on the
//! coordinator and replicated as rows.

pub mod copy;
mod cursor_location;
pub mod cursors;
mod dispatch;
mod distribution_key;
pub(in crate::cluster) mod errors;
pub(in crate::cluster) mod execute;
pub(in crate::cluster) mod fragment;
mod locality;
pub(in crate::cluster) mod participant;
pub(in crate::cluster) mod pushdown;
mod reference;
pub mod remote_actions;
mod row_store;
mod scope;
pub(in crate::cluster) mod target;
mod temporary_tables;
pub(in crate::cluster) mod transition;
pub(in crate::cluster) mod tree;
mod triggers;
pub(in crate::cluster) mod views;
pub(in crate::cluster) mod volatile;
pub(in crate::cluster) mod write_plan;

pub use participant::scope::{is_joining, join_statement};
pub use target::is_standalone;

use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::QueryDesc;

/// Registers the plan nodes. Once, in `_PG_init`.
pub fn register() {
    execute::register();
    crate::cluster::transaction::snapshot::register_writer(execute::reads::extend);
    participant::control::register();
    crate::cluster::participant::SCOPE_HANDLER.get_or_init(|| participant::control::execute_all);
}

/// Adapts a statement that has just started if it is a fragment. Above all, leaves out its statement triggers.
///
/// # Safety
/// `query` must have started, and not have run.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn adapt_fragment(query: *mut QueryDesc) {
    // SAFETY: the ExecutorStart hook passes its descriptor, which outlives this call.
    let query = unsafe { Ref::of(query) };
    let Some(top) = query.root_node() else { return };
    let is_in_remote_scope = participant::scope::after_start(query);
    participant::moved_rows::attach(query, top);
    if let Some(relation) = triggers::disable_in_fragment(top, Command::of(query.operation), is_in_remote_scope) {
        reference::capture::attach_to_fragment(relation, top.executor());
    }
}
