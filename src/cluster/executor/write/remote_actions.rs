//! The statement triggers of foreign key actions that other nodes have run for a statement of this backend.
//!
//! Those nodes finish their cascades before the local ones begin. So each local action postpones the AFTER triggers of the tables that it
//! may cascade to, by queueing them again, which cancels the earlier events.

use super::target::{self, UserTriggers};
use super::triggers::Triggers;
use crate::cluster::sys::trigger_depth;
use crate::pg::executor::Executor;
use crate::pg::memory::Context;
use crate::pg::node::{Command, Ref, items};
use crate::pg::pg_sys::{Oid, QueryDesc};
use crate::pg::statement;
use crate::pg::statement::standalone::with_executor;
use crate::pg::transaction::ids::SubXid;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::ffi::CString;

/// A foreign key action that is about to run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Action {
    pub deletes: bool,
    /// The UPDATE OF triggers whose columns it assigns.
    pub column_triggers: Vec<CString>,
}

#[derive(Clone, PartialEq)]
struct Queued {
    table: Oid,
    action: Action,
    /// That of the statement's local actions.
    trigger_depth: u32,
    subtransaction: SubXid,
}

thread_local! {
    static QUEUED: RefCell<Vec<Queued>> = const { RefCell::new(Vec::new()) };
}

/// Forgets the actions of a failed statement, when the memory of its subtransaction is freed.
struct Forget(SubXid);

impl Drop for Forget {
    fn drop(&mut self) {
        QUEUED.with_borrow_mut(|all| all.retain(|queued| queued.subtransaction != self.0));
    }
}

impl Action {
    /// Fires the BEFORE triggers of a locked table unless the statement has done so, and queues the AFTER triggers.
    pub fn begin(self, table: Oid) {
        self.with_triggers(table, Triggers::before);
        self.with_triggers(table, Triggers::after);
        let subtransaction = SubXid::current();
        Context::subtransaction().own(Forget(subtransaction));
        remember(Queued { table, action: self, trigger_depth: trigger_depth::current(), subtransaction });
    }

    fn with_triggers(&self, table: Oid, body: fn(&Triggers)) {
        let (open, command) = (target::open(table), if self.deletes { Command::Delete } else { Command::Update });
        with_executor(|executor| body(&Triggers::without_plan(executor, open.rel(), command, &self.column_triggers)));
    }
}

fn remember(queued: Queued) {
    QUEUED.with_borrow_mut(|all| all.extend((!all.contains(&queued)).then_some(queued)));
}

/// Whether [`after_finish`] has to be called. Raises nothing.
#[inline]
pub fn are_queued() -> bool {
    QUEUED.with_borrow(|all| !all.is_empty())
}

/// # Safety
/// `query` must have finished, and not have ended.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn after_finish(query: *mut QueryDesc) {
    // SAFETY: the query has not ended, so its descriptor still has its plan and its executor state.
    let (plan, executor) = unsafe { (Ref::of((*query).plannedstmt), Executor::of((*query).estate)) };
    let has_fired = !executor.flags().skips_triggers();
    let is_action = !has_fired && plan.command() != Command::Select && !statement::is_deparsed(plan.stmt_location);
    if !has_fired && !is_action {
        return;
    }
    let trigger_depth = trigger_depth::current();
    let own = QUEUED.with_borrow_mut(|all| Vec::from_iter(all.extract_if(.., |it| it.trigger_depth > trigger_depth)));
    let Some(entry) = items!(plan.rtable, RangeTblEntry).next().filter(|_| is_action) else { return };
    // An action on a reference table has remote actions too. Their triggers belong to the enclosing statement, like its own.
    own.into_iter().for_each(|queued| remember(Queued { trigger_depth, ..queued }));
    let reached = UserTriggers::of(target::open(entry.relid).rel()).cascades_to;
    for queued in QUEUED.with_borrow(Clone::clone) {
        if queued.trigger_depth == trigger_depth && queued.table != entry.relid && reached.contains(&queued.table) {
            queued.action.with_triggers(queued.table, Triggers::after);
        }
    }
}
