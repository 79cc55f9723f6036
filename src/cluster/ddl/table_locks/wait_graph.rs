//! The wait-for graph as seen by a session that waits at its gates: finds the transactions that it both waits for and blocks.

use crate::cluster::metadata::map::NodeId;
use crate::cluster::transaction::deadlock::graph::{Links, Process};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A session, and the number of the transaction in which one of its processes waits.
pub type Transaction = (Process, u32);

/// The number for a session that waits at gates of its own, because those are new in each of its attempts.
const AT_OWN_GATES: u32 = 0;

#[derive(Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// The session's own process on the node.
    pub process: i32,
    /// The processes of its gates.
    pub gates: Vec<i32>,
    pub are_gates_closed: bool,
    /// The other processes that hold the awaited locks in a conflicting mode.
    pub holders: Vec<i32>,
    pub waits: Vec<Wait>,
    /// For each connection of a session: the session, the node, and the process there.
    pub links: Vec<(u32, NodeId, u32)>,
    /// The sessions that are queued for `orochi.max_node_connections`.
    pub awaiting_connections: Vec<i32>,
}

#[derive(Serialize, Deserialize)]
pub struct Wait {
    pub process: i32,
    pub transaction: u32,
    pub blockers: Vec<i32>,
}

/// The waits that must end before the session can get its locks, and that it causes itself.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Blocked {
    pub at_gates: BTreeSet<Process>,
    pub by_own_locks: BTreeSet<Transaction>,
    /// How many of the latter wait at gates of their own, and precede this session in an order that all of them agree on.
    pub rank: u32,
}

pub struct WaitGraph {
    reports: Vec<(NodeId, NodeReport)>,
    links: Links,
}

impl WaitGraph {
    pub fn new(reports: Vec<(NodeId, NodeReport)>) -> Self {
        let mut links = Links::default();
        for (node, report) in &reports {
            for (session, other_node, process) in &report.links {
                links.add((*node, session.cast_signed()), (*other_node, process.cast_signed()));
            }
        }
        Self { reports, links }
    }

    pub fn holders(&self) -> BTreeSet<Process> {
        self.processes(|report| &report.holders)
    }

    pub fn are_gates_closed(&self) -> bool {
        self.reports.iter().all(|(_, report)| report.are_gates_closed)
    }

    fn processes(&self, list: impl Fn(&NodeReport) -> &[i32]) -> BTreeSet<Process> {
        let all = self.reports.iter().flat_map(|(node, report)| list(report).iter().map(|process| (*node, *process)));
        all.collect()
    }

    fn sessions(&self, processes: BTreeSet<Process>) -> BTreeSet<Process> {
        processes.into_iter().map(|process| self.links.home(process)).collect()
    }

    /// The lock waits of each session, on any node.
    fn waits_by_session(&self) -> BTreeMap<Process, Vec<(NodeId, &Wait)>> {
        let mut sessions = BTreeMap::<_, Vec<_>>::new();
        for (node, report) in &self.reports {
            for wait in &report.waits {
                sessions.entry(self.links.home((*node, wait.process))).or_default().push((*node, wait));
            }
        }
        sessions
    }

    /// Follows the waits from the holders on.
    pub fn blocked_transactions(&self) -> Blocked {
        let own = self.sessions(self.processes(|report| std::slice::from_ref(&report.process)));
        let gates = self.processes(|report| &report.gates);
        let waits = self.waits_by_session();
        let mut blocked = Blocked::default();
        let mut awaited = self.sessions(self.holders());
        // A holder can be a further connection of this session.
        blocked.by_own_locks.extend(awaited.intersection(&own).map(|session| (*session, AT_OWN_GATES)));
        let mut unvisited = Vec::from_iter(awaited.difference(&own).copied());
        while let Some(session) = unvisited.pop() {
            for (node, wait) in waits.get(&session).into_iter().flatten() {
                for blocker in wait.blockers.iter().map(|blocker| (*node, *blocker)) {
                    let blocking_session = self.links.home(blocker);
                    if gates.contains(&blocker) {
                        blocked.at_gates.insert((*node, wait.process));
                    } else if own.contains(&blocking_session) {
                        let is_gate = self.links.is_local_participant((*node, wait.process));
                        blocked.by_own_locks.insert((session, if is_gate { AT_OWN_GATES } else { wait.transaction }));
                    } else if awaited.insert(blocking_session) {
                        unvisited.push(blocking_session);
                    }
                }
            }
        }
        let precedes = |(session, number): &&Transaction| *number == AT_OWN_GATES && Some(session) < own.first();
        blocked.rank = blocked.by_own_locks.iter().filter(precedes).count() as u32;
        // A session that is queued for connections waits for any session of its node that has some.
        let queued = self.processes(|report| &report.awaiting_connections);
        let short_of_connections = BTreeSet::from_iter(queued.intersection(&awaited).map(|(node, _)| *node));
        for (session, waits) in &waits {
            if short_of_connections.contains(&session.0) && self.links.has_participants(*session) {
                let is_at_gate = |(node, wait): &&(NodeId, &Wait)| {
                    wait.blockers.iter().any(|blocker| gates.contains(&(*node, *blocker)))
                };
                blocked.at_gates.extend(waits.iter().filter(is_at_gate).map(|(node, wait)| (*node, wait.process)));
            }
        }
        blocked.at_gates.retain(|process| !gates.contains(process));
        blocked
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn wait(process: i32, blocker: i32) -> Wait {
        Wait { process, transaction: 7, blockers: vec![blocker] }
    }

    /// The DDL is process 1 with gate 2 on node 1, and 11 with gate 12 on node 2. Session 20 of node 2 is a holder, and has process 21 on node 1.
    fn blocked(change: impl FnOnce(&mut NodeReport, &mut NodeReport)) -> Blocked {
        let mut first =
            NodeReport { process: 1, gates: vec![2], links: vec![(1, 2, 11), (1, 1, 2)], ..NodeReport::default() };
        let links = vec![(20, 1, 21), (30, 1, 31), (11, 2, 12)];
        let mut second = NodeReport { process: 11, gates: vec![12], holders: vec![20], links, ..NodeReport::default() };
        first.waits.push(wait(2, 1));
        second.waits.push(wait(12, 20));
        change(&mut first, &mut second);
        WaitGraph::new(vec![(1, first), (2, second)]).blocked_transactions()
    }

    #[test]
    fn a_holder_is_admitted_and_a_new_transaction_is_not() {
        let found = blocked(|first, _| first.waits.extend([wait(21, 2), wait(31, 2), wait(5, 2)]));
        assert_eq!(found, Blocked { at_gates: [(1, 21)].into(), ..Blocked::default() });
    }

    #[test]
    fn a_transaction_that_blocks_a_holder_is_admitted() {
        let found = blocked(|first, second| {
            first.waits.push(wait(21, 31));
            second.waits.push(wait(30, 12));
        });
        assert_eq!(found, Blocked { at_gates: [(2, 30)].into(), ..Blocked::default() });
    }

    #[test]
    fn only_an_awaited_transaction_closes_a_cycle() {
        let found = blocked(|first, _| first.waits.extend([wait(21, 1), wait(31, 1)]));
        assert_eq!(found, Blocked { by_own_locks: [((2, 20), 7)].into(), ..Blocked::default() });
    }

    #[test]
    fn sessions_with_connections_are_admitted_for_a_queued_holder() {
        let found = blocked(|_, second| {
            second.awaiting_connections.push(20);
            second.waits.extend([wait(30, 12), wait(40, 12)]);
        });
        assert_eq!(found, Blocked { at_gates: [(2, 30)].into(), ..Blocked::default() });
    }
}
