use super::*;
use std::collections::BTreeSet;

fn cluster(nodes: u32) -> State {
    let mut state = State::default();
    state.apply(&Command::Found { database: "db".into(), host: "h".into(), port: 1 });
    for number in 2..=nodes {
        let added = state.apply(&Command::AddNode { host: "h".into(), port: number as u16 });
        assert_eq!(added, Outcome::Joining { node: number, member: u64::from(number) });
        state.apply(&Command::Activate { member: u64::from(number) });
    }
    state
}

fn create(group: &str, shards: u32) -> Command {
    Command::CreateShards { group: group.into(), shards }
}

#[test]
fn shards_are_spread_evenly_over_all_groups() {
    let mut state = cluster(3);
    assert_eq!(state.apply(&create("a", 4)), Outcome::Done);
    assert_eq!(state.apply(&create("b", 5)), Outcome::Done);
    assert_eq!((state.groups["a"].as_slice(), state.groups["b"].as_slice()), (&[1, 2, 3, 1][..], &[2, 3, 1, 2, 3][..]));
    assert_eq!((1..=3).map(|node| state.shards_of(node)).collect::<Vec<_>>(), [3, 3, 3]);
}

#[test]
fn the_first_node_comes_first() {
    let mut state = State::default();
    assert_eq!(state.apply(&create("a", 1)), Outcome::Refused(Refusal::NotFounded));
    assert_eq!((state, cluster(1).last_node), (State::default(), 1));
}

#[test]
fn a_node_that_joins_is_not_seen() {
    let mut state = cluster(1);
    state.apply(&Command::AddNode { host: "h".into(), port: 2 });
    state.apply(&create("a", 2));
    assert_eq!((state.groups["a"].clone(), state.map(2)), (vec![1, 1], None));
    assert_eq!(state.map(1).map(|map| map.nodes.len()), Some(1));
}

#[test]
fn what_would_lose_rows_is_refused() {
    let mut state = cluster(2);
    let remove = |node| Command::RemoveNode { node };
    assert_eq!(state.apply(&remove(3)), Outcome::Refused(Refusal::NoSuchNode { node: 3 }));
    state.apply(&create("a", 3));
    assert_eq!(state.apply(&remove(1)), Outcome::Refused(Refusal::HoldsShards { node: 1, shards: 2 }));
    let other = Refusal::OtherShardCount { group: "a".into(), shards: 3 };
    assert_eq!(state.apply(&create("a", 4)), Outcome::Refused(other));
    state.apply(&Command::DropShards { group: "a".into() });
    assert_eq!(state.apply(&remove(1)), Outcome::Done);
    assert_eq!(state.apply(&remove(2)), Outcome::Refused(Refusal::LastNode));
    assert!(state.has_removed(1) && !state.has_removed(2) && !state.has_removed(3));
}

/// A small generator, so that a run can be repeated by its seed.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }

    fn command(&mut self) -> Command {
        let node = self.below(12) as u32;
        match self.below(8) {
            0 | 1 => Command::AddNode { host: "h".into(), port: self.below(9) as u16 },
            2 | 3 => Command::Activate { member: u64::from(node) },
            4 => Command::RemoveNode { node },
            5 => Command::DropShards { group: self.below(6).to_string() },
            _ => create(&self.below(6).to_string(), self.below(9) as u32),
        }
    }
}

/// Random commands, some of them repeated, as after a lost answer: what has to hold, holds after each.
#[test]
fn rules_hold_after_any_commands() {
    for seed in 1..=300 {
        let (mut random, mut state) = (Random(seed * 0x9E37_79B9), cluster(1));
        let mut members = BTreeSet::from([1]);
        for step in 0..120 {
            let (before, command) = (state.clone(), random.command());
            let outcome = state.apply(&command);
            let context = format!("seed {seed}, step {step}: {command:?} gave {outcome:?}");
            assert_eq!(state.version > before.version, state != before, "{context}");
            assert!(!matches!(outcome, Outcome::Refused(_)) || state == before, "{context}");
            if let Outcome::Joining { member, .. } = outcome {
                let is_new = !before.nodes.iter().any(|node| node.member == member);
                assert!(!is_new || members.insert(member), "a number was given twice; {context}");
            }
            let active: BTreeSet<NodeId> = state.active().map(|node| node.node.id).collect();
            assert!(
                !active.is_empty() && state.groups.values().flatten().all(|node| active.contains(node)),
                "{context}"
            );
            let again = state.clone();
            state.apply(&command);
            assert_eq!(state, again, "repeating changes something; {context}");
        }
    }
}

#[test]
fn a_command_that_comes_late_changes_nothing() {
    let mut state = cluster(1);
    let once = |number, after, command| Command::Once { ticket: (1, 1, number), after, command: Box::new(command) };
    let first = once(1, 0, create("a", 1));
    assert_eq!(state.apply(&first), Outcome::Done);
    assert_eq!(state.apply(&once(2, 1, Command::DropShards { group: "a".into() })), Outcome::Done);
    assert_eq!((state.apply(&first), state.groups.len()), (Outcome::Done, 0));
    for number in 3..3 + MAX_RECENT_COMMANDS {
        state.apply(&once(number, number, create("b", 1)));
    }
    assert_eq!((state.apply(&first), state.groups.len()), (Outcome::Refused(Refusal::TooLate), 1));
    assert_eq!(state.recent.len() as u64, MAX_RECENT_COMMANDS);
}
