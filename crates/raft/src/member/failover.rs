//! Runs the failover controller: gathers its input, publishes its orders and sends its proposals.

use super::liveness::Persistence;
use super::{Member, lock};
use crate::failover::Instructions;
use crate::failover::controller::{Access, Controller, Orders, Reports};
use crate::failover::vitals::{Defect, Vitals};
use crate::log::Store;
use crate::message::{Replication, Reply, Request, Switchover};
use crate::network::Channels;
use crate::runtime::{Instant, sleep, spawn, timeout};
use crate::state::replicas::{Change, ReplicaSet};
use crate::state::{Command, MemberId};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval of decisions on a node with standbys.
pub const TICK: Duration = Duration::from_millis(25);
/// A proposal is repeated after this time, or at once for a new leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// A superseded primary shuts down after this time, even if the others may need it.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Lets the sessions of a superseded primary report their errors, and `switchover()` its success.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Keys in the store: [`Controller::served`], [`Controller::predecessor`], and the length of the leases that were granted last.
const SERVED: &str = "served";
const PREDECESSOR: &str = "predecessor";
const LEASE: &str = "lease";

pub struct Failover {
    pub controller: Controller,
    /// As [`Reports::leases`].
    pub leases: BTreeMap<MemberId, (Instant, Instant)>,
    /// Heartbeats are needed at once.
    pub is_urgent: bool,
    /// As a standby: when the primary last asked for a lease, and when all leases expire.
    asked_at: Instant,
    granted_until: Instant,
    lease: Duration,
    resigned_at: Option<Instant>,
    cut_off: Persistence,
    severed: Persistence,
    /// Of the last request for a switchover.
    target: Option<MemberId>,
    /// The last proposal, when it was sent, and to whom.
    sent: Option<(Change, Instant, MemberId)>,
}

impl Failover {
    /// The previous process may have granted a lease just before it ended.
    pub fn load(store: &Store, member: MemberId) -> io::Result<Self> {
        let (now, lease) = (Instant::now(), store.value(LEASE)?.unwrap_or_default());
        Ok(Self {
            controller: Controller::new(
                member,
                store.value::<Option<u64>>(SERVED)?.flatten(),
                store.value(PREDECESSOR)?.flatten(),
            ),
            leases: BTreeMap::new(),
            is_urgent: false,
            asked_at: now,
            granted_until: now + lease,
            lease,
            resigned_at: None,
            cut_off: Persistence::default(),
            severed: Persistence::default(),
            target: None,
            sent: None,
        })
    }
}

impl<C: Channels> Member<C> {
    pub(super) fn replica_set(&self) -> Option<ReplicaSet> {
        self.machine.read(|state| state.replica_set(state.node_served_by(self.identity.member)?))
    }

    pub(super) fn lease_request(&self, target: MemberId) -> Option<Request> {
        let set =
            self.replica_set().filter(|set| set.primary == self.identity.member && set.standbys.contains(&target))?;
        let seen = &lock(&self.exchange).observation;
        (!seen.in_recovery).then(|| Request::Lease { epoch: set.stamp.epoch, duration: seen.settings.lease() })
    }

    /// Promises not to be promoted for a time. A plain heartbeat is a refusal.
    pub(super) fn grant_lease(&self, primary: MemberId, epoch: u64, duration: Duration) -> Reply {
        let beat = self.beat();
        let is_current = self.replica_set().is_some_and(|set| set.primary == primary && set.stamp.epoch == epoch);
        let (mut failover, now) = (lock(&self.failover), Instant::now());
        let remaining = duration.max(failover.granted_until.saturating_duration_since(now));
        if !is_current
            || !beat.replication.in_recovery
            || remaining != failover.lease && self.machine.store().set_value(LEASE, &remaining).is_err()
        {
            return Reply::Beat(beat);
        }
        (failover.asked_at, failover.granted_until, failover.lease) = (now, now + remaining, remaining);
        // The margin covers clocks that run at different rates.
        Reply::Lease { duration: duration * 49 / 50, beat }
    }

    pub(super) async fn request_switchover(&self, request: Switchover) -> Reply {
        let Switchover { primary, epoch, within, target } = request;
        if let Some(address) = self.network.address_of(primary) {
            let reply = self.network.to(primary, &address).ask(Request::Switchover(request)).await;
            return reply.unwrap_or_else(|error| Reply::Unknown(error.to_string()));
        }
        if primary != self.identity.member || self.replica_set().is_none_or(|set| set.stamp.epoch != epoch) {
            return Reply::Unknown("the node has another primary".into());
        }
        let mut failover = lock(&self.failover);
        (failover.controller.switch_until, failover.target) = (Some(Instant::now() + within), target);
        Reply::Done
    }

