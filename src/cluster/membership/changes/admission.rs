//! Makes `add_node` atomic, although the Raft change and the transaction that copies the schema commit separately.
//!
//! The candidate gets a marker table before Raft hears of it, and the copying transaction drops that table. `add_node` holds an
//! advisory lock on the candidate until it has committed. A node with the marker and without the lock was abandoned, and removes itself.

use super::{
    Address, Command, Identity, MEMBERSHIP_CHANGE_TIMEOUT, Outcome, RPC_TIMEOUT, Refusal, examine, refuse, refused,
    tables, wait_for,
};
use crate::cluster::membership::client;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::sys::client::remote::{Remote, Rows};
use crate::cluster::transport::{self, credentials};
use crate::pg::error::{OrRaise, OrochiError, capture};
use crate::pg::partition::ddl;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use pgrx::{PgMemoryContexts, PgSqlErrorCode};
use std::ffi::CString;
use std::time::{Duration, Instant};

const MARKER: &str = "orochi_internal.unfinished_join";
const LOCK_KEYS: &str = "1869770344, 78";

/// How long a removal may take while `add_node` is failing, or before it is retried.
const UNDO_TIMEOUT: Duration = Duration::from_secs(3);

/// A server that is being added.
pub struct Admission {
    pub remote: Remote,
    pub address: Address,
}

impl Admission {
    fn query(&self, statement: &str, parameters: &[&str]) -> Result<Rows, OrochiError> {
        let statement = CString::new(statement).unwrap_or_default();
        self.remote.query(&statement, parameters, Instant::now() + RPC_TIMEOUT).map_err(|failure| {
            let what = format!("could not add the server at {}", self.address);
            refuse(
                what,
                PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("The remote server reported: {}.", failure.message),
                None,
            )
        })
    }

    fn run_here(&self, statement: &str) -> Result<(), OrochiError> {
        self.query("SELECT orochi_internal.run_here($1, 'pg_catalog')", &[statement]).map(drop)
    }

    /// Adds the server, or finishes an earlier attempt. `was_member` says that it still has an identity in this cluster.
    pub fn run(self, identity: Identity, was_member: bool) -> Result<NodeId, OrochiError> {
        self.query(
            &format!("SELECT set_config('idle_session_timeout', '0', false), pg_advisory_lock({LOCK_KEYS})"),
            &[],
        )?;
        (tables()?.hold)()?;
        let resumed = self.earlier_attempt(was_member)?;
        (tables()?.pause_writes)(resumed)?;
        self.run_here(&format!(
            "SET LOCAL client_min_messages = warning; CREATE TABLE IF NOT EXISTS {MARKER} () USING heap"
        ))?;
        let add = || {
            let node = resumed.map_or_else(|| self.join(identity), Ok)?;
            wait_for_maps(Instant::now() + MEMBERSHIP_CHANGE_TIMEOUT, |map| map.node(node).is_some())?;
            (tables()?.copy_schema)(node)?;
            transport::to(node)?.execute(&format!("DROP TABLE {MARKER}"), &[]).map(|_| node)
        };
        // A cancellation passes through the subtransaction. Writes are still paused while the node is removed.
        let outcome = capture::on_error(|| subtransaction::attempt(|| add().or_raise()), |_| self.undo());
        let node = outcome.unwrap_or_else(|failure| {
            self.undo();
            failure.raise_as(format!("could not add the server at {}", self.address))
        });
        PgMemoryContexts::TopTransactionContext.leak_and_drop_on_delete(self.remote);
        Ok(node)
    }

    /// The node that an interrupted call has left in the map for this server. Removes servers that never got that far.
    fn earlier_attempt(&self, was_member: bool) -> Result<Option<NodeId>, OrochiError> {
        let others = client::status(RPC_TIMEOUT)?.others;
        let map = map::current()?.unwrap_or_default();
        for joining in others.iter().filter(|other| other.node > 0 && map.node(other.node).is_none()) {
            client::propose(Command::RemoveNode { node: joining.node }, MEMBERSHIP_CHANGE_TIMEOUT)?;
        }
        let Some(node) = map.nodes.iter().find(|node| node.host == self.address.host && node.port == self.address.port)
        else {
            if was_member {
                // One that has lost its log never leaves by itself, and `join` deals with that.
                let has_left = || Ok(examine(&self.remote, &self.address)?.cluster.is_none().then_some(()));
                let _ = wait_for(Instant::now() + UNDO_TIMEOUT, has_left);
            }
            return Ok(None);
        };
        // Reading the marker waits for a prepared transaction that drops it.
        match self.query(&format!("TABLE {MARKER}"), &[]) {
            Ok(_) => Ok(Some(node.id)),
            Err(error) if !self.remote.is_usable() => Err(error),
            Err(_) => Err(refused(Outcome::Refused(Refusal::AlreadyMember { node: node.id }))),
        }
    }

