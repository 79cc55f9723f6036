//! Keeps the copies of a single-counter sequence [parked](sequence_home) when a statement rewrites them.

use crate::cluster::session::sequences::not_redirected;
use crate::cluster::tables::ddl::named;
use crate::cluster::tables::ddl_propagation::run_on;
use crate::cluster::tables::{SYSTEM, sequences};
use crate::cluster::{connection, sequence_home};
use crate::pg::OpenRel;
use crate::pg::catalog::relations;
use crate::pg::compat::{locks, pointers};
use crate::pg::error::{OrRaise, error_fields};
use crate::pg::pg_sys::{self, AlterSeqStmt, DefElem, PlannedStmt};
use pgrx::pg_guard;
use std::ffi::CStr;

/// The statement to execute instead. A parked copy is restarted, because its position need not fit the new range.
///
/// # Safety
/// `statement` must be the utility hook's, for ALTER SEQUENCE.
#[pg_guard]
pub unsafe extern "C-unwind" fn before_alter(statement: *mut PlannedStmt) -> *mut PlannedStmt {
    // SAFETY: the options are named `DefElem` nodes, and only a copy is changed.
    unsafe {
        let copy = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
        let alter = &mut *(*copy).utilityStmt.cast::<AlterSeqStmt>();
        let restarts = pointers::<DefElem>(alter.options).iter().any(|it| CStr::from_ptr((**it).defname) == c"restart");
        let sequence = named::relation(alter.sequence);
        if !restarts && sequence_home::remote_node_of(sequence).is_some() {
            // ADD COLUMN sets the owner after it has filled the rows. Parking the copy again would hide that from the check at commit.
            if OpenRel::again(sequence).is_some_and(|open| open.rel().is_new_in_transaction())
                && !sequence_home::is_parked(sequence)
            {
                not_redirected(sequence).raise();
            }
            let restart = pg_sys::makeDefElem(pg_sys::pstrdup(c"restart".as_ptr()), std::ptr::null_mut(), -1);
            alter.options = pg_sys::lappend(alter.options, restart.cast());
        }
        copy
    }
}

/// # Safety
/// `statement` must have been executed.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_alter(statement: *const AlterSeqStmt) {
    // SAFETY: the statement keeps its parse tree, and has written.
    let sequence = unsafe {
        pg_sys::CommandCounterIncrement();
        named::relation((*statement).sequence)
    };
    if sequence_home::remote_node_of(sequence).is_some() {
        sequence_home::park(sequence);
    }
}

/// After TRUNCATE ... RESTART IDENTITY, which may have cascaded to any table.
#[pg_guard]
pub extern "C-unwind" fn after_restart_identity() {
    error_fields::keep(|| {
        for (sequence, home) in sequence_home::all() {
            if locks::holds_row_exclusive(sequence)
                && sequence_home::remote_node_of(sequence).is_some()
                && !crate::pg::access::sequence::state(sequence).is_called
            {
                sequence_home::park(sequence);
                // The home does not truncate a local table of this node.
                if sequences::owning_column(sequence).is_none() {
                    let restart = format!("ALTER SEQUENCE {} RESTART", relations::sql_name(sequence));
                    connection::to(home).and_then(|link| run_on(&link, &restart, SYSTEM)).or_raise();
                }
            }
        }
    });
}