    pub(super) fn replication(&self) -> Replication {
        let configuration = lock(&self.exchange).configuration.clone();
        let (seen, set) = (lock(&self.exchange).observation.clone(), self.replica_set());
        let epoch = set.map(|set| set.stamp.epoch);
        let missing = self.silent_for(seen.settings.failover_timeout);
        let defect = self.persistent_defect().or(seen.vitals.defect);
        let failover = lock(&self.failover);
        let has_resigned = failover.resigned_at.is_some() && seen.has_resigned;
        Replication {
            machine: seen.settings.machine,
            in_recovery: seen.in_recovery,
            position: seen.position,
            missing,
            configuration,
            obstacle: seen.obstacle,
            vitals: Box::new(Vitals { defect, links: self.links(), ..seen.vitals }),
            serves: epoch.filter(|_| failover.controller.served == epoch && !seen.in_recovery),
            resigned_from: failover.controller.served.filter(|_| has_resigned),
            lags: seen
                .standbys
                .iter()
                .map(|(standby, at)| (*standby, seen.position.saturating_sub(at.replayed)))
                .collect(),
        }
    }

    /// Returns only if the store fails.
    pub(super) async fn supervise(self) {
        let started = Instant::now();
        loop {
            let set = self.replica_set();
            let is_replicated = set.as_ref().is_some_and(|set| !set.standbys.is_empty());
            // A node without standbys needs no confirmation, but first gives the others the chance to say that it was replaced.
            let has_asked_all =
                || lock(&self.heard).values().all(|heard| heard.beat.is_some() || heard.trouble.is_some());
            let is_on_probation = !is_replicated && started.elapsed() < self.pace.beat && !has_asked_all();
            let mut change = None;
            if let Some(set) = set.filter(|_| !is_on_probation) {
                let Ok(decided) = self.decide(&set) else { return };
                change = decided;
            } else if self.machine.read(|state| state.replicas.retired.contains(&self.identity.member)) {
                lock(&self.exchange).instructions =
                    Some(Instructions { orders: Orders::Detach, ..Instructions::default() });
            }
            let relocation = lock(&self.relocations).values().next().cloned();
            if let Some(change) = change.or(relocation.map(Change::Relocate)) {
                self.send(change);
            }
            let interval = if is_replicated || is_on_probation { TICK } else { self.pace.look };
            lock(&self.exchange).observation.age += interval;
            sleep(interval).await;
        }
    }

