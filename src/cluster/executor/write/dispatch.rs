//! Runs fragments on their nodes, all at the same time unless they call user code.

use super::participant::cascade;
use super::participant::control::Request;
use super::row_store::RowStore;
use super::scope::Scope;
use super::target::Target;
use super::{transition, volatile};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::part::Aliases;
use crate::cluster::sys::client::libpq::Status;
use crate::cluster::sys::deparsed::{self, Deparsed};
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot, Reads};
use crate::cluster::transaction::{self, unseen};
use crate::cluster::transport::{self, Reply};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use std::ffi::CString;

/// A fragment for one node.
#[derive(Clone, Copy)]
pub struct Task<'a> {
    pub node: NodeId,
    pub sql: &'a str,
    pub parameters: &'a [Option<CString>],
    /// Receives the result, and must have been created for the fragment's output columns.
    pub rows: Option<&'a RowStore>,
    /// The node caches the plan.
    pub is_prepared: bool,
}

impl<'a> Task<'a> {
    pub fn new(node: NodeId, sql: &'a str, rows: Option<&'a RowStore>) -> Self {
        Self { node, sql, parameters: &[], rows, is_prepared: false }
    }
}

#[derive(Clone, Copy)]
pub struct Dispatcher<'a> {
    pub target: &'a Target<'a>,
    pub scope: &'a Scope,
    /// The view owner whose policies apply to the target.
    pub owner: Option<Oid>,
    pub transition_tables: Option<transition::Tables>,
    /// Evaluates RETURNING on the coordinator. If it is set, each write must be of one row.
    pub after_row: Option<&'a dyn Fn() -> Result<(), OrochiError>>,
    /// Without one, each fragment takes its own.
    pub snapshot: Option<&'a DistributedSnapshot>,
}

