//! The wait-for graph: finds cycles and picks a deadlock victim.

use crate::cluster::metadata::map::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// A process of a node.
pub type Process = (NodeId, i32);

/// The session that each participant works for.
#[derive(Default, Debug)]
pub struct Links(BTreeMap<Process, Process>);

impl Links {
    pub fn add(&mut self, session: Process, participant: Process) {
        self.0.insert(participant, session);
    }

    /// The session that a process works for: itself, unless it is a participant.
    pub fn home(&self, process: Process) -> Process {
        let mut found = process;
        // Participants may have participants of their own, but never in a cycle.
        for _ in 0..8 {
            let Some(home) = self.0.get(&found) else { break };
            found = *home;
        }
        found
    }

    /// Whether a process works for another one of its own node, as a gate in a lock queue does.
    pub fn is_local_participant(&self, process: Process) -> bool {
        self.0.get(&process).is_some_and(|session| session.0 == process.0)
    }

    pub fn has_participants(&self, session: Process) -> bool {
        self.0.values().any(|home| *home == session)
    }
}

/// The connections and lock waits that nodes have reported.
#[derive(Default, Debug)]
pub struct Report {
    links: Links,
    /// The waiters that want to lock a table against queries or writes.
    ddl: BTreeSet<Process>,
    /// The waiter, its blocker, and the start of the waiter's transaction.
    waits: BTreeSet<(Process, Process, i64)>,
}

impl Report {
    /// Parses a line: `link <session> <node> <participant>`, `wait <waiter> <blocker> <start>` or `ddl <waiter>`.
    pub fn add(&mut self, node: NodeId, line: &str) -> Option<()> {
        let (kind, numbers) = line.split_once(' ')?;
        if kind == "ddl" {
            self.ddl.insert((node, numbers.parse().ok()?));
            return Some(());
        }
        let numbers: Vec<i64> = numbers.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
        let [first, second, third] = numbers[..] else { return None };
        match kind {
            "link" => self.links.add((node, first as i32), (second as NodeId, third as i32)),
            "wait" => drop(self.waits.insert(((node, first as i32), (node, second as i32), third))),
            _ => return None,
        }
        Some(())
    }

    /// One session of each cycle: the youngest. DDL is preferred, because its cycles may not exist on one server. Next come
    /// those that wait on another node, because they can report the reason.
    pub fn victims(&self) -> BTreeSet<Process> {
        let mut victims = BTreeSet::new();
        let ddl = BTreeSet::from_iter(self.ddl.iter().map(|waiter| self.links.home(*waiter)));
        let mut waits: BTreeSet<(Process, Process, bool, i64)> = self
            .waits
            .iter()
            // Parallel workers are reported as their leader. Separate backends of one session do deadlock with each other.
            .filter(|(waiter, blocker, _)| waiter != blocker)
            .map(|(waiter, blocker, begun)| {
                (self.links.home(*waiter), self.links.home(*blocker), self.links.home(*waiter) != *waiter, *begun)
            })
            .collect();
        while let Some(cycle) = cycle(&mut waits) {
            let victim = cycle
                .iter()
                .max_by_key(|(waiter, _, is_remote, begun)| (ddl.contains(waiter), *is_remote, *begun, *waiter));
            let Some((victim, ..)) = victim.copied() else { break };
            waits.retain(|(waiter, ..)| *waiter != victim);
            victims.insert(victim);
        }
        victims
    }
}

/// Finds a cycle, after removing the edges that lead to none.
fn cycle(waits: &mut BTreeSet<(Process, Process, bool, i64)>) -> Option<Vec<(Process, Process, bool, i64)>> {
    loop {
        let waiters: BTreeSet<Process> = waits.iter().map(|(waiter, ..)| *waiter).collect();
        let before = waits.len();
        waits.retain(|(_, blocker, ..)| waiters.contains(blocker));
        if waits.len() == before {
            break;
        }
    }
    let mut path = vec![*waits.first()?];
    loop {
        let (_, blocker, ..) = *path.last()?;
        if let Some(start) = path.iter().position(|(waiter, ..)| *waiter == blocker) {
            return Some(path.split_off(start));
        }
        path.push(*waits.iter().find(|(waiter, ..)| *waiter == blocker)?);
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn report(lines: &[(NodeId, &str)]) -> Report {
        let mut report = Report::default();
        lines.iter().for_each(|(node, line)| report.add(*node, line).unwrap());
        report
    }

    #[test]
    fn the_youngest_who_waits_elsewhere_gives_up() {
        // Session 10 of node 1 has process 20 on node 2; session 30 of node 2 has process 40 on node 1.
        let lines = [(1, "link 10 2 20"), (2, "link 30 1 40"), (2, "wait 20 30 5"), (1, "wait 40 10 4")];
        assert_eq!(report(&lines).victims(), BTreeSet::from([(1, 10)]));
        assert_eq!(report(&lines[..3]).victims(), BTreeSet::new());
        let lines =
            [(1, "link 10 2 20"), (2, "link 30 1 40"), (2, "wait 30 20 9"), (1, "wait 40 10 4"), (1, "wait 10 40 7")];
        assert_eq!(report(&lines).victims(), BTreeSet::from([(2, 30)]));
    }

    #[test]
    fn ddl_is_the_victim_even_if_it_is_older() {
        let lines = [(1, "link 10 2 20"), (2, "link 30 1 40"), (2, "wait 20 30 5"), (1, "wait 40 10 4"), (1, "ddl 40")];
        assert_eq!(report(&lines).victims(), BTreeSet::from([(2, 30)]));
    }

    #[test]
    fn a_session_can_deadlock_with_itself() {
        let lines = [(1, "link 10 2 20"), (2, "link 20 1 30"), (1, "wait 30 10 5"), (1, "wait 40 40 6")];
        assert_eq!(report(&lines).victims(), BTreeSet::from([(1, 10)]));
    }

    #[test]
    fn each_cycle_has_one_victim() {
        let lines = [
            (1, "wait 1 2 1"),
            (1, "wait 2 1 2"),
            (1, "wait 3 1 9"),
            (1, "wait 4 5 1"),
            (1, "wait 5 6 3"),
            (1, "wait 6 4 2"),
        ];
        assert_eq!(report(&lines).victims(), BTreeSet::from([(1, 2), (1, 5)]));
        let mut report = Report::default();
        for line in ["", "wait", "wait 1 2", "wait 1 2 x", "others 1 2 3"] {
            assert_eq!(report.add(1, line), None, "{line}");
        }
    }
}