    fn decide(&self, set: &ReplicaSet) -> io::Result<Option<Change>> {
        let (seen, now, me) = (lock(&self.exchange).observation.clone(), Instant::now(), self.identity.member);
        let mut guard = lock(&self.failover);
        let failover = &mut *guard;
        let says = |member, test: &dyn Fn(&Replication) -> bool| {
            lock(&self.heard)
                .get(&member)
                .and_then(|heard| heard.beat.as_ref())
                .is_some_and(|beat| test(&beat.replication))
        };
        let has_resigned =
            |member: &MemberId| says(*member, &|it| it.resigned_from.is_some_and(|epoch| epoch + 1 == set.stamp.epoch));
        let is_dispensable = || {
            let voters = self.voters();
            (voters.len() >= 3 || !voters.contains(&me)) && says(set.primary, &|it| it.serves == Some(set.stamp.epoch))
        };
        let silence = now.saturating_duration_since(failover.asked_at);
        let (standbys, silent) = (set.standbys.iter().copied(), self.silent_for(2 * self.pace.beat));
        let keeps_slots = |standby| says(standby, &|it| seen.vitals.slots_missing_on(&it.vitals).next().is_none());
        let has_no_drift = |standby| {
            let own = lock(&self.exchange).configuration.clone();
            says(standby, &|it| it.configuration.drift_from(&own).is_empty())
        };
        let successor = set.in_sync.filter(|_| set.primary == me);
        let severed = successor.and_then(|standby| self.severed_primary(standby, seen.settings.failover_timeout));
        let is_severed = failover.severed.has_lasted(severed.is_some(), self.pace.beat);
        let reports = Reports {
            leases: &failover.leases,
            is_lease_over: now > failover.granted_until || set.standbys.iter().any(has_resigned),
            is_primary_lost: set.in_sync == Some(me)
                && silence > seen.settings.failover_timeout
                && self.is_cut_off(set.primary),
            may_shut_down: failover
                .resigned_at
                .is_some_and(|since| now > since + if is_dispensable() { SHUTDOWN_GRACE } else { HANDOVER_TIMEOUT }),
            should_fail_back: self.machine.read(|state| state.should_fail_back(set))
                && set.in_sync.is_some_and(keeps_slots)
                && set.in_sync.is_some_and(|standby| self.is_as_connected(standby))
                && set.in_sync.is_some_and(has_no_drift),
            is_defective: self.persistent_defect().is_some() || is_severed,
            may_be_unreachable: self.is_unreachable_for(self.pace.beat / 2),
            target: failover.target.filter(|_| failover.controller.switch_until.is_some_and(|until| now < until)),
            disconnected: standbys.clone().filter(|standby| !self.answers(*standby)).collect(),
            unfit: standbys.clone().filter(|standby| says(*standby, &|it| !it.is_promotable())).collect(),
            out_of_recovery: standbys
                .filter(|standby| !silent.contains(standby) && says(*standby, &|it| !it.in_recovery))
                .collect(),
        };
        let (served, predecessor) = (failover.controller.served, failover.controller.predecessor);
        let (mut orders, change) = failover.controller.step(set, &seen, &reports, now);
        // A new leader cannot log in to send the promotion, so only this server's own heartbeats reveal it.
        let may_miss_promotion =
            seen.vitals.defect == Some(Defect::RefusesLogins) && matches!(orders, Orders::Serve { .. });
        let serves_later = |standby: &MemberId| says(*standby, &|it| it.serves > Some(set.stamp.epoch));
        let promoted = set.standbys.iter().copied().filter(|_| may_miss_promotion).find(serves_later);
        if promoted.is_some() {
            orders = Orders::Resign { shut_down: reports.may_shut_down };
        }
        if failover.controller.served != served {
            self.machine.store().set_value(SERVED, &failover.controller.served)?;
        }
        if failover.controller.predecessor != predecessor {
            self.machine.store().set_value(PREDECESSOR, &failover.controller.predecessor)?;
        }
        failover.resigned_at = matches!(orders, Orders::Resign { .. }).then(|| failover.resigned_at.unwrap_or(now));
        failover.is_urgent = match orders {
            Orders::Follow | Orders::FinishReplay => {
                set.in_sync == Some(me) && (seen.settings.lease()..3 * seen.settings.lease()).contains(&silence)
            }
            Orders::Wait => now <= failover.granted_until,
            Orders::Resign { shut_down } => !shut_down,
            Orders::Serve { access: Access::Closed, .. } => failover.leases.is_empty(),
            _ => false,
        };
        let is_isolated = self.is_isolated(&mut failover.cut_off, &orders, seen.settings.failover_timeout);
        let lacks_majority = !self.reaches_majority(crate::failover::SILENCE_LIMIT.max(3 * self.pace.beat));
        if is_isolated && let Orders::Serve { access, .. } = &mut orders {
            *access = Access::Closed;
        }
        let upstream = if set.primary == me {
            set.standbys.iter().copied().find(has_resigned)
        } else {
            says(set.primary, &|it| it.serves == Some(set.stamp.epoch)).then_some(set.primary)
        };
        let upstream = upstream
            .and_then(|member| Some(Vitals::clone(&lock(&self.heard).get(&member)?.beat.as_ref()?.replication.vitals)));
        let reachable = set.standbys.iter().copied().filter(|standby| self.answers(*standby)).collect();
        let instructions = self.machine.read(|state| {
            let own_set = set.standbys.iter().chain([&set.primary]).filter(|_| orders == Orders::Follow);
            Instructions {
                primary: state.address_of(promoted.unwrap_or(set.primary)).unwrap_or_default(),
                standbys: set.standbys.clone(),
                reachable,
                upstream,
                is_paused: set.is_paused,
                is_isolated,
                lacks_majority,
                severed_from: severed.filter(|_| is_severed).and_then(|primary| state.address_of(primary)),
                obsolete_slots: own_set.chain(&state.replicas.retired).copied().collect(),
                replay_epoch: failover.controller.replay_epoch(set),
                node: set.stamp.node,
                epoch: set.stamp.epoch,
                has_failed_over: state.has_failed_over(set.stamp.node),
                orders,
            }
        });
        lock(&self.exchange).instructions = Some(instructions);
        Ok(change)
    }

    /// Nobody waits for the outcome: each change is conditional, and shows in the state. A proposal to a frozen leader thus delays nothing.
    fn send(&self, change: Change) {
        let leader = self.latest_leader().filter(|_| self.has_majority(3 * self.pace.beat, |_| true));
        let Some(leader) =
            leader.filter(|leader| *leader != self.identity.member || !self.makes_way.load(Ordering::Relaxed))
        else {
            return;
        };
        let sent = &mut lock(&self.failover).sent;
        if sent.as_ref().is_some_and(|(last, at, to)| *last == change && *to == leader && at.elapsed() < RETRY_INTERVAL)
        {
            return;
        }
        *sent = Some((change.clone(), Instant::now(), leader));
        let (me, command) = (self.clone(), Command::Replicas(change));
        drop(spawn(async move {
            if leader == me.identity.member {
                me.write(command).await;
            } else if let Some(address) = me.network.address_of(leader)
                && me.admit(&command).is_ok()
            {
                let request = Request::Propose { command, within: PROPOSAL_TIMEOUT.as_millis() as u64 };
                let _ = timeout(PROPOSAL_TIMEOUT, me.network.to(leader, &address).ask(request)).await;
            }
        }));
    }
}
