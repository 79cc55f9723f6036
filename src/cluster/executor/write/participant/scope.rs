//! Statement scopes on the node that executes fragments: a level of the AFTER trigger queue, a command ID and a snapshot.

use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::backend::visibility::{self, OpenScope, ScopeId};
use crate::cluster::participant::relay::{self};
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::relations;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::{self, Oid, QueryDesc};
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::statement::triggers::TriggerLevel;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::resource_owner::{HeldSnapshot, ResourceOwner};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{server, statement};
use std::cell::{Cell, RefCell};
use std::ffi::CStr;

/// How a fragment takes part in a scope.
#[derive(Clone, Copy)]
pub struct Join {
    pub command_id: Cid,
    pub defers_triggers: bool,
    /// A registered snapshot to read with, for a coordinator of 0.4.0.
    pub snapshot: Option<Snap>,
}

struct Open {
    context: Context,
    command_id: Cid,
    snapshot: HeldSnapshot,
    triggers: TriggerLevel,
    /// The targets of fragments that have transition tables.
    captured: Vec<Oid>,
}

enum Fragment {
    /// This backend has deparsed it, with this text.
    Local(String),
    /// The next statement from another node, at this depth of nested statements.
    Received(usize),
}

thread_local! {
    /// The fragment that joins next. Planning it may run other queries first.
    static EXPECTED: RefCell<Option<(Fragment, Join)>> = const { RefCell::new(None) };
    /// Innermost last. Each has a memory context, which is deleted when it ends or its subtransaction aborts.
    static SCOPES: RefCell<Vec<Open>> = const { RefCell::new(Vec::new()) };
    /// The fragment that has joined, until [`after_start`] or the drop of an [`Expectation`].
    static STARTING: Cell<Option<(*mut QueryDesc, Cid, bool)>> = const { Cell::new(None) };
}

/// Forgets a fragment that has failed before it started.
pub struct Expectation;

impl Drop for Expectation {
    fn drop(&mut self) {
        EXPECTED.take();
        STARTING.take();
    }
}

struct Registration(Context, Expectation);

impl Drop for Registration {
    fn drop(&mut self) {
        SCOPES.with_borrow_mut(|scopes| scopes.retain(|scope| scope.context != self.0));
    }
}

pub fn begin(id: Option<ScopeId>, command_id: Cid) {
    let context = Context::subtransaction().child(c"Orochi statement scope");
    context.own(Registration(context, Expectation));
    // A control query has no trigger level of its own. An abort removes this one along with the memory context.
    let triggers = TriggerLevel::begin();
    context.own(id.map(|id| OpenScope::new(id, command_id.0)));
    let active = Snap::active().unwrap_or_else(|| unreachable!("control query without a snapshot"));
    let snapshot = ResourceOwner::subtransaction().hold(active);
    SCOPES
        .with_borrow_mut(|scopes| scopes.push(Open { context, command_id, snapshot, triggers, captured: Vec::new() }));
}

fn no_scope() -> OrochiError {
    OrochiError::Internal("no statement scope is open".into())
}

/// A received fragment leaves the transition tables of its target to the innermost scope.
pub fn note_capture(table: Oid) {
    SCOPES.with_borrow_mut(|scopes| {
        if let Some(scope) = scopes.last_mut().filter(|scope| !scope.captured.contains(&table)) {
            scope.captured.push(table);
        }
    });
}

/// `origin` is the node that fires the statement triggers.
pub fn end(origin: Option<NodeId>) -> Result<(), OrochiError> {
    let Open { context, snapshot, triggers, captured, .. } = SCOPES.with_borrow_mut(Vec::pop).ok_or_else(no_scope)?;
    let _firing = origin.is_none().then(super::cascade::begin_firing);
    // SAFETY: the context is never current, holds only the scope's guards, and has just left the list.
    unsafe { context.delete() };
    snapshot.release();
    match origin {
        Some(origin) => super::statement_triggers::fire(triggers, origin, &captured),
        None => triggers.end(None),
    }
    Ok(())
}

pub fn expect_remote(defers_triggers: bool, shares_snapshot: bool) -> Result<(), OrochiError> {
    let innermost = SCOPES.with_borrow(|scopes| scopes.last().map(|scope| (scope.command_id, scope.snapshot.snap())));
    let (command_id, snapshot) = innermost.ok_or_else(no_scope)?;
    let join = Join { command_id, defers_triggers, snapshot: shares_snapshot.then_some(snapshot) };
    EXPECTED.set(Some((Fragment::Received(relay::depth()), join)));
    Ok(())
}

pub fn expect_local(sql: &str, join: Join) -> Expectation {
    EXPECTED.set(Some((Fragment::Local(sql.to_owned()), join)));
    Expectation
}

/// Whether [`join_statement`] has to see the queries that start. Raises nothing.
#[inline]
pub fn is_joining() -> bool {
    EXPECTED.with_borrow(Option::is_some) || visibility::requested_command_id().is_some()
}

/// Adds a query to its scope if it is the expected fragment, and returns its executor flags.
///
/// # Safety
/// `query` must be about to start.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn join_statement(query: *mut QueryDesc, flags: i32) -> i32 {
    // SAFETY: the ExecutorStart hook passes its descriptor before it starts the query.
    let query = unsafe { StartingQuery::of(query) };
    if !statement::is_deparsed(query.plan().stmt_location) {
        return flags;
    }
    // SAFETY: a deparsed statement is executed with its terminated text.
    let text = unsafe { CStr::from_ptr(query.sourceText) };
    let (is_received, is_select) = (server::is_client_statement(text), Command::of(query.operation) == Command::Select);
    // A fragment runs with its own copy of the snapshot.
    if let Some(command_id) = visibility::requested_command_id().filter(|_| is_received && is_select) {
        query.read_as_of(Cid(command_id));
    }
    let is_expected = |(fragment, _): &mut (Fragment, Join)| match fragment {
        Fragment::Local(sql) => text.to_bytes().ends_with(sql.as_bytes()),
        Fragment::Received(depth) => is_received && *depth == relay::depth(),
    };
    let Some((fragment, join)) = EXPECTED.with_borrow_mut(|expected| expected.take_if(is_expected)) else {
        return flags;
    };
    join.snapshot.into_iter().for_each(|shared| share_snapshot(query, shared));
    query.read_as_of(join.command_id);
    let starting = (query.raw(), join.command_id, matches!(fragment, Fragment::Received(_)));
    STARTING.set((!is_select).then_some(starting));
    if join.defers_triggers { flags | pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 } else { flags }
}

/// A fragment keeps its own snapshot if that is tied to those of other nodes, or if a table would look empty to the older one.
fn share_snapshot(query: StartingQuery, shared: Snap) {
    if snapshot::isolation() == snapshot::Isolation::Statement
        && snapshot::point(query.snapshot).is_none()
        && query.has_replaceable_snapshot()
        && !query.plan().entries().any(|entry| relations::is_rewritten_since(entry.relid, shared))
    {
        // SAFETY: the scope or the user's statement has registered the snapshot, and the query gets a copy at once.
        query.set_snapshot(unsafe { RetainedSnapshot::borrowed(shared.raw()) });
    }
}

/// Makes a fragment that has joined write with the scope's command ID. Returns whether another node has sent it.
pub fn after_start(query: Ref<QueryDesc>) -> bool {
    let Some((_, command_id, is_received)) = STARTING.get().filter(|(starting, ..)| *starting == query.raw()) else {
        return false;
    };
    STARTING.take();
    if let Some(executor) = query.executor() {
        executor.set_command_id(command_id.0);
    }
    is_received
}
