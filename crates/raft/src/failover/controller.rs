//! Decides what one server does about replication. Free of PostgreSQL and of I/O, so the Raft simulation runs it too.
//!
//! Two invariants make failover safe. While Raft may promote a standby,
//!
//! 1. every commit on the primary waits for that standby, and
//! 2. the primary answers only under a lease from that standby, which is not promoted before the lease has expired or been given up.
//!
//! "May promote" includes proposals whose fate is unknown. So the primary begins to wait before it proposes a standby, and stops only when it sees a later
//! [`Stamp`] without one. `synchronous_standby_names` remembers this across restarts.
//!
//! A third covers replay: a server serves only if it has replayed all WAL that it acknowledged. This is checked before
//! Raft promotes it, before recovery ends, and afterwards. A promoted standby that fails the check hands the node back.

use super::replay::Obstacle;
use super::vitals::Vitals;
use crate::runtime::Instant;
use crate::state::MemberId;
use crate::state::replicas::{Change, ReplicaSet, Stamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long running transactions get to finish before a switchover.
const DRAIN_TIME: Duration = Duration::from_millis(400);
/// A switchover that Raft has not decided by then is called off.
pub const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A switchover begins only when the standby has less WAL than this to replay.
const MAX_REPLAY_LAG: u64 = 16 << 20;

#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub machine: String,
    pub failover_timeout: Duration,
    pub failback_delay: Option<Duration>,
    pub require_standby: bool,
}

impl Settings {
    /// Expires before a failover is proposed, but outlasts the removal of a lost standby.
    pub fn lease(&self) -> Duration {
        self.failover_timeout * 9 / 10
    }

    /// A server that does not finish a step of its own for this long is hung, not just slow.
    pub fn stall_timeout(&self) -> Duration {
        self.failover_timeout * 3
    }

    fn standby_timeout(&self) -> Duration {
        self.failover_timeout * 2 / 3
    }
}

/// The state of PostgreSQL, observed after orders were carried out.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub settings: Settings,
    pub in_recovery: bool,
    /// The fence admits nothing, and `position` includes asynchronous commits.
    pub is_closed: bool,
    /// The fence is closed for good.
    pub has_resigned: bool,
    /// The standby in `synchronous_standby_names`.
    pub named: Option<MemberId>,
    /// All processes act on the current value of that setting.
    pub is_settled: bool,
    /// WAL flushed by a primary or replayed by a standby; read after the fields above.
    pub position: u64,
    /// The standbys that are streaming.
    pub standbys: BTreeMap<MemberId, Progress>,
    pub obstacle: Option<Obstacle>,
    /// The answer to [`Controller::replay_epoch`]; `None` while it is unknown.
    pub replay: Option<Replay>,
    pub vitals: Vitals,
    /// Probes have found a defect for the failover timeout.
    pub is_defective: bool,
    /// For how long the Raft thread has run without a newer observation.
    pub age: Duration,
}

/// Whether a server has replayed all WAL that it acknowledged in an epoch, and can leave or has left recovery.
#[derive(Clone, Copy, Debug)]
pub struct Replay {
    pub epoch: u64,
    pub is_complete: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    pub flushed: u64,
    pub replayed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Open,
    Until(Instant),
    Draining(Instant),
    Closed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Orders {
    /// Stay closed and change nothing.
    #[default]
    Wait,
    Serve {
        access: Access,
        wait_for: Option<MemberId>,
    },
    Follow,
    /// Follow, and remove what holds replay back: the primary is lost.
    FinishReplay,
    /// Finish replay, and only then end recovery.
    Promote,
    /// A former primary stays closed, and shuts down to be rewound.
    Resign {
        shut_down: bool,
    },
    /// A standby that was promoted by hand stays closed until `resume_node()`.
    Detach,
}

/// What the other members have said.
pub struct Reports<'a> {
    /// When the lease from each standby expires, and when it was requested.
    pub leases: &'a BTreeMap<MemberId, (Instant, Instant)>,
    /// No earlier primary can use a lease that this server has granted.
    pub is_lease_over: bool,
    /// This server and most voters have not heard from the primary for the failover timeout.
    pub is_primary_lost: bool,
    /// The new primary no longer needs this server's vote or resignation.
    pub may_shut_down: bool,
    pub should_fail_back: bool,
    /// This server has a lasting defect, or a broken link that its standby does not have.
    pub is_defective: bool,
    /// Most voters have just stopped reaching this server, which may explain why its standby has.
    pub may_be_unreachable: bool,
    /// The standby that a pending switchover names.
    pub target: Option<MemberId>,
    /// The standbys that report something against their promotion.
    pub unfit: Vec<MemberId>,
    /// The standbys whose last heartbeat has failed.
    pub disconnected: Vec<MemberId>,
    /// The standbys that are reachable and not in recovery, such as a former primary.
    pub out_of_recovery: Vec<MemberId>,
}

