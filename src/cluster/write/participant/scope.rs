//! Statement scopes on the node that executes fragments: a level of the AFTER trigger queue, a command ID and a snapshot.

use crate::cluster::connection::relay;
use crate::cluster::connection::relay::visibility::{self, OpenScope, ScopeId};
use crate::cluster::map::NodeId;
use crate::cluster::snapshot;
use crate::pg::catalog::relations;
use crate::pg::error::OrochiError;
use crate::pg::memory::tracked_local;
use crate::pg::memory::{ContextOwned, new_context};
use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::{self, CommandId, MemoryContext, QueryDesc};
use crate::pg::statement;
use crate::pg::transaction::query_snapshot::{self, KeptSnapshot};
use crate::pg::transaction::snapshot::Snap;
use std::cell::{Cell, RefCell};
use std::ffi::CStr;

/// How a fragment takes part in a scope.
#[derive(Clone, Copy)]
pub struct Join {
    pub command_id: CommandId,
    pub defers_triggers: bool,
    /// A registered snapshot to read with.
    pub snapshot: Option<pg_sys::Snapshot>,
}

#[derive(Clone)]
struct Open {
    context: MemoryContext,
    command_id: CommandId,
    /// Registered with `owner` until the scope ends.
    snapshot: pg_sys::Snapshot,
    owner: pg_sys::ResourceOwner,
    /// The targets of fragments that have transition tables.
    captured: Vec<pg_sys::Oid>,
}

enum Fragment {
    /// This backend has deparsed it, with this text.
    Local(String),
    /// The next statement from another node, at this depth of nested statements.
    Received(usize),
}

tracked_local! {
    /// The fragment that joins next. Planning it may run other queries first.
    static EXPECTED: RefCell<Option<(Fragment, Join)>> = const { RefCell::new(None) };
}

thread_local! {
    /// Innermost last. Each has a memory context, which is deleted when it ends or its subtransaction aborts.
    static SCOPES: RefCell<Vec<Open>> = const { RefCell::new(Vec::new()) };
    static STARTING: Cell<Option<(*mut QueryDesc, CommandId, bool)>> = const { Cell::new(None) };
}

/// Forgets a fragment that has failed before it started.
pub struct Expectation;

impl Drop for Expectation {
    fn drop(&mut self) {
        EXPECTED.take();
        STARTING.take();
    }
}

struct Registration(MemoryContext, Expectation);

impl Drop for Registration {
    fn drop(&mut self) {
        SCOPES.with_borrow_mut(|scopes| scopes.retain(|scope| scope.context != self.0));
    }
}

pub fn begin(id: Option<ScopeId>) {
    // SAFETY: a control query has no trigger level of its own. An abort removes this level along with the memory context.
    let scope = unsafe {
        let context = new_context(pg_sys::CurTransactionContext, c"Orochi statement scope");
        ContextOwned::bind_to(context, Registration(context, Expectation));
        pg_sys::AfterTriggerBeginQuery();
        let command_id = pg_sys::GetCurrentCommandId(true);
        ContextOwned::bind_to(context, id.map(|id| OpenScope::new(id, command_id)));
        let owner = pg_sys::CurTransactionResourceOwner;
        let snapshot = pg_sys::RegisterSnapshotOnOwner(pg_sys::GetActiveSnapshot(), owner);
        Open { context, command_id, snapshot, owner, captured: Vec::new() }
    };
    SCOPES.with_borrow_mut(|scopes| scopes.push(scope));
}

fn innermost() -> Result<Open, OrochiError> {
    SCOPES
        .with_borrow(|scopes| scopes.last().cloned())
        .ok_or_else(|| OrochiError::Internal("no statement scope is open".into()))
}

/// A received fragment leaves the transition tables of its target to the innermost scope.
pub fn note_capture(table: pg_sys::Oid) {
    SCOPES.with_borrow_mut(|scopes| {
        if let Some(scope) = scopes.last_mut().filter(|scope| !scope.captured.contains(&table)) {
            scope.captured.push(table);
        }
    });
}

