//! Applies the replication stream: a [`Lane`] collects each table's changes in a [`batch`], and [`write`] stores that.

mod batch;
mod lane;
mod line;
mod lookup;
mod write;

pub use lane::Lane;

use super::source::pgoutput::{self, Message};
use super::source::{LastCommit, Lsn, Stream};
use super::{errors, settings};
use crate::pg::error::OrRaise;
use std::collections::BTreeMap;

pub struct Applier {
    pub stream: Stream,
    /// By source OID, which is also the order of locking.
    pub lanes: BTreeMap<u32, Lane>,
    /// The transactions before it have been collected.
    pub position: Lsn,
    /// No transaction after it is collected.
    limit: Lsn,
    pub last_commit: Option<LastCommit>,
    /// Where the current transaction commits.
    commit: Lsn,
    /// The number of changed rows since the caller has reset it.
    pub changes: u64,
    /// The memory of all batches.
    pub bytes: usize,
    pub is_in_transaction: bool,
    /// The subject of the previous message, if that was a Relation. A partition is described right before its first change.
    described: Option<u32>,
}

impl Applier {
    pub fn new(stream: Stream, lanes: impl IntoIterator<Item = Lane>, position: Lsn, limit: Option<Lsn>) -> Self {
        Self {
            stream,
            lanes: lanes.into_iter().map(|lane| (lane.table.source_oid, lane)).collect(),
            position,
            limit: limit.unwrap_or(Lsn(u64::MAX)),
            last_commit: None,
            commit: position,
            changes: 0,
            bytes: 0,
            is_in_transaction: false,
            described: None,
        }
    }

    /// Collects changes until memory is full, or else up to the limit, or until `is_due` holds between two transactions.
    pub fn collect(&mut self, is_due: impl Fn(&Self) -> bool) {
        let memory = settings::batch_memory();
        while self.bytes < memory && (self.is_in_transaction || self.position < self.limit && !is_due(self)) {
            self.receive();
        }
    }

    fn receive(&mut self) {
        let Some(bytes) = self.stream.read() else { return };
        match pgoutput::parse(bytes).ok_or_else(|| errors::protocol("A pgoutput message is malformed.")).or_raise() {
            Message::Keepalive(sent) if !self.is_in_transaction => {
                self.position = self.position.max(sent).min(self.limit)
            }
            Message::Keepalive(_) | Message::Other => {}
            Message::Begin { commit } if commit >= self.limit => self.position = self.limit,
            Message::Begin { commit } => (self.commit, self.is_in_transaction) = (commit, true),
            Message::Commit { end, time } => {
                (self.position, self.is_in_transaction) = (end, false);
                self.last_commit = Some(LastCommit { position: self.commit, time: Some(time) });
            }
            Message::Relation(table, attributes) => {
                self.described = Some(table);
                self.lanes.get_mut(&table).into_iter().for_each(|lane| lane.describe(&attributes));
            }
            Message::Change(table, change) => {
                let partition = self.described.take().filter(|described| *described != table);
                // A mirrored table was attached for a while, and its changes were sent as its parent's.
                partition.and_then(|oid| self.lanes.get_mut(&oid)).into_iter().for_each(|lane| lane.needs_copy = true);
                if let Some(lane) = self.lanes.get_mut(&table) {
                    partition.into_iter().for_each(|partition| lane.check_partition(partition));
                    self.bytes -= lane.batch.bytes;
                    lane.add(change);
                    self.bytes += lane.batch.bytes;
                    self.changes += 1;
                }
            }
            Message::Truncate(tables) => {
                self.described = None;
                self.lanes
                    .iter_mut()
                    .filter(|(table, _)| tables.contains(table))
                    .for_each(|(_, lane)| lane.batch.truncate());
                self.bytes = self.lanes.values().map(|lane| lane.batch.bytes).sum();
            }
        }
    }

    /// Writes the collected changes in the current transaction.
    pub fn flush(&mut self) {
        self.lanes.values_mut().for_each(Lane::flush);
        self.bytes = 0;
    }
}
