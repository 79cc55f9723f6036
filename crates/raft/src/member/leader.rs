//! The leader's work: brings Raft's voters and learners in line with the agreed members, one step at a time.

use super::{Member, lock};
use crate::network::Channels;
use crate::peers::Peers;
use crate::runtime::{Instant, sleep, timeout};
use crate::state::replicas::Change;
use crate::state::{Command, MemberId, State};
use crate::types::{Address, Metrics};
use crate::voters::{self, Candidate};
use openraft::{ChangeMembers, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A step that takes longer is planned again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// A voter that is silent for this long passes its vote to another server on its machine.
const VOTER_TIMEOUT: Duration = Duration::from_secs(8);

/// Whether a member has all of the leader's log, whose metrics these are.
fn has_log(metrics: &Metrics, member: MemberId) -> bool {
    let reached = metrics.replication.as_ref().and_then(|all| all.get(&member).copied().flatten());
    reached.is_some_and(|entry| Some(entry.index) >= metrics.last_log_index)
}

/// Whether another voter could win an election.
pub(super) fn has_successor(metrics: &Metrics) -> bool {
    metrics.membership_config.membership().voter_ids().any(|voter| voter != metrics.id && has_log(metrics, voter))
}

impl<C: Channels> Member<C> {
    pub(super) async fn lead(self) {
        loop {
            let metrics = self.metrics();
            if metrics.state == ServerState::Leader && !self.makes_way.load(Ordering::Relaxed) {
                self.step(&metrics).await;
            }
            let has_advanced =
                metrics.state == ServerState::Leader && self.metrics().last_applied > metrics.last_applied;
            sleep(self.pace.look / if has_advanced { 8 } else { 1 }).await;
        }
    }

    async fn step(&self, metrics: &Metrics) {
        let (state, me) = (self.machine.applied().state, self.identity.member);
        if state.nodes.is_empty() {
            if let Some((host, port)) = self.identity.founder.clone() {
                self.write(Command::Found { database: self.identity.database.clone(), host, port }).await;
            }
            return;
        }
        // The state must be at least as new as the membership that it is compared with.
        if *metrics.membership_config.log_id() > metrics.last_applied {
            return;
        }
        let membership = metrics.membership_config.membership();
        // openraft leaves the second half of an interrupted change to the next leader.
        if let [_, goal] = membership.get_joint_config().as_slice() {
            let goal = if goal.contains(&me) { goal } else { &membership.get_joint_config()[0] };
            return self.change(ChangeMembers::ReplaceAllVoters(goal.clone())).await;
        }
        if self.should_not_lead() {
            return self.make_way(metrics).await;
        }
        let (peers, voters) = (state.peers(me), self.voters());
        if let Some(change) = self.changed_machine(&state).filter(|_| peers.has_replicas()) {
            return self.write(Command::Replicas(change)).await;
        }
        let mut goal = self.choose_voters(&state, &peers, metrics);
        if !goal.contains(&me) && !goal.is_disjoint(&voters) {
            // The next leader removes it. One that removed itself and failed on the way could keep the others from electing
            // another: they might need its vote, which it does not give to those with a shorter log.
            return self.make_way(metrics).await;
        }
        goal.insert(me);
        let new = peers.members.iter().filter(|peer| membership.get_node(&peer.member).is_none());
        let new: BTreeMap<_, _> = new.map(|peer| (peer.member, Address::from(peer))).collect();
        let gone: BTreeSet<_> =
            membership.non_write_voter_ids().filter(|learner| state.has_removed(*learner)).collect();
        let mut joining = state.nodes.iter().filter(|node| !node.active).map(|node| node.member);
        if goal != voters {
            self.change(ChangeMembers::ReplaceAllVoters(goal)).await;
        } else if !gone.is_empty() {
            self.change(ChangeMembers::RemoveNodes(gone)).await;
        } else if !new.is_empty() {
            self.change(ChangeMembers::AddNodes(new)).await;
        } else if let Some(member) =
            joining.find(|it| voters.contains(it) || peers.has_replicas() && has_log(metrics, *it))
        {
            self.write(Command::Activate { member }).await;
        }
    }

    fn changed_machine(&self, state: &State) -> Option<Change> {
        let own = (self.identity.member, lock(&self.exchange).observation.settings.machine.clone());
        let heard = lock(&self.heard);
        let others = heard
            .iter()
            .filter_map(|(member, heard)| Some((*member, heard.beat.as_ref()?.replication.machine.clone())));
        let mut known =
            others.chain([own]).filter(|(member, machine)| !machine.is_empty() && !state.has_removed(*member));
        let changed = known.find(|(member, machine)| state.replicas.machines.get(member) != Some(machine));
        changed.map(|(member, machine)| Change::SetMachine { member, machine })
    }

    fn choose_voters(&self, state: &State, peers: &Peers, metrics: &Metrics) -> BTreeSet<MemberId> {
        let (voters, dead, doubtful) =
            (self.voters(), self.silent_for(VOTER_TIMEOUT), self.silent_for(3 * self.pace.beat));
        let candidates = peers.members.iter().map(|peer| {
            let is_voter = voters.contains(&peer.member);
            Candidate {
                member: peer.member,
                role: peer.role,
                machine: state.replicas.machines.get(&peer.member).map(String::as_str),
                is_voter,
                is_alive: !if is_voter { &dead } else { &doubtful }.contains(&peer.member),
                has_log: has_log(metrics, peer.member),
            }
        });
        let has_quorum =
            |goal: &BTreeSet<_>| 2 * goal.iter().filter(|voter| !doubtful.contains(voter)).count() > goal.len();
        let goal = voters::choose(&candidates.collect::<Vec<_>>(), self.identity.member).filter(has_quorum);
        goal.unwrap_or_else(|| voters.iter().copied().filter(|voter| !state.has_removed(*voter)).collect())
    }

    /// Transfers leadership on request. Entries that are being replicated get one election timeout to reach a successor.
    pub(super) async fn step_down(&self) {
        let is_leader = |metrics: &Metrics| metrics.state == ServerState::Leader;
        let wait = self.raft.wait(Some(self.pace.election.1));
        if let Ok(metrics) = wait.metrics(|metrics| !is_leader(metrics) || has_successor(metrics), "a successor").await
            && is_leader(&metrics)
        {
            self.make_way(&metrics).await;
        }
    }

    /// Members of earlier releases have no leadership transfer, so the leader stops its heartbeats until another member is elected.
    async fn make_way(&self, metrics: &Metrics) {
        if has_successor(metrics) {
            let config = self.raft.runtime_config();
            config.heartbeat(false);
            config.elect(false);
            self.makes_way.store(true, Ordering::Relaxed);
            let until = Instant::now() + 4 * self.pace.election.1;
            let is_replaced = || self.metrics().current_leader.is_some_and(|leader| leader != self.identity.member);
            while Instant::now() < until && !is_replaced() {
                sleep(self.pace.look / 4).await;
            }
            self.makes_way.store(false, Ordering::Relaxed);
            config.heartbeat(true);
            config.elect(true);
        }
    }

    pub(super) async fn write(&self, command: Command) {
        if self.admit(&command).is_ok() {
            let _ = timeout(STEP_TIMEOUT, self.raft.client_write(command)).await;
        }
    }

    /// Former voters stay as learners.
    async fn change(&self, change: ChangeMembers<MemberId, Address>) {
        let _ = timeout(STEP_TIMEOUT, self.raft.change_membership(change, true)).await;
    }
}