/// `origin` is the node that fires the statement triggers.
pub fn end(origin: Option<NodeId>) -> Result<(), OrochiError> {
    let Open { context, snapshot, owner, captured, .. } = innermost()?;
    let _firing = origin.is_none().then(super::cascade::Firing::begin);
    // SAFETY: ends the level that `begin` added. Without an executor state, PostgreSQL creates one for the triggers.
    unsafe {
        pg_sys::MemoryContextDelete(context);
        pg_sys::UnregisterSnapshotFromOwner(snapshot, owner);
        match origin {
            Some(origin) => super::statement_triggers::fire(origin, &captured),
            None => pg_sys::AfterTriggerEndQuery(std::ptr::null_mut()),
        }
    }
    Ok(())
}

pub fn expect_remote(defers_triggers: bool, shares_snapshot: bool) -> Result<(), OrochiError> {
    let Open { command_id, snapshot, .. } = innermost()?;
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
    EXPECTED.is_used() && EXPECTED.with_borrow(Option::is_some) || visibility::requested_command_id().is_some()
}

/// Adds a query to its scope if it is the expected fragment, and returns its executor flags.
///
/// # Safety
/// `query` must be about to start.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn join_statement(query: *mut QueryDesc, flags: i32) -> i32 {
    // SAFETY: query texts are terminated. A fragment runs with its own copy of the snapshot.
    unsafe {
        let (text, received) = (CStr::from_ptr((*query).sourceText), pg_sys::debug_query_string);
        if !statement::is_deparsed((*(*query).plannedstmt).stmt_location) {
            return flags;
        }
        let is_received = !received.is_null() && CStr::from_ptr(received) == text;
        let is_query = is_received && (*query).operation == pg_sys::CmdType::CMD_SELECT;
        if let Some(command_id) = visibility::requested_command_id().filter(|_| is_query) {
            (*(*query).snapshot).curcid = command_id;
        }
        let is_expected = |(fragment, _): &mut (Fragment, Join)| match fragment {
            Fragment::Local(sql) => text.to_bytes().ends_with(sql.as_bytes()),
            Fragment::Received(depth) => is_received && *depth == relay::depth(),
        };
        let Some((fragment, join)) = EXPECTED.with_borrow_mut(|expected| expected.take_if(is_expected)) else {
            return flags;
        };
        join.snapshot.into_iter().for_each(|shared| share_snapshot(query, shared));
        (*(*query).snapshot).curcid = join.command_id;
        let starting = (query, join.command_id, matches!(fragment, Fragment::Received(_)));
        STARTING.set(((*query).operation != pg_sys::CmdType::CMD_SELECT).then_some(starting));
        if join.defers_triggers { flags | pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 } else { flags }
    }
}

/// A fragment keeps its own snapshot if that is tied to those of other nodes, or if a table would look empty to the older one.
///
/// # Safety
/// `query` must be about to start, and `shared` must be registered.
unsafe fn share_snapshot(query: *mut QueryDesc, shared: pg_sys::Snapshot) {
    // SAFETY: the query has a plan whose tables are locked, and gets a copy of the snapshot.
    unsafe {
        let plan = Ref::of((*query).plannedstmt);
        if snapshot::isolation() == snapshot::Isolation::Statement
            && snapshot::point((*query).snapshot).is_none()
            && query_snapshot::is_replaceable(query)
            && !items!(plan.rtable, RangeTblEntry)
                .any(|entry| relations::is_rewritten_since(entry.relid, Snap::new(shared)))
        {
            KeptSnapshot::borrowed(shared).give_to(query);
        }
    }
}

/// Makes a fragment that has joined write with the scope's command ID. Returns whether another node has sent it.
///
/// # Safety
/// `query` must have started, and not have run.
pub unsafe fn after_start(query: *mut QueryDesc) -> bool {
    let Some((_, command_id, is_received)) = STARTING.get().filter(|(starting, ..)| *starting == query) else {
        return false;
    };
    STARTING.take();
    // SAFETY: a started query has an executor state.
    unsafe { (*(*query).estate).es_output_cid = command_id };
    is_received
}
