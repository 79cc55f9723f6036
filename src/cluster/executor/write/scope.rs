//! Makes the fragments of one statement behave as one statement on each node.
//!
//! Batches and writable CTEs send a node several fragments. Once the scope is open, these share a command ID, so that none sees another's
//! changes, and their AFTER triggers and foreign key checks wait until it is closed. Most statements have one fragment per node, and never
//! open it.

use super::participant::control::Request;
use super::participant::scope::{self as local, Join};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::backend::visibility::{self, OpenScope};
use crate::cluster::participant::relay::{self};
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot};
use crate::cluster::transaction::unseen;
use crate::cluster::transport;
use crate::pg::error::OrochiError;
use crate::pg::executor::Executor;
use crate::pg::node::Ref;
use crate::pg::pg_sys::Query;
use crate::pg::transaction::ids::Cid;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::ffi::CString;
use std::rc::{Rc, Weak};

#[derive(Default)]
pub struct Scope {
    command_id: Cid,
    is_open: Cell<bool>,
    /// How nested queries refer to it.
    name: OnceCell<OpenScope>,
    /// The other nodes on which it has begun.
    participants: RefCell<BTreeSet<NodeId>>,
    /// ClusterWrite nodes that have not finished.
    writers: Cell<usize>,
    /// The statement's snapshot, once it has one. It supplies the command ID on each node.
    pub snapshot: OnceCell<Rc<DistributedSnapshot>>,
    /// The write that is running, for whose tables a later snapshot is taken.
    pub statement: Cell<Option<Ref<Query>>>,
    /// Nodes run triggers or functions that may use further nodes.
    pub runs_user_code: Cell<bool>,
    /// Unless the scope is opened, the commit follows its next fragments.
    pub precedes_commit: Cell<bool>,
}

thread_local! {
    /// The scopes of running statements with writable CTEs.
    static SHARED: RefCell<Vec<(Executor, Weak<Scope>)>> = const { RefCell::new(Vec::new()) };
}

impl Scope {
    pub fn new(command_id: Cid) -> Rc<Self> {
        Rc::new(Self { command_id, writers: Cell::new(1), ..Self::default() })
    }

    /// Adds a writer to the scope of an executor state.
    pub fn shared(executor: Executor, command_id: Cid) -> Rc<Self> {
        SHARED.with_borrow_mut(|scopes| {
            scopes.retain(|(_, scope)| scope.strong_count() > 0);
            if let Some(scope) =
                scopes.iter().find(|(other, _)| *other == executor).and_then(|(_, scope)| scope.upgrade())
            {
                scope.writers.set(scope.writers.get() + 1);
                scope.open();
                return scope;
            }
            let scope = Self::new(command_id);
            scopes.push((executor, Rc::downgrade(&scope)));
            scope
        })
    }

    /// To be called before a fragment that may not be the last one for its node.
    pub fn open(&self) {
        self.is_open.set(true);
    }

    /// Whether nodes report the rows of transition tables when the scope ends.
    pub fn collects_transition_rows(&self) -> bool {
        self.is_open.get() && relay::is_available()
    }

    /// Whether the scope is open. If so, it has now begun on these nodes.
    pub fn begin_on(&self, nodes: &[NodeId]) -> Result<bool, OrochiError> {
        if self.is_open.get() {
            let (request, new) = self.beginning(nodes)?;
            request.send(&new)?;
        }
        Ok(self.is_open.get())
    }

    /// The request that begins the scope, and those of the nodes to which it must now be sent.
    fn beginning(&self, nodes: &[NodeId]) -> Result<(Request, Vec<NodeId>), OrochiError> {
        let new: Vec<_> = nodes.iter().copied().filter(|node| self.participants.borrow_mut().insert(*node)).collect();
        let name = || self.name.get_or_init(|| OpenScope::new(visibility::unique_number(), self.command_id.0)).0;
        let request = match self.snapshot.get().filter(|_| snapshot::is_shareable()) {
            Some(snapshot) => {
                new.iter().try_for_each(|node| snapshot.use_on(&*transport::to(*node)?))?;
                Request::BeginAtSnapshot(name())
            }
            None if relay::is_available() => Request::BeginNamed(name()),
            None => Request::Begin,
        };
        Ok((request, new))
    }

    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// To be called before a write to several nodes. Their AFTER triggers must see all of its rows, and its fragments none that triggers write.
    pub fn isolate_user_code(&self, others: &[NodeId]) -> Result<(), OrochiError> {
        if self.runs_user_code.get() && relay::is_available() {
            self.open();
            self.begin_on(others)?;
        }
        Ok(())
    }

    /// The requests that make the next fragment on each of these other nodes part of the scope.
    pub fn join_requests(&self, nodes: &[NodeId], defers_triggers: bool) -> Result<Vec<Vec<Request>>, OrochiError> {
        let of_node = |node: &NodeId| {
            let (begin, new) = self.beginning(&[*node])?;
            let join = Request::Join { defers_triggers, shares_snapshot: false };
            Ok(if new.is_empty() { vec![join] } else { vec![begin, join] })
        };
        if !self.is_open() {
            return Ok(Vec::new());
        }
        // Nested queries can name the scope even if it has only local fragments.
        self.beginning(&[])?;
        nodes.iter().map(of_node).collect()
    }

    /// Runs a fragment on the coordinator, where triggers are queued with those of the user's statement.
    pub fn join_locally<R>(&self, sql: &str, defers_triggers: bool, run: impl FnOnce() -> R) -> R {
        let _running = self.name.get().map(OpenScope::enter_fragment);
        let _expected = self
            .is_open
            .get()
            .then(|| local::expect_local(sql, Join { command_id: self.command_id, defers_triggers, snapshot: None }));
        run()
    }

    /// Runs fragments that may call user code. At cluster version 1, tells other nodes which writes their user code cannot see, and learns what it has written.
    pub fn with_user_code<R>(
        &self,
        nodes: &[NodeId],
        run: impl FnOnce() -> Result<R, OrochiError>,
    ) -> Result<R, OrochiError> {
        if self.runs_user_code.get() && relay::is_available() {
            nodes.iter().try_for_each(|node| transport::to(*node).map(|link| relay::deferred::expect_on(&link)))?;
            return run();
        }
        let exchange =
            || nodes.iter().filter(|_| self.runs_user_code.get()).try_for_each(|node| exchange_writes(*node));
        exchange()?;
        let result = run()?;
        exchange().map(|()| result)
    }

    /// A writer has finished. After the last one, the other nodes fire their triggers.
    pub fn leave(&self) -> Result<(), OrochiError> {
        self.writers.set(self.writers.get() - 1);
        if self.writers.get() > 0 || !self.is_open.get() {
            return Ok(());
        }
        let nodes = Vec::from_iter(self.participants.take());
        let at_once = if self.runs_user_code.get() { 1 } else { usize::MAX };
        let end = map::current()?.filter(|_| relay::is_available()).map_or(Request::End, |map| Request::EndFor(map.me));
        nodes.chunks(at_once).try_for_each(|nodes| self.with_user_code(nodes, || end.send(nodes)))
    }
}

fn exchange_writes(node: NodeId) -> Result<(), OrochiError> {
    let reply = transport::to(node)?
        .query("SELECT orochi_internal.exchange_writes($1)", &[CString::new(unseen::for_node(node)).ok()])?;
    while let Some(answer) = reply.next()? {
        if let Some(writes) = (answer.rows() > 0).then(|| answer.value(0, 0)).flatten() {
            unseen::learn(Some(node), &writes.to_string_lossy())?;
        }
    }
    Ok(())
}
