//! Heartbeats between all members. They detect failures, and carry leases and new addresses.

use super::{Member, Task, Timing, lock};
use crate::message::{Beat, Departure, Reply, Request};
use crate::network::{Channels, Route};
use crate::runtime::{Instant, sleep, timeout};
use crate::state::MemberId;
use crate::state::replicas::Relocation;
use crate::types::Address;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval while a failover or switchover waits for the answers.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);

/// What is known of another member.
#[derive(Clone)]
pub struct PeerStatus {
    pub beat: Option<Beat>,
    /// When it last answered, or else was first asked.
    pub at: Instant,
    /// When it last sent a request, or else began to answer again.
    pub asked_at: Instant,
    /// When it last sent a request.
    pub contacted_at: Option<Instant>,
    /// The latest sign of an outage in either direction.
    pub interrupted_at: Instant,
    /// Since when it has applied nothing, though this member is further.
    pub stuck: Option<Instant>,
    pub trouble: Option<String>,
}

impl Default for PeerStatus {
    fn default() -> Self {
        let now = Instant::now();
        Self { beat: None, at: now, asked_at: now, contacted_at: None, interrupted_at: now, stuck: None, trouble: None }
    }
}

impl PeerStatus {
    pub(super) fn note_request(&mut self, pace: Timing) {
        self.asked_at = Instant::now();
        if self.contacted_at.replace(self.asked_at).is_none_or(|previous| previous.elapsed() > 3 * pace.beat) {
            self.interrupted_at = self.asked_at;
        }
    }

    /// Whether it has answered the last heartbeat, and the next answer is not overdue.
    pub(super) fn is_fresh(&self, pace: Timing) -> bool {
        self.beat.is_some() && self.trouble.is_none() && self.at.elapsed() < 2 * pace.beat
    }
}

impl<C: Channels> Member<C> {
    /// Keeps one heartbeat task for each other member.
    pub(super) async fn watch_others(self) {
        let mut tasks: BTreeMap<MemberId, (Address, Task)> = BTreeMap::new();
        loop {
            let others = self.addresses();
            tasks.retain(|member, (address, task)| others.get(member) == Some(address) && !task.0.is_finished());
            lock(&self.heard).retain(|member, _| others.contains_key(member));
            self.network.set_addresses(others.clone());
            self.network.set_relays(self.choose_relays());
            for (member, address) in others {
                lock(&self.heard).entry(member).or_default();
                tasks.entry(member).or_insert_with(|| {
                    let way = self.network.direct(member, &address);
                    (address, Task::spawn(self.clone().watch(way)))
                });
            }
            self.raft.runtime_config().elect(self.may_campaign());
            sleep(self.pace.look).await;
        }
    }

    /// Members of earlier releases have no pre-vote. A member that cannot reach a majority would raise its term forever, and depose every leader that reaches it.
    fn may_campaign(&self) -> bool {
        self.reaches_majority(3 * self.pace.beat) && !self.makes_way.load(Ordering::Relaxed) && !self.should_not_lead()
    }

    /// A relocation counts before Raft has agreed on it, because the quorum may depend on it.
    fn addresses(&self) -> BTreeMap<MemberId, Address> {
        let mut relocations = lock(&self.relocations);
        self.machine.read(|state| relocations.retain(|_, relocation| state.awaits(relocation)));
        let peers = self.machine.read(|state| state.peers(self.identity.member)).members;
        let mut agreed = Vec::from_iter(peers.iter().map(|peer| (peer.member, Address::from(peer))));
        if agreed.is_empty() {
            // A member that was removed before it had applied anything can only ask those that its log names.
            let membership = self.metrics().membership_config;
            agreed.extend(membership.nodes().map(|(member, address)| (*member, address.clone())));
        }
        let pending = relocations.iter().map(|(member, relocation)| (*member, relocation.address.clone()));
        agreed.into_iter().chain(pending).filter(|(member, _)| *member != self.identity.member).collect()
    }

