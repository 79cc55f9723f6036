//! Collects audit events from all members. It uses Raft's login, which also reaches standbys, witnesses and fenced servers.

use super::directory::Directory;
use super::link;
use super::types::Address;
use crate::audit::{self, Event, Events};
use crate::cluster::failover::fence::peers::{Peer, Peers};
use crate::cluster::sys::client::remote::Remote;
use crate::pg::check_for_interrupts;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server::{self, database};
use pgrx::prelude::*;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The events that the current user may see, as JSON.
#[pg_extern(sql = false)]
fn audit_events(all_servers: bool) -> SetOfIterator<'static, String> {
    let node = Peers::read().map_or(Some(1), |peers| peers.node);
    let mut events = Events::default();
    for event in audit::read(Event::is_visible).into_values() {
        events.merge(Event { node: event.node.or(node), ..event });
    }
    if all_servers {
        collect(&mut events, |_| true).into_iter().for_each(|(peer, error)| warn(&peer, error));
    }
    SetOfIterator::new(events.into_values().map(|event| event.to_sql()))
}

/// Runs the removal of a node, and keeps the events of those of its servers that are reachable.
pub fn keeping_events_of(node: i32, remove: impl FnOnce()) {
    let mut events = Events::default();
    if server::is_superuser() {
        collect(&mut events, |peer| peer.node == Some(node.cast_unsigned()));
    }
    remove();
    audit::adopt(events);
}

/// Adds the events of other members. Returns those that have not answered, with the reason.
fn collect(events: &mut Events, is_wanted: impl Fn(&Peer) -> bool) -> Vec<(Peer, String)> {
    let identity = Directory::default().identity().ok().filter(|identity| !database::is_other_than(&identity.database));
    let Some((identity, peers)) = identity.zip(Peers::read()) else { return Vec::new() };
    let mut failures = Vec::new();
    for peer in peers.members.into_iter().filter(|peer| peer.member != identity.member && is_wanted(peer)) {
        let (address, port) = (Address::from(&peer), peer.port.to_string());
        let parameters = link::parameters(&address, &port, &identity.database, &identity.user);
        let connection = Remote::connect(&parameters, Instant::now() + CONNECT_TIMEOUT, || {
            check_for_interrupts();
        });
        let rows = connection.and_then(|remote| {
            remote.query(c"SELECT orochi_internal.audit_events(false)", &[], Instant::now() + QUERY_TIMEOUT)
        });
        match rows {
            Ok(rows) => {
                let found = rows.into_iter().flatten().filter_map(|json| serde_json::from_str(&json?).ok());
                found.filter(Event::is_visible).for_each(|event| events.merge(event));
            }
            Err(failure) => failures.push((peer, failure.message)),
        }
    }
    failures
}

fn warn(peer: &Peer, error: String) {
    let node = peer.node.map_or(String::new(), |node| format!(" of node {node}"));
    let message = format!("could not read the audit log of the {}{node} at {}", peer.role.name(), Address::from(peer));
    let report = ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "orochi")
        .set_hint("Events that only this server has are missing. Check orochi.health().");
    if server::user_is_monitor() { report.set_detail(error) } else { report }.report(PgLogLevel::WARNING);
}
