//! The Raft state machine: applies committed commands and publishes the result to backends.

use super::log::{APPLIED, Store};
use super::state::{Outcome, State};
use super::types::{LogId, Membership, Snapshot, SnapshotMeta, Types};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

/// The name of a value in the store.
const SNAPSHOT: &str = "snapshot";

/// The state, and how much of the log it has seen.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Applied {
    pub last: Option<LogId>,
    membership: Membership,
    pub state: State,
}

#[derive(Serialize, Deserialize)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    state: State,
}

/// Passes a new state on to the server's backends.
pub type Publish = Arc<dyn Fn(&State) -> io::Result<()> + Send + Sync>;

/// The state machine of a member. Everything is on disk before it is answered.
#[derive(Clone)]
pub struct Machine {
    store: Store,
    publish: Publish,
    applied: Arc<Mutex<Applied>>,
}

impl Machine {
    /// Goes on where the member has stopped.
    pub fn open(store: Store, publish: Publish) -> io::Result<Self> {
        let applied: Applied = store.value(APPLIED)?.unwrap_or_default();
        let machine = Self { store, publish, applied: Arc::default() };
        // A crash may have come between the two.
        (machine.publish)(&applied.state)?;
        *machine.lock() = applied;
        Ok(machine)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What has been applied until now.
    pub fn applied(&self) -> Applied {
        self.lock().clone()
    }

    /// Reads the state without copying it.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lock().state)
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Goes on with what is on disk already.
    fn go_on(&self, applied: Applied) -> io::Result<()> {
        if applied.state.version != self.lock().state.version {
            (self.publish)(&applied.state)?;
        }
        *self.lock() = applied;
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Option<Snapshot>> {
        let Some(StoredSnapshot { meta, state }) = self.store.value(SNAPSHOT)? else { return Ok(None) };
        Ok(Some(Snapshot { meta, snapshot: serde_json::to_vec(&state)? }))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut applied = self.applied();
        let mut replies = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            applied.last = Some(entry.log_id);
            let outcome = match entry.payload {
                EntryPayload::Blank => Outcome::Done,
                EntryPayload::Normal(command) => applied.state.apply(&command),
                EntryPayload::Membership(membership) => {
                    applied.membership = Membership::new(Some(entry.log_id), membership);
                    Outcome::Done
                }
            };
            if let Some(responder) = responder {
                replies.push((responder, outcome));
            }
        }
        self.store.set_value(APPLIED, &applied)?;
        self.go_on(applied)?;
        for (responder, outcome) in replies {
            responder.send(outcome);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Vec<u8>) -> io::Result<()> {
        let state: State = serde_json::from_slice(&snapshot)?;
        let stored = StoredSnapshot { meta: meta.clone(), state: state.clone() };
        let applied = Applied { last: meta.last_log_id, membership: meta.last_membership.clone(), state };
        self.store.set_values((SNAPSHOT, &stored), (APPLIED, &applied))?;
        self.go_on(applied)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.snapshot()
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let Applied { last, membership, state } = self.applied();
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
        self.store.set_value(SNAPSHOT, &StoredSnapshot { meta, state })?;
        self.snapshot()?.ok_or_else(|| io::Error::other("Raft snapshot is missing after it was written"))
    }
}
