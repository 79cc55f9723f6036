//! The persistent Raft log. Each call is one transaction, which is synced before it returns.

use super::runtime::{Instant, sleep};
use super::types::{Entry, LogId, Types, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("entries");
/// Single values by their names.
const VALUES: TableDefinition<&str, &[u8]> = TableDefinition::new("values");
const VOTE: &str = "vote";
/// The last entry that is not in the log any more.
const PURGED: &str = "purged";
/// What the state machine has come to.
pub const APPLIED: &str = "applied";

/// The state machine may take so long to put a snapshot in the place of entries.
const INSTALLATION: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The part of that which says how far it is.
#[derive(Default, Deserialize)]
struct AppliedPosition {
    last: Option<LogId>,
}

/// The store of a member, which several tasks share.
#[derive(Clone)]
pub struct Store(Arc<Database>);

fn other(error: impl Into<redb::Error>) -> io::Error {
    io::Error::other(error.into())
}

impl Store {
    /// The store in a file. Its tables are there from now on.
    pub fn new(database: Database) -> io::Result<Self> {
        let store = Self(Arc::new(database));
        store.write(|_| Ok(()))?;
        Ok(store)
    }

    /// Changes something, which is on disk when this returns.
    fn write(&self, change: impl FnOnce(&WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        let transaction = self.0.begin_write().map_err(other)?;
        transaction.open_table(ENTRIES).map_err(other)?;
        transaction.open_table(VALUES).map_err(other)?;
        change(&transaction)?;
        transaction.commit().map_err(other)
    }

    /// A value by its name.
    pub fn value<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let transaction = self.0.begin_read().map_err(other)?;
        let values = transaction.open_table(VALUES).map_err(other)?;
        let found = values.get(name).map_err(other)?;
        Ok(found.map(|bytes| serde_json::from_slice(bytes.value())).transpose()?)
    }

    /// Keeps a value.
    pub fn set_value<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        self.write(|transaction| put(transaction, name, value))
    }

    /// Keeps two values, both or none.
    pub fn set_values<T: Serialize, U: Serialize>(&self, first: (&str, &T), second: (&str, &U)) -> io::Result<()> {
        self.write(|transaction| {
            put(transaction, first.0, first.1)?;
            put(transaction, second.0, second.1)
        })
    }

    pub(super) fn entries(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<Entry>> {
        let transaction = self.0.begin_read().map_err(other)?;
        let entries = transaction.open_table(ENTRIES).map_err(other)?;
        let read = |found: Result<(redb::AccessGuard<u64>, redb::AccessGuard<&[u8]>), _>| {
            Ok(serde_json::from_slice(found.map_err(other)?.1.value())?)
        };
        entries.range(bounds(&range)).map_err(other)?.map(read).collect()
    }

    fn last(&self) -> io::Result<Option<Entry>> {
        let transaction = self.0.begin_read().map_err(other)?;
        let entries = transaction.open_table(ENTRIES).map_err(other)?;
        let last = entries.last().map_err(other)?;
        Ok(last.map(|(_, bytes)| serde_json::from_slice(bytes.value())).transpose()?)
    }

    fn remove(&self, range: impl RangeBounds<u64>, purged: Option<LogId>) -> io::Result<()> {
        self.write(|transaction| {
            let mut entries = transaction.open_table(ENTRIES).map_err(other)?;
            entries.retain_in(bounds(&range), |_, _| false).map_err(other)?;
            purged.map_or(Ok(()), |purged| put(transaction, PURGED, &purged))
        })
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (Bound<u64>, Bound<u64>) {
    (range.start_bound().cloned(), range.end_bound().cloned())
}

fn put<T: Serialize>(transaction: &WriteTransaction, name: &str, value: &T) -> io::Result<()> {
    let mut values = transaction.open_table(VALUES).map_err(other)?;
    values.insert(name, serde_json::to_vec(value)?.as_slice()).map_err(other)?;
    Ok(())
}

impl RaftLogReader<Types> for Store {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.entries(range)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.value(VOTE)
    }
}

/// Any error ends the worker.
impl RaftLogStorage<Types> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_purged_log_id = self.value(PURGED)?;
        let last_log_id = self.last()?.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.set_value(VOTE, vote)
    }

    async fn append<I>(&mut self, new: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.write(|transaction| {
            let mut entries = transaction.open_table(ENTRIES).map_err(other)?;
            for entry in new {
                entries.insert(entry.log_id.index, serde_json::to_vec(&entry)?.as_slice()).map_err(other)?;
            }
            Ok(())
        })?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let first_removed = last_kept.map_or(0, |kept| kept.index + 1);
        self.remove(first_removed.., None)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let until = Instant::now() + INSTALLATION;
        // The consensus also purges what a snapshot from the leader stands for, before that is on the disk. After a crash in between there would be neither.
        while self.value::<AppliedPosition>(APPLIED)?.unwrap_or_default().last < Some(upto) {
            if Instant::now() > until {
                return Err(ErrorKind::TimedOut.into());
            }
            sleep(POLL_INTERVAL).await;
        }
        self.remove(..=upto.index, Some(upto))
    }
}