impl Reports<'_> {
    /// Lower for a better in-sync standby.
    fn rank(&self, standby: MemberId) -> (bool, bool) {
        (self.unfit.contains(&standby), self.target != Some(standby))
    }
}

fn is_recent(time: Instant, seen: &Observation, now: Instant) -> bool {
    now < time + seen.settings.standby_timeout() / 2
}

/// The primary that a standby last followed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    member: MemberId,
    epoch: u64,
    /// This server has proposed to hand the node back. That can commit at any time, so it must not serve.
    is_recalled: bool,
}

/// How a standby keeps up.
#[derive(Clone, Copy)]
struct Tracker {
    flushed: u64,
    advanced_at: Instant,
    /// A position of the primary, and when it was there.
    target: (u64, Instant),
    /// The standby has all WAL that was flushed at this time.
    complete_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Switchover {
    stamp: Stamp,
    began: Instant,
    /// The end of WAL when the fence had closed.
    final_position: Option<u64>,
}

/// This process's time as the primary of one epoch.
struct Term {
    epoch: u64,
    began: Instant,
    /// The highest sequence number at which a standby may have been proposed or been in sync.
    proposed_at: Option<u64>,
    wait_for: Option<MemberId>,
    /// The end of WAL when commits were seen to wait. Those before it may not have waited.
    barrier: Option<u64>,
    is_barrier_passed: bool,
    in_sync_since: Option<Instant>,
    trackers: BTreeMap<MemberId, Tracker>,
    switchover: Option<Switchover>,
}

pub struct Controller {
    me: MemberId,
    /// The epoch in which this data directory was last a primary's. Must be stored before the decision is acted on.
    pub served: Option<u64>,
    /// Stored like `served`.
    pub predecessor: Option<Predecessor>,
    /// A user has asked for a switchover, which may begin until this time.
    pub switch_until: Option<Instant>,
    term: Option<Term>,
}

type Decision = (Orders, Option<Change>);

impl Controller {
    pub fn new(me: MemberId, served: Option<u64>, predecessor: Option<Predecessor>) -> Self {
        Self { me, served, predecessor, switch_until: None, term: None }
    }

    /// The epoch whose commits this server must replay before it can serve.
    pub fn replay_epoch(&self, set: &ReplicaSet) -> Option<u64> {
        let epoch = set.stamp.epoch;
        if set.primary == self.me && self.served != Some(epoch) {
            epoch.checked_sub(1)
        } else {
            (set.in_sync == Some(self.me)).then_some(epoch)
        }
    }

    fn has_replayed(&self, set: &ReplicaSet, seen: &Observation) -> Option<bool> {
        seen.replay.filter(|replay| Some(replay.epoch) == self.replay_epoch(set)).map(|replay| replay.is_complete)
    }

    /// The next step in undoing a promotion. This server has never served, so its predecessor has every commit and has
    /// not been rewound.
    fn hand_back(&mut self, set: &ReplicaSet, seen: &Observation, reports: &Reports) -> Option<Change> {
        let (stamp, is_short) = (set.stamp, self.has_replayed(set, seen) == Some(false));
        let predecessor =
            self.predecessor.as_mut().filter(|it| it.epoch + 1 == stamp.epoch && set.standbys.contains(&it.member))?;
        // During recovery an operator can still repair this server, which may be the only one left.
        let is_stuck = seen.obstacle.is_some_and(|obstacle| !obstacle.is_removable());
        let should_yield = !seen.in_recovery || is_stuck && reports.out_of_recovery.contains(&predecessor.member);
        predecessor.is_recalled |= is_short && should_yield;
        predecessor.is_recalled.then_some(match set.in_sync {
            Some(_) => Change::Promote { stamp, is_planned: true },
            None => Change::SetInSync { stamp, standby: Some(predecessor.member) },
        })
    }

