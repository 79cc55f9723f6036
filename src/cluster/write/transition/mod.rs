//! Transition tables of statement triggers, which fire on the coordinator and see the rows of all nodes.
//!
//! Each participant captures the rows that it modified ([`captured_rows`]). The coordinator fetches them and adds them to
//! PostgreSQL's transition tables. Within a statement scope, [`super::participant::statement_triggers`] delivers them instead.

mod captured_rows;

pub use captured_rows::{keep, may_see_all};

use crate::cluster::codec::Decoder;
use crate::cluster::connection;
use crate::cluster::map::NodeId;
use crate::pg::Rel;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, CmdType, EState, ResultRelInfo, TransitionCaptureState, TupleTableSlot};
use std::ffi::CStr;
use std::ptr::null_mut;

/// The transition tables, by the letters that stand before their rows in what nodes send.
const INSERTED: u8 = b'i';
const DELETED: u8 = b'd';
const BEFORE_UPDATE: u8 = b'o';
const AFTER_UPDATE: u8 = b'n';

/// Whether a table has triggers with transition tables.
pub fn has_any(table: Rel) -> bool {
    // SAFETY: the table is open.
    unsafe { (*table.raw()).trigdesc.as_ref() }.is_some_and(|triggers| {
        triggers.trig_insert_new_table
            || triggers.trig_delete_old_table
            || triggers.trig_update_old_table
            || triggers.trig_update_new_table
    })
}

/// Where the rows of a statement go; null for what no trigger wants.
#[derive(Clone, Copy)]
pub struct Tables {
    estate: *mut EState,
    /// The table without its triggers: those for rows have run where the rows are.
    bare: *mut ResultRelInfo,
    pub inserts: *mut TransitionCaptureState,
    pub updates: *mut TransitionCaptureState,
    pub deletes: *mut TransitionCaptureState,
}

impl Tables {
    /// Those of a statement that `does` some things; `None` if the table has no such triggers.
    ///
    /// # Safety
    /// `estate` must be that of a running statement which writes to the table, and the current memory context live as long.
    pub unsafe fn of(estate: *mut EState, table: Rel, does: impl Fn(CmdType::Type) -> bool) -> Option<Self> {
        // SAFETY: the caller's promise; the node is zeroed, then filled.
        has_any(table).then(|| unsafe {
            let bare = super::triggers::result_relation(table);
            let triggers = std::mem::replace(&mut (*bare).ri_TrigDesc, null_mut());
            let [inserts, updates, deletes] =
                [CmdType::CMD_INSERT, CmdType::CMD_UPDATE, CmdType::CMD_DELETE].map(|what| match does(what) {
                    true => pg_sys::MakeTransitionCaptureState(triggers, table.oid(), what),
                    false => null_mut(),
                });
            Self { estate, bare, inserts, updates, deletes }
        })
    }

    /// Takes the rows that this node has kept of the last statement.
    pub fn add_own(&self) -> Result<(), OrochiError> {
        let mut rows = captured_rows::take()?;
        while let Some((letter, slot)) = rows.next() {
            // SAFETY: a row of the table.
            unsafe { self.add(letter, slot) };
        }
        Ok(())
    }

    /// The same of another node.
    pub fn add_of(&self, node: NodeId) -> Result<(), OrochiError> {
        let reply = connection::to(node)?.query_reading("SELECT orochi_internal.changed_rows()", &[])?;
        while let Some(answer) = reply.next()? {
            self.add_texts((0..answer.rows()).filter_map(|row| answer.value(row, 0)));
        }
        Ok(())
    }

    /// Adds a batch of rows, each after the letter of its transition table.
    pub fn add_texts(&self, texts: impl Iterator<Item = impl AsRef<CStr>>) {
        let _scratch = ScratchContext::enter();
        // SAFETY: the table is open, and the decoder returns values of its row type.
        unsafe {
            let table = Rel::new((*self.bare).ri_RelationDesc);
            let slot = pg_sys::MakeSingleTupleTableSlot(table.desc(), &raw const pg_sys::TTSOpsVirtual);
            let mut decoder = Decoder::new((*(*table.raw()).rd_rel).reltype, -1);
            for text in texts {
                let Some(letter) = text.as_ref().to_bytes().first() else { continue };
                pg_sys::ExecStoreHeapTupleDatum(decoder.decode(&text.as_ref()[1..]), slot);
                self.add(*letter, slot);
                pg_sys::ExecClearTuple(slot);
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
        }
    }

    /// # Safety
    /// `slot` must hold a row of the table.
    unsafe fn add(&self, letter: u8, slot: *mut TupleTableSlot) {
        let Self { estate, bare, inserts, updates, deletes } = *self;
        // SAFETY: the caller's promise. PostgreSQL passes old rows so for foreign tables, and halves of an update for rows that change their partition.
        unsafe {
            let is_old = [DELETED, BEFORE_UPDATE].contains(&letter);
            let (old, new) =
                if is_old { (pg_sys::ExecCopySlotHeapTuple(slot), null_mut()) } else { (null_mut(), slot) };
            let (none, nowhere, nothing) = (null_mut(), null_mut(), null_mut());
            // What PostgreSQL finds out about the table it keeps for the next row.
            let before = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            match letter {
                INSERTED => pg_sys::ExecARInsertTriggers(estate, bare, new, nothing, inserts),
                DELETED => pg_sys::ExecARDeleteTriggers(estate, bare, nowhere, old, deletes, false),
                _ => pg_sys::ExecARUpdateTriggers(estate, bare, none, none, nowhere, old, new, nothing, updates, false),
            }
            pg_sys::MemoryContextSwitchTo(before);
            if is_old {
                pg_sys::ExecClearTuple(pg_sys::ExecGetTriggerOldSlot(estate, bare));
                pg_sys::heap_freetuple(old);
            }
        }
    }
}

/// The transition tables that a trigger is called with, and their letters.
pub fn stores(call: &pg_sys::TriggerData) -> impl Iterator<Item = (u8, *mut pg_sys::Tuplestorestate)> {
    let is_update = call.tg_event & pg_sys::TRIGGER_EVENT_OPMASK == pg_sys::TRIGGER_EVENT_UPDATE;
    let letters = if is_update { [BEFORE_UPDATE, AFTER_UPDATE] } else { [DELETED, INSERTED] };
    letters.into_iter().zip([call.tg_oldtable, call.tg_newtable]).filter(|(_, store)| !store.is_null())
}

/// Calls `each` with one row after the other in `slot`.
///
/// # Safety
/// `slot` must be one for minimal tuples with the store's columns.
pub unsafe fn for_each_row(store: *mut pg_sys::Tuplestorestate, slot: *mut TupleTableSlot, mut each: impl FnMut()) {
    // SAFETY: a read pointer of its own leaves other readers undisturbed.
    unsafe {
        let pointer = pg_sys::tuplestore_alloc_read_pointer(store, pg_sys::EXEC_FLAG_REWIND as i32);
        pg_sys::tuplestore_select_read_pointer(store, pointer);
        pg_sys::tuplestore_rescan(store);
        while pg_sys::tuplestore_gettupleslot(store, true, false, slot) {
            check_for_interrupts();
            each();
        }
    }
}
