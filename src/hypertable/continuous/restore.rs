//! Lets a restore load an aggregate whose triggers and state row already exist, as in `pg_restore --data-only`.
//!
//! The dumped state replaces one without history. The dump's source rows may then fall into sealed buckets, which already count them.

use super::aggregate::{self, Aggregate};
use super::parse_tree::relation;
use super::{state, triggers};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant;
use crate::hypertable::settings;
use crate::hypertable::span::Span;
use crate::partitioning::parts;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::node::{Ref, field};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::{self, restored};
use crate::pg::storage::locks::Lock;
use crate::pg::{LockMode, OidExt, partition, spi};
use pgrx::pg_guard;
use std::cell::RefCell;

/// The session that has loaded a state table holds this lock, for the other jobs of a parallel restore.
const STATE_LOCK_CLASS: u16 = 91;

thread_local! {
    /// The state tables that this session has loaded. Like their session locks, entries survive a rollback.
    static LOADED: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
}

/// # Safety
/// `statement` must be the utility hook's.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_copy(statement: *mut pg_sys::CopyStmt) {
    // SAFETY: the hook's statement is well-formed.
    let statement = unsafe { Ref::of(statement) };
    if statement.is_from {
        relation(field!(statement.relation)).and_then(before_load);
    }
}

/// # Safety
/// `query` must be an INSERT that is about to be planned.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_insert(query: *mut pg_sys::Query) {
    // SAFETY: a query is well-formed until the planner modifies it.
    let query = unsafe { Ref::of(query) };
    query.entry(query.resultRelation).and_then(|entry| before_load(entry.relid));
}

fn state_lock(aggregate: &Aggregate) -> Lock {
    Lock::advisory(STATE_LOCK_CLASS).with_key(aggregate.state)
}

fn has_history(aggregate: &Aggregate) -> bool {
    !state::ranges(aggregate, "sealed").is_empty()
}

fn before_load(target: Oid) -> Option<()> {
    let table = partition::topmost(target).unwrap_or(target);
    if participant::is_internal() || server::binary_upgrade() || aggregate::scan_function().is_invalid() {
        return None;
    }
    let (part_of, has_parts) = (Aggregate::of_part(table), parts::has_parts(table));
    if (has_parts || part_of.is_some()) && server::owns(table) {
        restored::hold_back_jobs(relations::class(table)?.relowner);
    }
    match part_of {
        Some(aggregate) if aggregate.state == table && server::owns(table) && !has_history(&aggregate) => {
            discard_state(&aggregate)
        }
        None if has_parts && map::cluster_version() >= Version::V2 => {
            // Rows from another dump than the history would be lost like any other write.
            let is_from_this_dump = |aggregate: &Aggregate| {
                LOADED.with_borrow(|loaded| loaded.contains(&aggregate.state))
                    || state_lock(aggregate).is_held_by_others()
            };
            let aggregates = triggers::aggregates_on(table);
            settings::set_restoring_history(
                aggregates.iter().all(|found| !has_history(found) || is_from_this_dump(found)),
            );
        }
        _ => {}
    }
    Some(())
}

fn discard_state(aggregate: &Aggregate) {
    state_lock(aggregate).acquire_for_session(LockMode::Share);
    LOADED.with_borrow_mut(|loaded| loaded.push(aggregate.state));
    if state::token(aggregate).is_some() {
        aggregate.as_owner(|| spi::run(&format!("DELETE FROM {} WHERE isempty(sealed)", sql_name(aggregate.state))));
    }
    // The dumped state knows nothing of the rows that were here before.
    if triggers::are_installed(aggregate) {
        state::invalidate(aggregate, &Span::ALL.into(), None);
    }
}
