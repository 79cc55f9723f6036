//! The triggers of a table, and the levels of the AFTER trigger queue.

use crate::Rel;
use crate::executor::Executor;
use crate::node::{Command, NodeRef};
use crate::pg_sys::{self, TriggerDesc};

/// A copy of a trigger's definition. Its pointers must not be followed, because any catalog lookup can free their targets.
#[derive(Clone, Copy)]
pub struct Trigger(pub pg_sys::Trigger);

impl std::ops::Deref for Trigger {
    type Target = pg_sys::Trigger;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Trigger {
    fn has(&self, flag: u32) -> bool {
        self.tgtype & flag as i16 != 0
    }

    pub fn is_per_row(&self) -> bool {
        self.has(pg_sys::TRIGGER_TYPE_ROW)
    }

    pub fn is_before(&self) -> bool {
        self.has(pg_sys::TRIGGER_TYPE_BEFORE)
    }

    /// Whether it fires for a command under any `session_replication_role`.
    pub(crate) fn may_fire_on(&self, command: Command) -> bool {
        let event = match command {
            Command::Insert => pg_sys::TRIGGER_TYPE_INSERT,
            Command::Update => pg_sys::TRIGGER_TYPE_UPDATE,
            Command::Delete => pg_sys::TRIGGER_TYPE_DELETE,
            _ => return false,
        };
        self.has(event) && self.tgenabled as u8 != pg_sys::TRIGGER_DISABLED
    }

    /// Whether it implements a foreign key on the referenced table.
    pub fn is_referenced_side(&self) -> bool {
        // SAFETY: the function only compares an OID with constants.
        unsafe { pg_sys::RI_FKey_trigger_type(self.tgfoid) == pg_sys::RI_TRIGGER_PK as i32 }
    }

    /// Whether it implements CASCADE, SET NULL or SET DEFAULT.
    pub fn is_referential_action(&self) -> bool {
        let checks = [
            pg_sys::F_RI_FKEY_NOACTION_DEL,
            pg_sys::F_RI_FKEY_NOACTION_UPD,
            pg_sys::F_RI_FKEY_RESTRICT_DEL,
            pg_sys::F_RI_FKEY_RESTRICT_UPD,
        ];
        self.is_referenced_side() && !checks.contains(&self.tgfoid.to_u32())
    }

    /// Whether it checks a foreign key after an UPDATE of the referencing table.
    pub fn checks_updated_reference(&self) -> bool {
        self.tgfoid.to_u32() == pg_sys::F_RI_FKEY_CHECK_UPD
    }

    /// All triggers of a table, including those of constraints.
    pub fn all_of(table: Rel) -> Vec<Self> {
        let Some(all) = descriptor(table) else { return Vec::new() };
        // SAFETY: the open table's array has `numtriggers` elements, which are copied before any catalog lookup.
        unsafe { std::slice::from_raw_parts(all.triggers, all.numtriggers as usize) }
            .iter()
            .copied()
            .map(Self)
            .collect()
    }

    /// The row triggers that may fire for any of these commands, with their WHEN conditions.
    pub fn per_row_of(table: Rel, commands: &[Command]) -> Vec<(Self, Option<NodeRef>)> {
        let is_wanted =
            |trigger: &Self| trigger.is_per_row() && commands.iter().any(|command| trigger.may_fire_on(*command));
        let with_condition = |trigger: Self| {
            // SAFETY: `tgqual` is a serialized expression, and no catalog lookup has happened since the trigger was copied.
            let parse = || unsafe { NodeRef::new(pg_sys::stringToNode(trigger.tgqual)) };
            (trigger, (!trigger.tgqual.is_null()).then(parse).flatten())
        };
        Self::all_of(table).into_iter().filter(is_wanted).map(with_condition).collect()
    }
}

fn descriptor(table: Rel) -> Option<TriggerDesc> {
    // SAFETY: the table is open, so `trigdesc` is null or its descriptor.
    unsafe { (*table.raw()).trigdesc.as_ref() }.copied()
}

pub fn has_transition_tables(table: Rel) -> bool {
    descriptor(table).is_some_and(|all| {
        all.trig_insert_new_table || all.trig_delete_old_table || all.trig_update_old_table || all.trig_update_new_table
    })
}

/// An open query level of the AFTER trigger queue. It must be ended in its own subtransaction, unless that aborts.
#[must_use]
pub struct TriggerLevel(());

impl TriggerLevel {
    pub fn begin() -> Self {
        // SAFETY: it only increments the queue's depth, which an abort restores.
        unsafe { pg_sys::AfterTriggerBeginQuery() };
        Self(())
    }

    /// Fires the triggers that are not deferred. Without an executor state, PostgreSQL creates one for them.
    pub fn end(self, executor: Option<Executor>) {
        // SAFETY: this value stands for one open level, and is consumed. The state is null or live.
        unsafe { pg_sys::AfterTriggerEndQuery(executor.map_or(std::ptr::null_mut(), Executor::raw)) }
    }
}
