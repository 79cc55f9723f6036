//! Internal row triggers. Neither psql nor pg_dump shows them, and they fire whatever `session_replication_role` is.

use crate::Rel;
use crate::pg_sys::{self, Oid};

/// Calls `function` after each inserted, updated or deleted row. Waits for the table's writers.
pub fn create(table: Oid, function: Oid) {
    let mut statement = pg_sys::CreateTrigStmt {
        type_: pg_sys::NodeTag::T_CreateTrigStmt,
        trigname: c"orochi".as_ptr().cast_mut(),
        row: true,
        timing: pg_sys::TRIGGER_TYPE_AFTER as i16,
        events: (pg_sys::TRIGGER_TYPE_INSERT | pg_sys::TRIGGER_TYPE_UPDATE | pg_sys::TRIGGER_TYPE_DELETE) as i16,
        ..Default::default()
    };
    let (none, always) = (pg_sys::InvalidOid, pg_sys::TRIGGER_FIRES_ALWAYS as std::ffi::c_char);
    // SAFETY: the table and the function are given by OID, so the statement needs no names for them. It is only read.
    unsafe {
        pg_sys::CreateTriggerFiringOn(
            &mut statement,
            std::ptr::null(),
            table,
            none,
            none,
            none,
            function,
            none,
            std::ptr::null_mut(),
            true,
            false,
            always,
        );
        pg_sys::CommandCounterIncrement();
    }
}

/// Whether a table has such a trigger, and it is enabled.
pub fn exists(table: Rel, function: Oid) -> bool {
    // SAFETY: the table is open, and its descriptor has this many triggers.
    let triggers = unsafe {
        (*table.raw())
            .trigdesc
            .as_ref()
            .map_or(&[][..], |all| std::slice::from_raw_parts(all.triggers, all.numtriggers as usize))
    };
    triggers.iter().any(|trigger| trigger.tgfoid == function && trigger.tgenabled as u8 == pg_sys::TRIGGER_FIRES_ALWAYS)
}

/// Starts the names of the triggers of continuous aggregates. They are not internal, so that pg_dump writes them.
pub const INVALIDATION_PREFIX: &str = "orochi_aggregate_";

/// Whether a trigger only logs invalidations for a continuous aggregate.
pub fn is_invalidation(trigger: &pg_sys::Trigger) -> bool {
    trigger.tgfoid == crate::catalog::Function::find(c"orochi_internal", c"invalidate_aggregates", &[])
}
