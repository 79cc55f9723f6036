//! Transition tables of statement triggers, which fire on the coordinator and see the rows of all nodes.
//!
//! Each participant captures the rows that it modified ([`captured_rows`]). The coordinator fetches them and adds them to
//! PostgreSQL's transition tables. Within a statement scope, [`super::participant::statement_triggers`] delivers them instead.

mod captured_rows;

pub use captured_rows::capture;

use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport;
use crate::cluster::transport::codec::Decoder;
use crate::pg::error::OrochiError;
use crate::pg::executor::{OwnedSlot, SlotKind};
use crate::pg::memory::ScratchContext;
use crate::pg::statement::transition_tables::{Transition, TransitionTables};
use crate::pg::statement::triggers::has_transition_tables;
use crate::pg::{Rel, pg_sys};
use std::ffi::CStr;

/// Whether the user could not fetch the rows, so that a statement scope has to deliver them.
pub fn needs_scope(table: Rel) -> bool {
    has_transition_tables(table) && !captured_rows::may_see_all(table.oid())
}

/// The prefix of a row's text between nodes, which names its transition table.
pub fn letter(kind: Transition) -> char {
    match kind {
        Transition::Inserted => 'i',
        Transition::Deleted => 'd',
        Transition::BeforeUpdate => 'o',
        Transition::AfterUpdate => 'n',
    }
}

fn from_letter(letter: u8) -> Transition {
    match letter {
        b'i' => Transition::Inserted,
        b'd' => Transition::Deleted,
        b'o' => Transition::BeforeUpdate,
        _ => Transition::AfterUpdate,
    }
}

/// The coordinator's transition tables for one statement.
#[derive(Clone, Copy)]
pub struct Tables(pub TransitionTables);

impl Tables {
    /// Adds the rows that the last local fragment has captured.
    pub fn add_own(&self) -> Result<(), OrochiError> {
        let mut rows = captured_rows::take()?;
        while let Some((kind, slot)) = rows.next() {
            // SAFETY: the rows were captured from the fragment that has just modified this table.
            unsafe { self.0.add(kind, slot) };
        }
        Ok(())
    }

    /// Adds the rows that another node has captured for its last fragment.
    pub fn add_of(&self, node: NodeId) -> Result<(), OrochiError> {
        let reply = transport::to(node)?.query_reading("SELECT orochi_internal.changed_rows()", &[])?;
        while let Some(answer) = reply.next()? {
            self.add_texts((0..answer.rows()).filter_map(|row| answer.value(row, 0)));
        }
        Ok(())
    }

    /// Adds a batch of rows, each after the letter of its transition table.
    pub fn add_texts(&self, texts: impl Iterator<Item = impl AsRef<CStr>>) {
        let _scratch = ScratchContext::enter();
        let slot = OwnedSlot::new(self.0.table().descriptor(), SlotKind::Virtual);
        let mut decoder = Decoder::new(slot.descriptor().tdtypeid, -1);
        for text in texts {
            let Some(letter) = text.as_ref().to_bytes().first() else { continue };
            // SAFETY: the decoder returns values of the table's row type, which is also the slot's.
            unsafe {
                pg_sys::ExecStoreHeapTupleDatum(decoder.decode(&text.as_ref()[1..]), slot.raw());
                self.0.add(from_letter(*letter), *slot);
            }
            slot.clear();
        }
    }
}
