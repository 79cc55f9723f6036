//! Fills and reads the transition tables of statement triggers.

use super::result_relation::{Captures, ResultRelation};
use super::trigger_call::{TriggerCall, TriggerEvent};
use super::triggers::has_transition_tables;
use crate::executor::{Executor, OwnedSlot, Slot, SlotKind, Tuplestore};
use crate::node::{Command, Nil, Ref, set};
use crate::{Rel, check_for_interrupts, pg_sys};
use std::ptr::null_mut;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    Inserted,
    Deleted,
    BeforeUpdate,
    AfterUpdate,
}

/// Invariant: the query level of the trigger queue at which they were created is still open.
#[derive(Clone, Copy)]
pub struct TransitionTables {
    executor: Executor,
    /// Has no triggers, so that adding a row queues no row trigger.
    relation: ResultRelation,
    captures: Captures,
}

impl TransitionTables {
    // PRIVATE: [executor] Clears `ri_TrigDesc`, so that the functions for AFTER ROW triggers only fill transition
    // tables.
    // Check: `ExecARUpdateTriggers`, `AfterTriggerSaveEvent`.
    /// In the current memory context, for the commands that a statement `performs`. `None` if no trigger has any.
    pub fn new(executor: Executor, table: Rel, performs: impl Fn(Command) -> bool) -> Option<Self> {
        let relation = has_transition_tables(table).then(|| ResultRelation::standalone(table))?;
        let triggers = relation.trigger_descriptor()?;
        set!(*relation, ri_TrigDesc = Nil);
        let captures = [Command::Insert, Command::Update, Command::Delete].map(|command| {
            // SAFETY: the descriptor is this table's. PostgreSQL raises an error outside a query level.
            performs(command).then(|| unsafe {
                Ref::new(pg_sys::MakeTransitionCaptureState(triggers.raw(), table.oid(), command.raw()))
            })?
        });
        Some(Self { executor, relation, captures })
    }

    pub fn table(&self) -> Rel<'_> {
        self.relation.table()
    }

    pub fn captures(self) -> Captures {
        self.captures
    }

    /// # Safety
    /// `row` must hold a row of the table.
    pub unsafe fn add(&self, kind: Transition, row: Slot) {
        let (estate, relation) = (self.executor.raw(), self.relation.raw());
        let [inserts, updates, deletes] = self.captures.map(|capture| capture.map_or(null_mut(), Ref::raw));
        let is_old = matches!(kind, Transition::Deleted | Transition::BeforeUpdate);
        let (partition, tid, indexes) = (null_mut(), null_mut(), null_mut());
        // SAFETY: the row has the table's type. PostgreSQL itself passes old rows as tuples for foreign tables, and half of
        // an update for a row that changes its partition. The old slot is cleared before its tuple is freed.
        unsafe {
            let (old, new) =
                if is_old { (pg_sys::ExecCopySlotHeapTuple(row.raw()), null_mut()) } else { (null_mut(), row.raw()) };
            // These functions cache state for the next row in the current memory context.
            self.executor.context().run(|| match kind {
                Transition::Inserted => pg_sys::ExecARInsertTriggers(estate, relation, new, indexes, inserts),
                Transition::Deleted => pg_sys::ExecARDeleteTriggers(estate, relation, tid, old, deletes, false),
                _ => pg_sys::ExecARUpdateTriggers(
                    estate, relation, partition, partition, tid, old, new, indexes, updates, false,
                ),
            });
            if is_old {
                pg_sys::ExecClearTuple(pg_sys::ExecGetTriggerOldSlot(estate, relation));
                pg_sys::heap_freetuple(old);
            }
        }
    }
}

/// A transition table that a running trigger sees.
#[derive(Clone, Copy)]
pub struct TransitionRows<'a> {
    pub kind: Transition,
    store: Tuplestore,
    call: TriggerCall<'a>,
}

impl<'a> TriggerCall<'a> {
    pub fn transition_tables(self) -> impl Iterator<Item = TransitionRows<'a>> {
        let kinds = match self.event() {
            TriggerEvent::Update => [Transition::BeforeUpdate, Transition::AfterUpdate],
            _ => [Transition::Deleted, Transition::Inserted],
        };
        // SAFETY: each store is null, or lasts until the triggers of its statement have fired.
        let stores = [self.data().tg_oldtable, self.data().tg_newtable].map(|store| unsafe { Tuplestore::new(store) });
        kinds
            .into_iter()
            .zip(stores)
            .filter_map(move |(kind, store)| Some(TransitionRows { kind, store: store?, call: self }))
    }
}

impl TransitionRows<'_> {
    /// Equal for all triggers that see the same transition table.
    pub fn identity(self) -> usize {
        self.store.raw().addr()
    }

    pub fn for_each(self, mut each: impl FnMut(Slot)) {
        let (store, slot) = (self.store, OwnedSlot::new(self.call.table().descriptor(), SlotKind::Minimal));
        // SAFETY: the store has rows of the trigger's table. A new read pointer leaves other readers undisturbed.
        unsafe {
            let pointer = pg_sys::tuplestore_alloc_read_pointer(store.raw(), pg_sys::EXEC_FLAG_REWIND as i32);
            pg_sys::tuplestore_select_read_pointer(store.raw(), pointer);
            store.rewind();
            while store.read(*slot, true, false) {
                check_for_interrupts();
                each(*slot);
            }
        }
    }
}
