//! Recognizes partial failures, in which a member still sends or answers heartbeats.

use super::{Member, lock};
use crate::failover::controller::{Access, Orders};
use crate::failover::vitals::Defect;
use crate::network::Channels;
use crate::runtime::Instant;
use crate::state::MemberId;
use std::time::Duration;

/// Since when a condition has held. After a pause of this process all members look silent for a moment.
#[derive(Default)]
pub struct Persistence(Option<Instant>);

impl Persistence {
    pub fn has_lasted(&mut self, condition: bool, time: Duration) -> bool {
        self.0 = condition.then(|| self.0.unwrap_or_else(Instant::now));
        self.0.is_some_and(|since| since.elapsed() >= time)
    }
}

impl<C: Channels> Member<C> {
    /// Whether this primary is fenced, and cannot expect a decision from Raft.
    pub(super) fn is_isolated(&self, cut_off: &mut Persistence, orders: &Orders, timeout: Duration) -> bool {
        let is_fenced = match *orders {
            Orders::Serve { access: Access::Until(end) | Access::Draining(end), .. } => end <= Instant::now(),
            Orders::Serve { access: Access::Closed, .. } | Orders::Resign { .. } => true,
            _ => false,
        };
        let is_cut_off =
            is_fenced && !self.reaches_majority(timeout.max(3 * self.pace.beat)) || self.is_unreachable_for(timeout);
        cut_off.has_lasted(is_cut_off, timeout / 2) && is_fenced
    }

    /// A member that has just started gives the others this time to answer.
    pub(super) fn reaches_majority(&self, time: Duration) -> bool {
        let (voters, silent) = (self.voters(), self.silent_for(time));
        2 * voters.iter().filter(|voter| !silent.contains(voter)).count() > voters.len()
    }

    /// Why this server should give up its roles.
    pub(super) fn persistent_defect(&self) -> Option<Defect> {
        let (defect, timeout) = {
            let seen = &lock(&self.exchange).observation;
            let stall = (seen.age > seen.settings.stall_timeout()).then_some(Defect::Stalled);
            (seen.vitals.defect.filter(|_| seen.is_defective).or(stall), seen.settings.failover_timeout)
        };
        defect.or_else(|| self.is_unreachable_for(timeout).then_some(Defect::Unreachable))
    }

    /// Whether most voters answer, but their own heartbeats are overdue by this much.
    pub(super) fn is_unreachable_for(&self, time: Duration) -> bool {
        self.most_other_voters(|heard| heard.asked_at.elapsed() > self.pace.beat + time)
    }

    /// Others could not send proposals to a defective leader. It stays if they cannot elect a better one.
    pub(super) fn should_not_lead(&self) -> bool {
        self.machine.read(|state| state.replicas.exist())
            && self.persistent_defect().is_some()
            && self.most_other_voters(|heard| {
                heard.beat.as_ref().is_some_and(|beat| beat.replication.vitals.defect.is_none())
            })
    }

    /// Whether the other voters that answer and pass a test are a majority.
    fn most_other_voters(&self, test: impl Fn(&super::PeerStatus) -> bool) -> bool {
        let (voters, heard) = (self.voters(), lock(&self.heard));
        let others = voters.iter().filter_map(|voter| heard.get(voter));
        2 * others.filter(|heard| heard.is_fresh(self.pace) && test(heard)).count() > voters.len()
    }

    /// Whether most voters cannot reach a member, or it cannot reach them.
    pub(super) fn is_cut_off(&self, member: MemberId) -> bool {
        let voters = self.voters();
        let missed = lock(&self.heard).get(&member).filter(|heard| heard.is_fresh(self.pace)).and_then(|heard| {
            Some(heard.beat.as_ref()?.replication.missing.iter().filter(|it| voters.contains(it)).count())
        });
        2 * missed.unwrap_or(0) > voters.len()
            || self.has_majority(self.pace.beat, |beat| beat.replication.missing.contains(&member))
    }

    /// A member that the leader cannot reach learns of it only from heartbeats.
    pub(super) fn latest_leader(&self) -> Option<MemberId> {
        let (own, heard) = (self.metrics(), lock(&self.heard));
        let beats = heard.values().filter(|heard| heard.is_fresh(self.pace)).filter_map(|heard| heard.beat.as_ref());
        let known = beats.map(|beat| (beat.term, beat.leader)).chain([(own.current_term, own.current_leader)]);
        known.filter(|(_, leader)| leader.is_some()).max_by_key(|(term, _)| *term)?.1
    }
}
