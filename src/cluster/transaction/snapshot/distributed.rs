//! The coordinator's side of a distributed snapshot: takes it, and selects it for each fragment.

use super::poll::{self, Purpose, Request};
use super::reader::{self, Taken};
use super::tables::Tables;
use super::{Isolation, Reads, StandbyReads, gate, isolation, running};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::metadata::settings;
use crate::cluster::participant::backend::visibility;
use crate::cluster::participant::relay;
use crate::cluster::participant::{self};
use crate::cluster::transport::{self, Link, failover};
use crate::pg::error::OrochiError;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::snapshot_guards::{ActiveSnapshot, RegisteredSnapshot};
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

/// One snapshot and command ID on each node that a statement uses.
pub struct DistributedSnapshot {
    /// Positive if the nodes took theirs at a common point.
    pub(super) number: i64,
    /// The other nodes that are known to hold theirs.
    nodes: RefCell<BTreeSet<NodeId>>,
    /// Those that could not take part.
    unreachable: BTreeSet<NodeId>,
    pub(super) standby_reads: Option<Rc<StandbyReads>>,
}

impl Drop for DistributedSnapshot {
    fn drop(&mut self) {
        super::release::note_ended(self.nodes.get_mut());
    }
}

/// Whether all nodes have commit timestamps, and can read with a snapshot that a third one has taken.
pub fn is_shareable() -> bool {
    map::cluster_version() >= Version::V3
}

/// Whether a statement's snapshot has to be the same prefix of the commit order on all nodes.
pub fn is_consistent() -> bool {
    // A participant that is not relayed may be committing, and would wait for its own transaction.
    let is_wanted = settings::consistent_reads()
        || (relay::is_upstream() || participant::owns_transactions())
            && is_shareable()
            && participant::wants_consistent_reads();
    is_wanted && isolation() == Isolation::Statement
}

impl DistributedSnapshot {
    /// The snapshot of another backend's statement, for the functions and policies in its fragment.
    pub(super) fn inherited(number: i64) -> Self {
        Self { number, nodes: RefCell::default(), unreachable: BTreeSet::new(), standby_reads: None }
    }

    /// Has the other nodes take their snapshots. Also returns the local one, if it must match them. A snapshot must be active.
    pub(super) fn take(reads: &Reads) -> Result<(Self, Option<RetainedSnapshot>), OrochiError> {
        let (mut links, mut unreachable) = (Vec::new(), BTreeSet::new());
        let takes_all = is_consistent() || reads.has_other_writers;
        for &node in reads.nodes.union(&reads.possible).filter(|node| takes_all || reads.nodes.contains(node)) {
            match transport::to(node) {
                Ok(link) => links.push(link),
                Err(error) if !reads.nodes.contains(&node) && is_unreachable(&error) => _ = unreachable.insert(node),
                Err(error) => return Err(error),
            }
        }
        let is_synchronized = is_consistent() && !links.is_empty();
        let number = visibility::unique_number() * if is_synchronized { 1 } else { -1 };
        let local = if is_synchronized && is_shareable() {
            let (tables, purpose) =
                (Tables::of_statement(reads), Purpose::Statement { number, others: running::numbers() });
            let (remote, local) = (tables.names(), if reads.here { tables } else { Tables::default() });
            Some(reader::retry(|| poll::attempt(&links, |_| purpose.clone(), &remote, &local))?.retain())
        } else if is_synchronized {
            Some(gate::synchronize(&links, number, || Ok(RetainedSnapshot::take()), RetainedSnapshot::release)?)
        } else {
            let hold = hold_statement(number);
            links.iter().try_for_each(|link| link.start_reading(&hold))?;
            links.iter().try_for_each(|link| link.end().map(drop))?;
            None
        };
        links.iter().for_each(|link| link.point.set(number));
        let nodes = RefCell::new(links.iter().map(|link| link.node().id).collect());
        let standby_reads = settings::standby_reads().then(|| StandbyReads::new(reads, number)).flatten().map(Rc::new);
        Ok((Self { number, nodes, unreachable, standby_reads }, local))
    }

    /// Runs the rest of a write that has read nothing so far, with a snapshot that is taken now.
    pub fn with_new<R>(
        reads: &Reads,
        body: impl FnOnce(&Rc<Self>) -> Result<R, OrochiError>,
    ) -> Result<R, OrochiError> {
        let (taken, local) = Self::take(reads)?;
        let local = match local {
            None if reads.here && is_consistent() => Some(Taken::here(&Tables::of_statement(reads))?.retain()),
            local => local,
        };
        // At REPEATABLE READ, registering would return the transaction's snapshot itself, whose command ID advances.
        let active = local.map_or_else(ActiveSnapshot::transaction, |local| ActiveSnapshot::push(local.snap()));
        local.into_iter().for_each(RetainedSnapshot::release);
        let (taken, local) = (Rc::new(taken), RegisteredSnapshot::new(active.snap()));
        // SAFETY: `local` is dropped after the registration.
        let _registration =
            running::Registration(unsafe { running::add(local.snap().raw(), Some(taken.clone()), false) });
        body(&taken)
    }

    /// Whether a node took part, or could not be reached then.
    pub(super) fn was_offered_to(&self, node: NodeId) -> bool {
        self.nodes.borrow().contains(&node) || self.unreachable.contains(&node)
    }

    /// Selects it for the following fragments on a node, which takes its snapshot now if it has none.
    pub fn use_on(&self, link: &Link) -> Result<(), OrochiError> {
        let node = link.node().id;
        if self.unreachable.contains(&node) {
            return Err(OrochiError::OperationFailed {
                what: format!("could not extend the statement's snapshot to node {node}"),
                sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail: "The node was unreachable when the statement began.".into(),
                hint: Some("Retry the transaction."),
            });
        }
        if link.point.get() != self.number {
            let is_held = self.nodes.borrow().contains(&node);
            link.point.set(0);
            link.start_reading(&if is_held { gate::use_statement(self.number) } else { hold_statement(self.number) })?;
            link.end()?;
            link.point.set(self.number);
            self.nodes.borrow_mut().insert(node);
        }
        Ok(())
    }

    /// The same for a fragment that this backend executes, until the result is dropped.
    pub fn use_here(&self) -> impl Drop + use<> {
        let saved = visibility::save_snapshot_in_use();
        visibility::SNAPSHOT_IN_USE.set(self.number);
        saved
    }
}

/// A REPEATABLE READ transaction refuses a node that was unreachable when it began.
fn is_unreachable(error: &OrochiError) -> bool {
    failover::is_unavailable(error)
        || matches!(
            error,
            OrochiError::OperationFailed { sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE, .. }
        )
}

/// The statement with which a node takes its snapshot independently of the others.
fn hold_statement(number: i64) -> String {
    if !is_shareable() {
        // The second call lets commits proceed. A relayed link takes only one statement.
        return format!("{}, orochi_internal.use_snapshot({number})", gate::take_statement(number));
    }
    // Only its issuer knows which other snapshots are still in use.
    let others = visibility::is_own(number).then(running::numbers);
    Request::Hold { number, others, waits: is_consistent() }.to_sql()
}
