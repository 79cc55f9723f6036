//! Hands the statement triggers of a scope to the node that has opened it. Since cluster version 2.
//!
//! While a participant fires its AFTER triggers, it reports foreign key actions and the rows of transition tables in nested requests.
//! These run at the trigger level of the user's statement, where PostgreSQL fires each statement trigger once, with the rows of all nodes.

use super::control::Request;
use super::replay;
use crate::cluster::executor::write::remote_actions::Action;
use crate::cluster::executor::write::transition::{self, Tables};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::sys::trigger_depth;
use crate::cluster::transport::codec::Encoder;
use crate::pg::Rel;
use crate::pg::catalog::names;
use crate::pg::error::OrRaise;
use crate::pg::executor::Executor;
use crate::pg::memory::ScratchContext;
use crate::pg::node::Command;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::statement::result_relation::ResultRelation;
use crate::pg::statement::standalone::with_executor;
use crate::pg::statement::transition_tables::TransitionTables;
use crate::pg::statement::trigger_call::TriggerCall;
use crate::pg::statement::triggers::TriggerLevel;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::CString;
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
    executor: Executor,
    actions: RefCell<BTreeSet<(u32, Action)>>,
    /// Several triggers may show the same transition table.
    sent: RefCell<BTreeSet<usize>>,
}

thread_local! {
    static FIRING: RefCell<Option<Rc<Firing>>> = const { RefCell::new(None) };
}

/// Ends the trigger level of a scope, whose fragments have filled the transition tables of `tables`.
pub fn fire(level: TriggerLevel, origin: NodeId, tables: &[Oid]) {
    with_executor(|executor| {
        let trigger_depth = trigger_depth::current() + 1;
        let firing = Firing { origin, trigger_depth, executor, actions: RefCell::default(), sent: RefCell::default() };
        tables.iter().for_each(|table| firing.intercept(*table));
        let _scope = Scoped::set(&FIRING, Some(Rc::new(firing)));
        level.end(Some(executor));
    });
}

/// Reports a foreign key action of a scope, if it has statement triggers. They do not fire here then.
pub fn forward_action(executor: Executor, command: Command, relation: ResultRelation) {
    let firing = FIRING.with_borrow(Clone::clone).filter(|firing| firing.trigger_depth == trigger_depth::current());
    let Some(firing) = firing else { return };
    let table = relation.table();
    if !relation.has_statement_triggers() || !matches!(Distribution::of(table.oid()), Some(Distribution::Hash { .. })) {
        return;
    }
    let deletes = command == Command::Delete;
    let column_triggers = if deletes { Vec::new() } else { relation.matching_column_triggers(executor) };
    let action = Action { deletes, column_triggers };
    relation.disable_statement_triggers(true);
    if firing.actions.borrow_mut().insert((table.oid().to_u32(), action.clone())) {
        firing.intercept(table.oid());
        firing.report(table, Event::Action(action));
    }
}

impl Firing {
    /// Makes the queued statement triggers of a locked table call [`send_rows`].
    fn intercept(&self, table: Oid) {
        for relation in ResultRelation::trigger_targets(self.executor, table) {
            self.executor.context().run(|| relation.redirect_statement_triggers(send_rows));
        }
    }

    fn report(&self, table: Rel, event: Event) {
        let schema = names::schema(table.schema()).unwrap_or_default();
        Request::Report(Report { schema, table: table.c_name(), event }).send(&[self.origin]).or_raise();
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn send_rows(call: pg_sys::FunctionCallInfo) -> Datum {
    // SAFETY: `call` is the frame of this call.
    let call = unsafe { TriggerCall::new(call) };
    let Some((call, firing)) = call.zip(FIRING.with_borrow(Clone::clone)) else { return Datum::null() };
    let table = call.table();
    let (mut encoder, mut rows, mut bytes) = (Encoder::new(table.descriptor().tdtypeid), Vec::new(), 0);
    for changed in call.transition_tables().filter(|changed| firing.sent.borrow_mut().insert(changed.identity())) {
        changed.for_each(|row| {
            let _scratch = ScratchContext::enter();
            // SAFETY: the row has the table's type, and its text is copied before the scratch context is deleted.
            let text = unsafe { encoder.encode(row.to_composite()) }.to_string_lossy();
            rows.push(format!("{}{text}", transition::letter(changed.kind)));
            bytes += text.len() + size_of::<String>();
            if bytes >= BATCH_BYTES {
                firing.report(table, Event::Rows(std::mem::take(&mut rows)));
                bytes = 0;
            }
        });
    }
    if !rows.is_empty() {
        firing.report(table, Event::Rows(rows));
    }
    Datum::null()
}

impl Report {
    /// On the node that is waiting for the scope to end.
    pub fn apply(self) {
        let open = replay::open_by_name(&self.schema, &self.table);
        match self.event {
            Event::Action(action) => action.begin(open.rel().oid()),
            Event::Rows(rows) => with_executor(|executor| {
                if let Some(tables) = TransitionTables::new(executor, open.rel(), |_| true).map(Tables) {
                    tables.add_texts(rows.into_iter().filter_map(|row| CString::new(row).ok()));
                }
            }),
        }
    }
}
