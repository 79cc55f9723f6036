//! Chooses the Raft voters so that losing one machine costs at most one vote. Free of PostgreSQL.

use super::state::MemberId;
use crate::peers::Role;
use std::collections::{BTreeMap, BTreeSet};

pub struct Candidate<'a> {
    pub member: MemberId,
    pub role: Role,
    /// `None` until it has been heard from.
    pub machine: Option<&'a str>,
    pub is_voter: bool,
    pub is_alive: bool,
    /// A voter without the log would block the cluster until it has caught up.
    pub has_log: bool,
}

/// `None` while the machine of a current voter is unknown.
pub fn choose(candidates: &[Candidate], leader: MemberId) -> Option<BTreeSet<MemberId>> {
    let eligible = candidates.iter().filter(|it| it.is_voter || it.has_log && it.is_alive);
    let ids = |chosen: &mut dyn Iterator<Item = &Candidate>| Some(chosen.map(|it| it.member).collect());
    if candidates.iter().all(|it| it.role == Role::Primary) {
        return ids(&mut eligible.clone());
    }
    let mut machines: BTreeMap<&str, Vec<&Candidate>> = BTreeMap::new();
    for candidate in eligible.clone() {
        match candidate.machine {
            Some(machine) => machines.entry(machine).or_default().push(candidate),
            None if candidate.is_voter => return None,
            None => {}
        }
    }
    match machines.len() {
        3.. => ids(&mut machines.into_values().filter_map(|members| {
            members.into_iter().max_by_key(|it| (it.member == leader, it.is_alive, it.is_voter))
        })),
        // On a single machine, only processes can fail separately.
        1 if machines.values().flatten().count() >= 3 => ids(&mut machines.into_values().flatten()),
        // No majority survives the loss of either machine, but losing a standby must not stop its primary.
        _ => ids(&mut eligible.filter(|it| it.role == Role::Primary)),
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    /// Each word is a member: role, machine, `v` if it votes, `x` if it is dead. The first one leads.
    fn chosen(members: &str) -> Vec<MemberId> {
        let parse = |(word, member): (&'static str, MemberId)| Candidate {
            member,
            role: [Role::Primary, Role::Standby, Role::Witness]["PSW".find(&word[..1]).unwrap()],
            machine: Some(&word[1..2]),
            is_voter: word.contains('v'),
            is_alive: !word.contains('x'),
            has_log: true,
        };
        let members: &'static str = members.to_owned().leak();
        choose(&members.split(' ').zip(1..).map(parse).collect::<Vec<_>>(), 1).unwrap().into_iter().collect()
    }

    #[test]
    fn each_machine_has_one_vote() {
        assert_eq!(chosen("Pav Pbv Pcv Sb Sc Sa"), [1, 2, 3]);
        assert_eq!(chosen("Pav Pbvx Pcv Sbx Sc Sa"), [1, 2, 3], "a dead machine keeps its vote");
        assert_eq!(chosen("Pav Pbvx Pcv Sb Sc Sa"), [1, 3, 4], "a dead server passes it on");
        assert_eq!(chosen("Pav Sb Wc"), [1, 2, 3]);
    }

    #[test]
    fn fewer_than_three_machines() {
        assert_eq!(chosen("Pav Pav Pa"), [1, 2, 3]);
        assert_eq!(chosen("Pav Sa Wa"), [1, 2, 3]);
        assert_eq!(chosen("Pav Sb"), [1]);
        assert_eq!(chosen("Pav Wb"), [1]);
    }
}
