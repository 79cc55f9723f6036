//! The default of `orochi.max_node_connections`, which leaves room for the clients of the other nodes.
//!
//! A node reports its spare slots with every login and handover, so the reports are recent when they matter.

use super::credentials;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::backend::registry;
use crate::pg::catalog::lookup;
use crate::pg::server;
use crate::workers;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering::Acquire, Ordering::Relaxed, Ordering::Release};
use std::time::Duration;

/// Slots of a node for workers, administrators and clients that are about to connect.
const RESERVED: i32 = 10;
/// Further nodes share entries.
const NODES: usize = 32;
const REPORT_LIFETIME: Duration = Duration::from_secs(60);
/// When load begins, clients are still connecting. For this long, other nodes are assumed to have as many as this one.
const RAMP_UP: Duration = Duration::from_secs(1);

/// Times are in microseconds of the workers' clock.
#[derive(Default)]
pub struct Capacity {
    /// Spare slots, and until when that is valid.
    reports: [(AtomicU32, AtomicI64); NODES],
    ramp_up_end: AtomicI64,
}

/// How many connections from other nodes fit beside this server's clients.
///
/// Participants that are starting or exiting must not count as clients, or each new connection would close another. Only in a transaction.
pub fn spare_slots() -> u32 {
    let cluster_role = lookup::role(credentials::ROLE);
    let roles = server::clients::login_roles();
    let participants = roles.iter().filter(|role| Some(**role) == cluster_role).count().max(registry::count());
    slots_beside(roles.len().saturating_sub(participants) as i32)
}

/// The same if every backend that is logging in turns out to be a client.
fn assumed_spare_slots() -> u32 {
    slots_beside(server::instance::connection_count() - registry::count() as i32)
}

fn slots_beside(clients: i32) -> u32 {
    (server::max_connections() - RESERVED - clients).max(0) as u32
}

impl Capacity {
    pub fn record(&self, node: NodeId, spare_slots: u32) {
        let (slots, expiry) = &self.reports[node as usize % NODES];
        slots.store(spare_slots, Relaxed);
        expiry.store(workers::now() + REPORT_LIFETIME.as_micros() as i64, Release);
    }

    pub fn begin_ramp_up(&self) {
        self.ramp_up_end.store(workers::now() + RAMP_UP.as_micros() as i64, Relaxed);
    }

    /// The other nodes share a node's spare slots, up to half of all.
    pub fn per_node(&self) -> u32 {
        let now = workers::now();
        let recent = self.reports.iter().filter(|(_, expiry)| expiry.load(Acquire) > now);
        let assumed = (now < self.ramp_up_end.load(Relaxed)).then(assumed_spare_slots);
        let half = (server::max_connections() - RESERVED).max(0) as u32 / 2;
        let slots = recent.map(|(slots, _)| slots.load(Relaxed)).chain(assumed).fold(half, u32::min);
        let others = map::current().ok().flatten().map_or(1, |map| map.others().count().max(1));
        (slots / others as u32).max(1)
    }
}
