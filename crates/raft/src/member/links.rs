//! Works around a broken link between two members that others still reach. Since cluster version 3.
//!
//! Raft messages take a detour through a third member. Queries cannot, so a primary hands its node to a standby that reaches more primaries.
//! Heartbeats and leases are always direct, and the promotion is an ordinary one, so safety depends on none of this.

use super::heartbeat::PeerStatus;
use super::{Member, lock};
use crate::failover::vitals::Link;
use crate::network::Channels;
use crate::state::MemberId;
use crate::version::Version;
use std::collections::BTreeMap;
use std::time::Duration;

/// After an outage, links recover at different times: a connection attempt takes up to 5 seconds to fail.
const RECOVERY_TIME: Duration = Duration::from_secs(8);

impl PeerStatus {
    /// What this peer has last reported about its link to another member, as of now.
    fn link_to(&self, member: MemberId) -> Option<Link> {
        let (link, age) = (self.beat.as_ref()?.replication.vitals.links.get(&member)?, millis(self.at.elapsed()));
        Some(Link { outbound: link.outbound.saturating_add(age), inbound: link.inbound.saturating_add(age), ..*link })
    }

    fn own_link(&self) -> Link {
        Link {
            outbound: self.beat.as_ref().map_or(u64::MAX, |_| millis(self.at.elapsed())),
            inbound: self.contacted_at.map_or(u64::MAX, |at| millis(at.elapsed())),
            is_steady: self.interrupted_at.elapsed() > RECOVERY_TIME,
        }
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

impl<C: Channels> Member<C> {
    /// Empty before cluster version 3.
    pub(super) fn links(&self) -> BTreeMap<MemberId, Link> {
        if self.machine.read(|state| state.cluster_version) < Version::V3 {
            return BTreeMap::new();
        }
        lock(&self.heard).iter().map(|(member, heard)| (*member, heard.own_link())).collect()
    }

    /// For each member that does not answer, another one that has heard from it since.
    pub(super) fn choose_relays(&self) -> BTreeMap<MemberId, MemberId> {
        let (heard, beat) = (lock(&self.heard), millis(self.pace.beat));
        let choose = |target: MemberId, silence: u64| {
            let current = self.network.relay_of(target);
            let candidates = heard.iter().filter(|(_, peer)| peer.is_fresh(self.pace));
            let ages = candidates.filter_map(|(relay, peer)| Some((*relay, peer.link_to(target)?.outbound)));
            // A working relay's news is up to two intervals old. Changing it costs a connection.
            let best = ages
                .filter(|(_, age)| *age < silence.min(4 * beat))
                .min_by_key(|(relay, age)| (current != Some(*relay) || *age > 5 * beat / 2, *age));
            Some((target, best?.0))
        };
        let silent = heard.iter().filter(|(_, peer)| peer.at.elapsed() > 2 * self.pace.beat);
        silent.filter_map(|(target, peer)| choose(*target, peer.own_link().outbound)).collect()
    }

    fn works(&self, link: Link) -> bool {
        link.silence() < 3 * self.pace.beat
    }

    /// The links of this primary and of its standby to each other primary.
    fn links_to_primaries(&self, standby: MemberId) -> Vec<(MemberId, Link, Link)> {
        let primaries = self.machine.read(|state| Vec::from_iter(state.nodes.iter().map(|node| node.member)));
        let heard = lock(&self.heard);
        let both = |primary| Some((primary, heard.get(&primary)?.own_link(), heard.get(&standby)?.link_to(primary)?));
        primaries.into_iter().filter_map(both).collect()
    }

    /// Whether a standby is linked to every primary that this one is linked to.
    pub(super) fn is_as_connected(&self, standby: MemberId) -> bool {
        self.links_to_primaries(standby).into_iter().all(|(_, own, other)| self.works(other) || !self.works(own))
    }

    /// A primary to which this one has had no link for `timeout`, if promoting the standby would restore that and lose no other.
    pub(super) fn severed_primary(&self, standby: MemberId, timeout: Duration) -> Option<MemberId> {
        let is_reliable = |link: Link| link.is_steady && self.works(link);
        let to_standby = lock(&self.heard).get(&standby)?.own_link();
        // The margin rules out a primary that has stopped, whose last heartbeats are up to one interval apart.
        let (primary, ..) = self.links_to_primaries(standby).into_iter().find(|(_, own, other)| {
            is_reliable(*other) && own.silence() > timeout.max(other.silence() + 2 * self.pace.beat)
        })?;
        (is_reliable(to_standby) && self.is_as_connected(standby)).then_some(primary)
    }
}
