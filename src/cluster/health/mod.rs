//! Extends `orochi.health()` to the whole cluster (docs/reference/health-checks.md).
//!
//! The coordinator logs in to every other server ([`login`], [`probe`]), collects its findings ([`report`]) and compares the catalogs
//! ([`drift`]), the [`managed_settings`], the [`streams`] and the [`tablespaces`]. [`node`] has the local checks that only matter in a cluster.

mod drift;
mod duplicates;
mod index_builds;
mod login;
mod managed_settings;
mod node;
mod report;
mod streams;
mod tablespaces;

use super::failover::fence::peers::{Peer, Peers};
use super::membership::directory::{Directory, Identity};
use super::transport::probe::{self, label};
use crate::monitor::health::{self, HealthRow, settings};
use crate::pg::server::database;

/// Once, in `_PG_init`.
pub fn register() {
    report::define_setting();
    health::register(node::check);
    health::set_cluster_runner(run);
}

/// This server's place in its cluster.
struct Membership {
    identity: Identity,
    me: Peer,
    others: Vec<Peer>,
}

impl Membership {
    /// `None` outside the distributed database, on a copy of a member, and on a removed node, whose identity outlasts its map by a moment.
    fn current() -> Option<Self> {
        if super::metadata::removal::is_removed() {
            return None;
        }
        let identity = Directory::default().identity().ok().filter(|it| !database::is_other_than(&it.database))?;
        let mut others = Peers::read()?.members;
        let position = others.iter().position(|peer| peer.member == identity.member)?;
        others.rotate_left(position);
        Some(Self { identity, me: others.remove(0), others })
    }
}

/// A server that has accepted the cluster's superuser.
struct Session<'a> {
    peer: &'a Peer,
    probe: probe::Probe,
}

fn run() -> Vec<HealthRow> {
    if let Some(rows) = report::serve() {
        return rows;
    }
    let mut rows = health::run_local();
    if let Some(cluster) = Membership::current().filter(|_| settings::covers_cluster()) {
        let mut sessions = login::check(&cluster, &cluster.others, &mut rows);
        report::collect(&cluster, &mut sessions, &mut rows);
        index_builds::exclude(&mut sessions, &mut rows);
        streams::check(&mut sessions, &mut rows);
        drift::check(&cluster, sessions, &mut rows);
    }
    rows
}
