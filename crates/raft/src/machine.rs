//! The Raft state machine: applies committed commands and publishes the result to backends.

use super::log::{APPLIED, Store, failed};
use super::state::{MemberId, Outcome, State};
use super::types::{Address, Entry, LogId, Membership, Storage, Types};
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, ErrorVerb, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use serde::{Deserialize, Serialize};
use std::io::{self, Cursor};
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
    meta: SnapshotMeta<MemberId, Address>,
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

    fn snapshot(&self) -> io::Result<Option<Snapshot<Types>>> {
        let Some(StoredSnapshot { meta, state }) = self.store.value(SNAPSHOT)? else { return Ok(None) };
        Ok(Some(Snapshot { meta, snapshot: Box::new(Cursor::new(serde_json::to_vec(&state)?)) }))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Storage<(Option<LogId>, Membership)> {
        let applied = self.applied();
        Ok((applied.last, applied.membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Storage<Vec<Outcome>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut applied = self.applied();
        let mut outcomes = Vec::new();
        for entry in entries {
            applied.last = Some(entry.log_id);
            outcomes.push(match entry.payload {
                EntryPayload::Blank => Outcome::Done,
                EntryPayload::Normal(command) => applied.state.apply(&command),
                EntryPayload::Membership(membership) => {
                    applied.membership = Membership::new(Some(entry.log_id), membership);
                    Outcome::Done
                }
            });
        }
        let kept = self.store.set_value(APPLIED, &applied).and_then(|()| self.go_on(applied));
        kept.map_err(|error| failed(ErrorVerb::Write, error))?;
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Storage<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<MemberId, Address>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Storage<()> {
        let install = || {
            let state: State = serde_json::from_slice(snapshot.get_ref())?;
            let stored = StoredSnapshot { meta: meta.clone(), state: state.clone() };
            let applied = Applied { last: meta.last_log_id, membership: meta.last_membership.clone(), state };
            self.store.set_values((SNAPSHOT, &stored), (APPLIED, &applied))?;
            self.go_on(applied)
        };
        install().map_err(|error| failed(ErrorVerb::Write, error))
    }

    async fn get_current_snapshot(&mut self) -> Storage<Option<Snapshot<Types>>> {
        self.snapshot().map_err(|error| failed(ErrorVerb::Read, error))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Storage<Snapshot<Types>> {
        let Applied { last, membership, state } = self.applied();
        let snapshot_id = last.map_or_else(|| "0".into(), |last| format!("{}-{}", last.leader_id, last.index));
        let meta = SnapshotMeta { last_log_id: last, last_membership: membership, snapshot_id };
        let build = || {
            self.store.set_value(SNAPSHOT, &StoredSnapshot { meta, state })?;
            self.snapshot()?.ok_or_else(|| io::Error::other("Raft snapshot is missing after it was written"))
        };
        build().map_err(|error| failed(ErrorVerb::Write, error))
    }
}