    pub fn step(&mut self, set: &ReplicaSet, seen: &Observation, reports: &Reports, now: Instant) -> Decision {
        let epoch = set.stamp.epoch;
        let is_new = self.served != Some(epoch);
        let has_replayed = self.has_replayed(set, seen) == Some(true);
        // resume_node() retires all other copies, and accepts the loss of commits.
        if set.primary == self.me && is_new && epoch > 0 && !set.standbys.is_empty() {
            let change = self.hand_back(set, seen, reports);
            if change.is_some() || !reports.is_lease_over || !(seen.in_recovery || has_replayed) {
                return (Orders::Wait, change);
            }
        }
        let orders = match (set.primary == self.me, seen.in_recovery) {
            (true, false) => {
                self.served = Some(epoch);
                self.term.take_if(|term| term.epoch != epoch);
                let term = self.term.get_or_insert_with(|| Term::new(set, seen, now));
                return term.step(set, seen, reports, &mut self.switch_until, now);
            }
            (true, true) if is_new && epoch > 0 => Orders::Promote,
            // It has been rewound, and has yet to learn why.
            (true, true) => Orders::Wait,
            (false, true) => {
                self.served = None;
                self.predecessor = Some(Predecessor { member: set.primary, epoch, is_recalled: false });
                if set.in_sync == Some(self.me) && reports.is_primary_lost && !set.is_paused && !seen.vitals.nofailover
                {
                    let promote = Change::Promote { stamp: set.stamp, is_planned: false };
                    return (Orders::FinishReplay, has_replayed.then_some(promote));
                }
                Orders::Follow
            }
            (false, false) if self.served.is_some() => Orders::Resign { shut_down: reports.may_shut_down },
            (false, false) => Orders::Detach,
        };
        (orders, None)
    }
}

impl Term {
    fn new(set: &ReplicaSet, seen: &Observation, now: Instant) -> Self {
        let wait_for = set.in_sync.or(seen.named);
        Self {
            epoch: set.stamp.epoch,
            began: now,
            proposed_at: wait_for.filter(|standby| set.standbys.contains(standby)).map(|_| set.stamp.sequence),
            wait_for,
            barrier: None,
            is_barrier_passed: false,
            in_sync_since: None,
            trackers: BTreeMap::new(),
            switchover: None,
        }
    }

    fn step(
        &mut self,
        set: &ReplicaSet,
        seen: &Observation,
        reports: &Reports,
        switch_until: &mut Option<Instant>,
        now: Instant,
    ) -> Decision {
        let stamp = set.stamp;
        self.track(seen, now);
        self.proposed_at = match set.in_sync {
            Some(_) => Some(stamp.sequence),
            None => self.proposed_at.filter(|sequence| *sequence == stamp.sequence),
        };
        self.in_sync_since = set.in_sync.map(|_| self.in_sync_since.unwrap_or(now));
        self.switchover.take_if(|switchover| switchover.stamp != stamp);
        if self.proposed_at.is_none() {
            self.choose_standby(set, seen, reports, now);
        }
        let Some(standby) = self.wait_for else {
            return (Orders::Serve { access: Access::Open, wait_for: None }, None);
        };

        let progress = seen.standbys.get(&standby);
        let is_waiting = seen.named == Some(standby) && seen.is_settled;
        self.barrier = is_waiting.then(|| self.barrier.unwrap_or(seen.position));
        let has_flushed = |position| progress.is_some_and(|progress| progress.flushed >= position);
        self.is_barrier_passed = self.barrier.is_some_and(|barrier| self.is_barrier_passed || has_flushed(barrier));
        let lease = reports.leases.get(&standby).map(|(until, _)| *until).filter(|_| self.is_barrier_passed);
        let is_ready = lease.is_some() && self.is_caught_up(standby, seen, reports, now);

        let is_fit = !reports.unfit.contains(&standby);
        let is_granting = reports.leases.get(&standby).is_some_and(|(_, requested)| is_recent(*requested, seen, now));
        let can_take_over = set.in_sync == Some(standby) && is_fit && is_granting && !set.is_paused;
        let has_replayed = |position| progress.is_some_and(|progress| progress.replayed >= position);

        let mut change = None;
        if can_take_over && (reports.is_defective || reports.may_be_unreachable) {
            // As safe as the standby's own proposal: it still waits for the lease, and checks its replay.
            change = reports.is_defective.then_some(Change::Promote { stamp, is_planned: false });
        } else if self.proposed_at.is_some()
            && (self.should_replace(standby, set, seen, reports, now) || set.in_sync.is_some_and(|it| it != standby))
        {
            change = Some(Change::SetInSync { stamp, standby: None });
        } else if set.in_sync.is_none() && is_ready {
            self.proposed_at = Some(stamp.sequence);
            change = Some(Change::SetInSync { stamp, standby: Some(standby) });
        } else if is_ready
            && is_fit
            && reports.target.is_none_or(|target| target == standby)
            && progress.is_some_and(|progress| progress.replayed + MAX_REPLAY_LAG > seen.position)
        {
            let is_stable =
                self.in_sync_since.zip(seen.settings.failback_delay).is_some_and(|(since, delay)| now >= since + delay);
            if switch_until.take().is_some_and(|until| now < until) || is_stable && reports.should_fail_back {
                self.switchover.get_or_insert(Switchover { stamp, began: now, final_position: None });
                self.in_sync_since = None;
            }
        }

        let access = match (&mut self.switchover, lease) {
            _ if self.proposed_at.is_none() => Access::Open,
            (None, Some(until)) => Access::Until(until),
            (None, None) => Access::Closed,
            (Some(switchover), Some(until)) if now < switchover.began + DRAIN_TIME => Access::Draining(until),
            (Some(switchover), _) => {
                if now > switchover.began + SWITCHOVER_TIMEOUT || !is_fit {
                    // A new stamp invalidates the proposal below.
                    change = change.or(Some(Change::SetInSync { stamp, standby: set.in_sync }));
                } else if seen.is_closed && has_replayed(*switchover.final_position.get_or_insert(seen.position)) {
                    change = change.or(Some(Change::Promote { stamp, is_planned: true }));
                }
                Access::Closed
            }
        };
        (Orders::Serve { access, wait_for: self.wait_for }, change)
    }