    fn join(&self, identity: Identity) -> Result<NodeId, OrochiError> {
        let secret = Some(credentials::secret()?);
        let command = Command::AddNode { host: self.address.host.clone(), port: self.address.port };
        let (node, member) = match client::propose(command, MEMBERSHIP_CHANGE_TIMEOUT)? {
            Outcome::Joining { node, member } => (node, member),
            outcome => return Err(refused(outcome)),
        };
        let invitation = serde_json::to_string(&Identity { member, founder: None, secret, ..identity });
        let invitation = invitation.map_err(|error| OrochiError::Internal(error.to_string()))?;
        self.query("SELECT orochi_internal.cluster_join($1)", &[&invitation]).map(|_| node)
    }

    fn undo(&self) {
        let undo = || {
            if let Some(node) = client::status(UNDO_TIMEOUT)?
                .others
                .iter()
                .find(|other| other.address == self.address)
                .map(|other| other.node)
            {
                remove(node)?;
                wait_for_maps(Instant::now() + UNDO_TIMEOUT, |map| map.node(node).is_none())?;
                self.run_here(&format!("DROP TABLE {MARKER}"))?;
                // It has never served as a node. If this fails, its health() names the function.
                let _ = self.query("SELECT orochi.forget_cluster()", &[]);
            }
            Ok::<_, OrochiError>(())
        };
        if let Err(error) = undo() {
            pgrx::warning!("the server at {} will leave the cluster as soon as it can: {error}", self.address);
        }
    }
}

fn remove(node: NodeId) -> Result<(), OrochiError> {
    match client::propose(Command::RemoveNode { node }, UNDO_TIMEOUT)? {
        Outcome::Done => Ok(()),
        outcome => Err(refused(outcome)),
    }
}

/// Waits until every node has a map for which the condition holds.
pub fn wait_for_maps(until: Instant, condition: impl Fn(&map::ClusterMap) -> bool) -> Result<(), OrochiError> {
    wait_for(until, || {
        let Some(map) = map::current()?.filter(|map| condition(map)) else { return Ok(None) };
        let members = client::status(RPC_TIMEOUT)?.others;
        let has_map = |node: &map::Node| {
            let mut servers =
                members.iter().filter(|member| member.address.host == node.host && member.address.port == node.port);
            servers.any(|server| server.heard.as_ref().is_some_and(|(beat, _)| beat.version >= map.version))
        };
        Ok(map.others().all(has_map).then_some(()))
    })
}

pub fn register() {
    let (interval, stall_limit) = (|| Duration::from_secs(1), 2 * MEMBERSHIP_CHANGE_TIMEOUT);
    jobs::register(JobSpec { name: "membership", interval, stall_limit, run });
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    if !map::is_absent() && !server::in_recovery() {
        context.attempt("undoing an interrupted add_node()", || leave_if_abandoned().or_raise());
    }
    Ok(JobReport::default())
}

fn leave_if_abandoned() -> Result<(), OrochiError> {
    let Ok(Some(map)) = map::current() else { return Ok(()) };
    let query =
        format!("SELECT CASE WHEN to_regclass('{MARKER}') IS NOT NULL THEN pg_try_advisory_xact_lock({LOCK_KEYS}) END");
    if server::with_system_names(|| spi::one(&query, &[])) != Some(true) {
        return Ok(());
    }
    // This fails if `add_node` has committed meanwhile, or has prepared its commit.
    let drop_marker =
        || server::with_setting(c"lock_timeout", Some(c"10ms"), || ddl::execute(&format!("DROP TABLE {MARKER}")));
    if subtransaction::attempt(drop_marker).is_err() {
        return Ok(());
    }
    pgrx::log!("node {} leaves the cluster because add_node() was interrupted", map.me);
    remove(map.me).and_then(|()| super::forget())
}