impl Dispatcher<'_> {
    /// Those that its fragments have to use.
    pub fn aliases(&self) -> Aliases {
        Aliases { version: self.target.map.version, by_snapshot: self.snapshot.is_some() }
    }

    /// For fragments that have to see row versions which were committed after the statement began.
    pub fn latest(self) -> Self {
        Self { snapshot: None, ..self }
    }

    /// Runs `body` with the statement's snapshot. If that has not needed one so far, it is taken on these nodes.
    pub fn with_snapshot<R>(
        self,
        nodes: impl IntoIterator<Item = NodeId>,
        body: impl FnOnce(Dispatcher) -> Result<R, OrochiError>,
    ) -> Result<R, OrochiError> {
        if self.snapshot.is_some() {
            return body(self);
        }
        let mut reads = Reads { nodes: nodes.into_iter().collect(), ..Reads::default() };
        reads.writes.extend(self.scope.statement.get());
        reads.here = reads.nodes.remove(&self.target.map.me);
        DistributedSnapshot::with_new(&reads, |snapshot| {
            self.scope.snapshot.get_or_init(|| snapshot.clone());
            body(Dispatcher { snapshot: Some(snapshot), ..self })
        })
    }

    /// Runs a whole statement as one fragment on each of these nodes. `sql` deparses them.
    pub fn push_down(
        self,
        nodes: &[NodeId],
        sql: impl FnOnce(Aliases) -> Vec<String>,
        rows: Option<&RowStore>,
    ) -> Result<u64, OrochiError> {
        let write = |dispatcher: Dispatcher| {
            dispatcher.write_each(&Vec::from_iter(nodes.iter().copied().zip(sql(dispatcher.aliases()))), rows)
        };
        match nodes.len() > 1 && snapshot::is_consistent() {
            true => self.with_snapshot(nodes.iter().copied(), write),
            false => write(self),
        }
    }

    /// Runs SELECTs from the target, at most one per node, and returns the number of rows.
    pub fn read(&self, tasks: &[Task]) -> Result<u64, OrochiError> {
        self.run(tasks, CheckAs::all(self.owner.unwrap_or_default()))
    }

    /// Runs fragments that modify the target, at most one per node, and returns the number of rows.
    pub fn write(&self, tasks: &[Task]) -> Result<u64, OrochiError> {
        tasks.iter().try_for_each(|task| unseen::write(self.target.table.oid(), task.node))?;
        if tasks.iter().any(|task| task.node != self.target.map.me) {
            cascade::check_remote_write(self.target.table.oid())?;
            super::temporary_tables::check(self.target.table)?;
        }
        let check_as = CheckAs { target: self.owner.unwrap_or_default(), ..CheckAs::default() };
        let count = if self.scope.runs_user_code.get() {
            if tasks.len() > 1 {
                let others = tasks.iter().map(|task| task.node).filter(|node| *node != self.target.map.me);
                self.scope.isolate_user_code(&Vec::from_iter(others))?;
            }
            // Nodes take turns, so that user code runs one call at a time. At cluster version 1 only the coordinator sees all writes, so it is last.
            let mut ordered = tasks.to_vec();
            ordered.sort_by_key(|task| task.node == self.target.map.me);
            ordered.into_iter().map(|task| self.run(&[task], check_as)).sum::<Result<_, _>>()?
        } else {
            self.run(tasks, check_as).map_err(|error| volatile::explain_domain_recheck(error, self.target.table))?
        };
        if let Some(tables) = self.transition_tables.filter(|_| !self.scope.collects_transition_rows()) {
            tasks.iter().try_for_each(|task| {
                if task.node == self.target.map.me { tables.add_own() } else { tables.add_of(task.node) }
            })?;
        }
        self.after_row.map_or(Ok(()), |after_row| after_row()).map(|()| count)
    }

    /// The same for fragments without parameters.
    pub fn write_each(
        &self,
        fragments: &[(NodeId, impl AsRef<str>)],
        rows: Option<&RowStore>,
    ) -> Result<u64, OrochiError> {
        self.write(&Vec::from_iter(fragments.iter().map(|(node, sql)| Task::new(*node, sql.as_ref(), rows))))
    }

    fn run(&self, tasks: &[Task], check_as: CheckAs) -> Result<u64, OrochiError> {
        let (local, remote): (Vec<&Task>, Vec<_>) = tasks.iter().partition(|task| task.node == self.target.map.me);
        let nodes: Vec<_> = remote.iter().map(|task| task.node).collect();
        transport::budget::before_local_write()?;
        // Otherwise the AFTER triggers of each fragment collect its transition tables.
        let defers_triggers = self.transition_tables.is_none() || self.scope.collects_transition_rows();
        self.scope.with_user_code(&nodes, || {
            let mut requests = self.scope.join_requests(&nodes, defers_triggers)?.into_iter();
            let is_last = self.scope.precedes_commit.take() && tasks.len() == 1 && !self.scope.is_open();
            let send = |task: &&Task| self.send(task, check_as, &requests.next().unwrap_or_default(), is_last);
            let replies = remote.iter().map(send).collect::<Result<Vec<_>, _>>()?;
            let mut count = 0;
            for task in local {
                let (fragment, rows) = (Deparsed { text: task.sql, check_as }, task.rows.map(RowStore::store));
                let _selected = self.snapshot.map(DistributedSnapshot::use_here);
                let run = || deparsed::execute_deparsed(fragment, task.is_prepared, task.parameters, rows);
                count += self.scope.join_locally(task.sql, defers_triggers, run)?;
            }
            for (task, reply) in remote.iter().zip(replies) {
                count += receive(&reply, task.rows)?;
            }
            Ok(count)
        })
    }

    fn send(&self, task: &Task, check_as: CheckAs, requests: &[Request], is_last: bool) -> Result<Reply, OrochiError> {
        let link = transport::to(task.node)?;
        self.snapshot.map_or(Ok(()), |snapshot| snapshot.use_on(&link))?;
        link.may_have_written.set(true);
        if !requests.is_empty() && !link.precede_with(&requests)? {
            requests.iter().try_for_each(|request| request.send(&[task.node]))?;
        }
        if is_last {
            transaction::end_with_next(&link, false);
        }
        let shape = task.is_prepared.then(|| task.rows.map(RowStore::shape).unwrap_or_default());
        link.query_deparsed(Deparsed { text: task.sql, check_as }, shape, task.parameters)
    }
}

fn receive(reply: &Reply, rows: Option<&RowStore>) -> Result<u64, OrochiError> {
    let mut count = 0;
    while let Some(answer) = reply.next()? {
        if let Some(rows) = rows.filter(|_| answer.status() == Status::Rows) {
            rows.decode(&answer);
        }
        count = answer.affected();
    }
    if count > 0 {
        reply.note_written();
    }
    Ok(count)
}
