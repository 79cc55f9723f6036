//! TRUNCATE triggers that fire later than PostgreSQL would fire them, or not at all.
//!
//! They are disabled in the catalog while the statement runs. No other session can tell, because TRUNCATE locks the tables
//! exclusively, and an error rolls the change back.

use crate::node::Ref;
use crate::pg_sys::{self, Oid};
use crate::{LockMode, OpenRel, compat, server};
use std::ffi::{CStr, CString, c_char};

/// Disabled triggers, each with its table and its former `tgenabled`, in firing order.
#[derive(Default)]
pub struct Suspended(Vec<(Oid, CString, c_char)>);

impl Suspended {
    /// Locks the tables of a statement, and disables the user's TRUNCATE triggers that `select` picks by their table and by whether
    /// they are BEFORE triggers.
    pub fn begin(statement: Ref<pg_sys::TruncateStmt>, select: impl Fn(Oid, bool) -> bool) -> Self {
        let mut found = Vec::new();
        // SAFETY: a trigger descriptor has `numtriggers` entries, and no invalidation is processed while
        // they are copied.
        unsafe {
            for table in super::tables(statement) {
                let Some(open) = OpenRel::locked(table) else { continue };
                let Some(all) = (*open.rel().raw()).trigdesc.as_ref() else { continue };
                for trigger in std::slice::from_raw_parts(all.triggers, all.numtriggers as usize) {
                    let is = |kind| trigger.tgtype as u32 & kind != 0;
                    if is(pg_sys::TRIGGER_TYPE_TRUNCATE) && !trigger.tgisinternal {
                        let entry = (table, CStr::from_ptr(trigger.tgname).to_owned(), trigger.tgenabled);
                        found.push((entry, is(pg_sys::TRIGGER_TYPE_BEFORE)));
                    }
                }
            }
        }
        found.retain(|((table, ..), is_before)| select(*table, *is_before));
        found.iter().for_each(|((table, name, _), _)| set_state(*table, name, pg_sys::TRIGGER_DISABLED as c_char));
        Self(found.into_iter().map(|(entry, _)| entry).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn restore(&self) {
        self.0.iter().for_each(|(table, name, state)| set_state(*table, name, *state));
    }

    // PRIVATE: [executor] Fires AFTER TRUNCATE triggers with an executor state that only lists their table.
    // Check: `ExecuteTruncateGuts`, `ExecGetTriggerResultRel`.
    /// Fires the AFTER TRUNCATE triggers of the tables, once they are restored.
    pub fn fire(&self) {
        for triggers in self.0.chunk_by(|a, b| a.0 == b.0) {
            let Some(table) = OpenRel::locked(triggers[0].0) else { continue };
            let mut target = pg_sys::ResultRelInfo::default();
            // SAFETY: the steps of ExecuteTruncateGuts. The table stays open, and `target` outlives the executor state that lists it.
            unsafe {
                pg_sys::AfterTriggerBeginQuery();
                let executor = pg_sys::CreateExecutorState();
                pg_sys::InitResultRelInfo(&raw mut target, table.rel().raw(), 0, std::ptr::null_mut(), 0);
                (*executor).es_opened_result_relations = compat::list([&raw mut target]);
                pg_sys::ExecASTruncateTriggers(executor, &raw mut target);
                pg_sys::AfterTriggerEndQuery(executor);
                pg_sys::FreeExecutorState(executor);
            }
        }
    }
}

/// Sets `tgenabled` of a statement trigger, which has no clones on partitions.
fn set_state(table: Oid, name: &CStr, state: c_char) {
    let open = OpenRel::table(table, LockMode::NoLock);
    compat::trigger_state::set(open.rel(), name, state);
    server::next_command();
}