    /// One from a session supersedes all that are known here, whatever the clocks say.
    pub(super) fn note_relocation(&self, mut relocation: Relocation, is_session: bool) {
        let mut pending = lock(&self.relocations);
        let applied = self.machine.read(|state| state.replicas.relocated_at.get(&relocation.member).copied());
        let latest = applied.max(pending.get(&relocation.member).map(|known| known.at)).unwrap_or(0);
        if is_session || relocation.at > latest {
            relocation.at = relocation.at.max(latest + 1);
            pending.insert(relocation.member, relocation);
        }
    }

    async fn watch(self, way: Route<C::Channel>) {
        loop {
            let relocations: Vec<_> = lock(&self.relocations).values().cloned().collect();
            if !relocations.is_empty() {
                let _ = timeout(self.pace.beat, way.ask(Request::Relocate(relocations))).await;
            }
            let lease = self.lease_request(way.target);
            let renewal = lock(&self.exchange).observation.settings.failover_timeout / 12;
            let interval = if lease.is_some() { renewal.min(self.pace.beat) } else { self.pace.beat };
            let asked = Instant::now();
            let answer = match timeout(3 * self.pace.beat, way.ask(lease.unwrap_or(Request::Beat))).await {
                Ok(Ok(Reply::Beat(beat))) => Ok(beat),
                Ok(Ok(Reply::Lease { duration, beat })) => {
                    lock(&self.failover).leases.insert(way.target, (asked + duration, asked));
                    Ok(beat)
                }
                Ok(Ok(Reply::Removed)) => return self.depart(Departure::Removed),
                Ok(Ok(Reply::Retired)) => return self.depart(Departure::Retired),
                Ok(Ok(_)) => Err("unexpected reply to a heartbeat".to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("heartbeat timed out".to_owned()),
            };
            let answer = answer.and_then(|beat| self.check_protocol(way.target, beat.protocol).map(|()| beat));
            let (has_answered, next) = (answer.is_ok(), Instant::now() + interval);
            self.note_answer(way.target, answer);
            // Only members of a replica set are ever in a hurry.
            let is_replicated = self.replica_set().is_some_and(|set| !set.standbys.is_empty());
            loop {
                sleep(if is_replicated && has_answered { URGENT_INTERVAL } else { interval }).await;
                if Instant::now() >= next || lock(&self.failover).is_urgent {
                    break;
                }
            }
        }
    }

    fn note_answer(&self, member: MemberId, answer: Result<Beat, String>) {
        let (applied, now) = (self.metrics().last_applied.map_or(0, |entry| entry.index), Instant::now());
        let mut all = lock(&self.heard);
        let heard = all.entry(member).or_default();
        match answer {
            Ok(beat) => {
                let is_same =
                    heard.trouble.is_none() && heard.beat.as_ref().is_some_and(|last| last.applied == beat.applied);
                let stuck = (beat.applied < applied).then(|| heard.stuck.filter(|_| is_same).unwrap_or(now));
                let asked_at = if heard.is_fresh(self.pace) { heard.asked_at } else { now };
                if heard.trouble.is_some() {
                    heard.interrupted_at = now;
                }
                *heard = PeerStatus { beat: Some(beat), at: now, asked_at, stuck, trouble: None, ..*heard };
            }
            Err(trouble) => heard.trouble = Some(trouble),
        }
    }

    pub(super) fn answers(&self, member: MemberId) -> bool {
        lock(&self.heard).get(&member).is_some_and(|heard| heard.is_fresh(self.pace))
    }

    /// The members that have not answered for this long.
    pub(super) fn silent_for(&self, time: Duration) -> Vec<MemberId> {
        lock(&self.heard).iter().filter(|(_, heard)| heard.at.elapsed() > time).map(|(member, _)| *member).collect()
    }

    /// Whether this member and those whose recent heartbeat passes a test are a majority of the voters.
    pub(super) fn has_majority(&self, max_age: Duration, test: impl Fn(&Beat) -> bool) -> bool {
        let (voters, heard) = (self.voters(), lock(&self.heard));
        let passes = |heard: &PeerStatus| heard.at.elapsed() < max_age && heard.beat.as_ref().is_some_and(&test);
        let counts = |voter: &&MemberId| **voter == self.identity.member || heard.get(voter).is_some_and(passes);
        2 * voters.iter().filter(counts).count() > voters.len()
    }
}