    /// Only while no standby can be promoted.
    fn choose_standby(&mut self, set: &ReplicaSet, seen: &Observation, reports: &Reports, now: Instant) {
        let current = self.wait_for.filter(|standby| set.standbys.contains(standby));
        // Otherwise the effect of the previous change could be mistaken for that of this one.
        let can_change = seen.named == self.wait_for && seen.is_settled;
        let required = current.or(set.standbys.first().copied()).filter(|_| seen.settings.require_standby);
        let chosen = current.filter(|standby| !self.should_replace(*standby, set, seen, reports, now));
        let chosen = chosen.or_else(|| self.best_standby(set, seen, reports, now).filter(|_| can_change)).or(required);
        if chosen != self.wait_for {
            (self.wait_for, self.barrier, self.is_barrier_passed) = (chosen, None, false);
        }
    }

    /// One that cannot be promoted is better than none: it still stores the commits.
    fn best_standby(&self, set: &ReplicaSet, seen: &Observation, reports: &Reports, now: Instant) -> Option<MemberId> {
        let caught_up = set.standbys.iter().copied().filter(|standby| self.is_caught_up(*standby, seen, reports, now));
        caught_up.min_by_key(|standby| reports.rank(*standby))
    }

    fn should_replace(
        &self,
        standby: MemberId,
        set: &ReplicaSet,
        seen: &Observation,
        reports: &Reports,
        now: Instant,
    ) -> bool {
        self.is_lost(standby, seen, reports, now)
            || self.best_standby(set, seen, reports, now).is_some_and(|best| reports.rank(best) < reports.rank(standby))
    }

    fn track(&mut self, seen: &Observation, now: Instant) {
        for (standby, progress) in &seen.standbys {
            let new = Tracker { flushed: 0, advanced_at: now, target: (seen.position, now), complete_at: None };
            let tracker = self.trackers.entry(*standby).or_insert(new);
            if progress.flushed > tracker.flushed || progress.flushed >= seen.position {
                (tracker.flushed, tracker.advanced_at) = (progress.flushed, now);
            }
            if progress.flushed >= tracker.target.0 {
                (tracker.complete_at, tracker.target) = (Some(tracker.target.1), (seen.position, now));
            }
        }
    }

    fn is_caught_up(&self, standby: MemberId, seen: &Observation, reports: &Reports, now: Instant) -> bool {
        let is_recent = |time: Option<Instant>| time.is_some_and(|time| is_recent(time, seen, now));
        seen.standbys.contains_key(&standby)
            && is_recent(self.trackers.get(&standby).and_then(|tracker| tracker.complete_at))
            && is_recent(reports.leases.get(&standby).map(|(_, requested)| *requested))
    }

    /// It has stopped flushing WAL or granting leases.
    fn is_lost(&self, standby: MemberId, seen: &Observation, reports: &Reports, now: Instant) -> bool {
        let advanced = self.trackers.get(&standby).map(|tracker| tracker.advanced_at + seen.age);
        let granted = reports.leases.get(&standby).map(|(_, requested)| *requested);
        // A server that has closed both connections is stopped, not slow.
        let is_stopped =
            granted.is_some() && reports.disconnected.contains(&standby) && !seen.standbys.contains_key(&standby);
        now > advanced.min(granted).unwrap_or(self.began)
            + seen.settings.standby_timeout() / if is_stopped { 4 } else { 1 }
    }
}
