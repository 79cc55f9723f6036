//! Hands the statement triggers of a scope to the node that has opened it. Since cluster version 2.
//!
//! While a participant fires its AFTER triggers, it reports foreign key actions and the rows of transition tables in nested requests.
//! These run at the trigger level of the user's statement, where PostgreSQL fires each statement trigger once, with the rows of all nodes.

use super::control::Request;
use super::replay;
use crate::cluster::codec::Encoder;
use crate::cluster::definition::Distribution;
use crate::cluster::map::NodeId;
use crate::cluster::write::remote_actions::Action;
use crate::cluster::write::transition::{self, Tables};
use crate::cluster::write::triggers::{self, with_executor_state};
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, error_fields};
use crate::pg::executor::trigger_depth;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, CmdType, Datum, EState, Oid, QueryDesc, ResultRelInfo, Tuplestorestate};
use crate::pg::{LockMode, Rel};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::rc::Rc;

const BATCH_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub struct Report {
    schema: CString,
    table: CString,
    event: Event,
}

#[derive(Serialize, Deserialize)]
enum Event {
    Action(Action),
    /// Each follows the letter of its transition table.
    Rows(Vec<String>),
}

/// A scope whose triggers are firing.
struct Firing {
    origin: NodeId,
    /// Of its foreign key actions. Deeper ones belong to the statements of user triggers.
    trigger_depth: u32,
    estate: *mut EState,
    actions: RefCell<BTreeSet<(u32, Action)>>,
    /// Several triggers may show the same transition table.
    sent: RefCell<BTreeSet<*mut Tuplestorestate>>,
}

thread_local! {
    static FIRING: RefCell<Option<Rc<Firing>>> = const { RefCell::new(None) };
}

struct Restore(Option<Rc<Firing>>);

impl Drop for Restore {
    fn drop(&mut self) {
        FIRING.set(self.0.take());
    }
}

/// Ends the trigger level of a scope, whose fragments have filled the transition tables of `tables`.
///
/// # Safety
/// That level must be the current one.
pub unsafe fn fire(origin: NodeId, tables: &[Oid]) {
    with_executor_state(|estate| {
        let trigger_depth = trigger_depth::current() + 1;
        let firing = Firing { origin, trigger_depth, estate, actions: RefCell::default(), sent: RefCell::default() };
        tables.iter().for_each(|table| firing.intercept(*table));
        let _restore = Restore(FIRING.replace(Some(Rc::new(firing))));
        // SAFETY: the level is open, and the state lives until its triggers have fired.
        unsafe { pg_sys::AfterTriggerEndQuery(estate) };
    });
}

/// Reports a foreign key action of a scope, if it has statement triggers. They do not fire here then.
///
/// # Safety
/// `relation` must be the target of `action`, which must have started and not have run.
pub unsafe fn forward_action(action: *mut QueryDesc, relation: *mut ResultRelInfo) {
    let firing = FIRING.with_borrow(Clone::clone).filter(|firing| firing.trigger_depth == trigger_depth::current());
    let Some(firing) = firing else { return };
    // SAFETY: the relation is open while the action runs. A trigger has a name and `tgnattr` column numbers.
    unsafe {
        let table = Rel::new((*relation).ri_RelationDesc);
        if triggers::per_statement(relation).next().is_none()
            || !matches!(Distribution::of(table.oid()), Some(Distribution::Hash { .. }))
        {
            return;
        }
        let deletes = (*action).operation == CmdType::CMD_DELETE;
        let is_assigned = |column: i16| {
            let assigned = pg_sys::ExecGetAllUpdatedCols(relation, (*action).estate);
            pg_sys::bms_is_member(i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber, assigned)
        };
        let column_triggers = triggers::per_statement(relation)
            .filter(|(_, it)| !deletes && (0..it.tgnattr as usize).any(|index| is_assigned(*it.tgattr.add(index))))
            .map(|(_, trigger)| CStr::from_ptr(trigger.tgname).to_owned());
        let action = Action { deletes, column_triggers: column_triggers.collect() };
        triggers::disable(relation, true);
        if firing.actions.borrow_mut().insert((table.oid().to_u32(), action.clone())) {
            firing.intercept(table.oid());
            firing.report(table, Event::Action(action));
        }
    }
}

impl Firing {
    /// Makes the queued statement triggers of a locked table call [`send_rows`].
    fn intercept(&self, table: Oid) {
        // SAFETY: PostgreSQL looks for a trigger's relation in this list, and closes its members with the state.
        unsafe {
            let previous = pg_sys::MemoryContextSwitchTo((*self.estate).es_query_cxt);
            let added = triggers::result_relation(Rel::new(pg_sys::table_open(table, LockMode::NoLock.raw())));
            let all = pg_sys::lappend((*self.estate).es_trig_target_relations, added.cast());
            (*self.estate).es_trig_target_relations = all;
            for relation in pointers::<ResultRelInfo>(all) {
                if (*(*relation).ri_RelationDesc).rd_id == table {
                    triggers::replace_functions(relation, Some(send_rows));
                }
            }
            pg_sys::MemoryContextSwitchTo(previous);
        }
    }

    fn report(&self, table: Rel, event: Event) {
        // SAFETY: the schema of an open table exists.
        let schema = unsafe { CStr::from_ptr(pg_sys::get_namespace_name(table.schema())) }.to_owned();
        error_fields::keep(|| {
            Request::Report(Report { schema, table: table.c_name(), event }).send(&[self.origin]).or_raise()
        });
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn send_rows(call: pg_sys::FunctionCallInfo) -> Datum {
    let Some(firing) = FIRING.with_borrow(Clone::clone) else { return Datum::null() };
    // SAFETY: it is called as a trigger, whose transition tables hold rows of its relation.
    unsafe {
        let trigger = &*(*call).context.cast::<pg_sys::TriggerData>();
        let table = Rel::new(trigger.tg_relation);
        let slot = pg_sys::MakeSingleTupleTableSlot(table.desc(), &raw const pg_sys::TTSOpsMinimalTuple);
        let (mut encoder, mut rows, mut bytes) = (Encoder::new((*(*table.raw()).rd_rel).reltype), Vec::new(), 0);
        for (letter, store) in transition::stores(trigger).filter(|(_, store)| firing.sent.borrow_mut().insert(*store))
        {
            transition::for_each_row(store, slot, || {
                let _scratch = ScratchContext::enter();
                let text = encoder.encode(pg_sys::ExecFetchSlotHeapTupleDatum(slot)).to_string_lossy();
                rows.push(format!("{}{text}", char::from(letter)));
                bytes += text.len() + size_of::<String>();
                if bytes >= BATCH_BYTES {
                    firing.report(table, Event::Rows(std::mem::take(&mut rows)));
                    bytes = 0;
                }
            });
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        if !rows.is_empty() {
            firing.report(table, Event::Rows(rows));
        }
    }
    Datum::null()
}

impl Report {
    /// On the node that is waiting for the scope to end.
    pub fn apply(self) {
        let open = replay::open_by_name(&self.schema, &self.table);
        match self.event {
            Event::Action(action) => action.begin(open.rel().oid()),
            Event::Rows(rows) => with_executor_state(|estate| {
                // SAFETY: the table is open for as long as the state lives. Transition tables refer to neither.
                if let Some(tables) = unsafe { Tables::of(estate, open.rel(), |_| true) } {
                    tables.add_texts(rows.into_iter().filter_map(|row| CString::new(row).ok()));
                }
            }),
        }
    }
}
