//! The invariants that the simulation checks.

use super::network::World;
use crate::log::Store;
use crate::map::ClusterMap;
use crate::state::{MemberId, State};
use crate::types::{Entry, LogId, Vote};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Oracle {
    /// What is known to have been agreed on, by its place in the log.
    agreed: BTreeMap<u64, Entry>,
    /// What the state was after an entry.
    states: BTreeMap<u64, (LogId, State)>,
    /// What backends have been told, by member: the version of their map.
    versions: BTreeMap<MemberId, u64>,
    /// The nodes and shards of each version.
    maps: BTreeMap<u64, ClusterMap>,
    last_vote: Option<Vote>,
    pub elections: u64,
}

impl Oracle {
    /// Somebody sends entries as the leader.
    pub fn leads(&mut self, vote: Vote) {
        assert!(vote.committed, "a candidate sends entries");
        if self.last_vote < Some(vote) {
            self.last_vote = Some(vote);
            self.elections += 1;
        }
    }

    /// A server's backends have a new map.
    pub fn publishes(&mut self, member: MemberId, map: &ClusterMap) {
        let before = self.versions.insert(member, map.version).unwrap_or(0);
        assert!(before <= map.version, "member {member} has gone from map {before} back to {}", map.version);
        for place in map.groups.values().flatten() {
            assert!(map.node(*place).is_some(), "a shard is on node {place}, which is none");
        }
        let common = ClusterMap { me: 0, ..map.clone() };
        let known = self.maps.entry(map.version).or_insert_with(|| common.clone());
        assert_eq!(*known, common, "two maps of one version: a shard may be on two nodes");
    }

    /// A member's state after an entry is that of all others.
    fn applied(&mut self, last: LogId, state: &State) {
        let known = self.states.entry(last.index).or_insert_with(|| (last, state.clone()));
        assert_eq!((known.0, &known.1), (last, state), "two states after one entry");
    }

    /// Entries that were agreed on are the same everywhere, and follow each other in the order of leaders.
    fn compare(&mut self, store: &Store, last: LogId) {
        let entries = store.entries(..).unwrap();
        for pair in entries.windows(2) {
            assert!(pair[0].log_id.index + 1 == pair[1].log_id.index, "the log has a gap");
            assert!(pair[0].log_id.leader_id <= pair[1].log_id.leader_id, "an old leader has written behind a new one");
        }
        for entry in entries.into_iter().filter(|entry| entry.log_id.index <= last.index) {
            let known = self.agreed.entry(entry.log_id.index).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "two entries have been agreed on in one place");
        }
    }
}

/// Compares all that members have.
pub fn check(world: &mut World, with_logs: bool) {
    for member in world.servers.values().filter_map(|server| server.member.as_ref()) {
        let applied = member.machine.applied();
        if let Some(last) = applied.last {
            world.oracle.applied(last, &applied.state);
            if with_logs {
                world.oracle.compare(member.machine.store(), last);
            }
        }
    }
}
