//! CREATE INDEX CONCURRENTLY leaves a distributed index invalid on every node until the last one has built it. That is not a finding.

use super::{Session, label, probe};
use crate::cluster::failover::fence::peers::Role;
use crate::monitor::health::{self, HealthRow, indexes};
use crate::pg::server;
use std::collections::HashSet;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Removes the rows of indexes that some node is building, or has finished since the rows were collected.
pub fn exclude(sessions: &mut [Session], rows: &mut Vec<HealthRow>) {
    if rows.iter().all(|row| row.check != indexes::CHECK) {
        return;
    }
    let query = format!("SELECT is_in_progress AND is_distributed, object FROM ({}) i", indexes::INVALID);
    let local = server::with_snapshot(|| server::as_superuser(|| health::query::<bool>(&query)));
    let mut building: HashSet<_> =
        local.into_iter().filter_map(|(is_building, index)| is_building.then_some(index)).collect();
    let mut nodes = Vec::from_iter(sessions.iter_mut().filter(|session| session.peer.role == Role::Primary));
    nodes.iter_mut().for_each(|node| node.probe.send(&query));
    probe::wait(nodes.iter_mut().map(|node| &mut node.probe), TIMEOUT);
    // Each index, and the object of its row.
    let mut invalid = Vec::new();
    for node in nodes {
        for row in node.probe.take_rows().unwrap_or_default() {
            match &row[..] {
                [Some(is_building), Some(index)] if is_building == "t" => building.extend([index.clone()]),
                [_, Some(index)] => invalid.push((index.clone(), format!("{index} on {}", label(node.peer)))),
                _ => {}
            }
        }
    }
    let mut rechecked = Vec::new();
    indexes::check(&mut rechecked);
    invalid.extend(rechecked.into_iter().filter_map(|row| row.object.clone().zip(row.object)));
    invalid.retain(|(index, _)| !building.contains(index));
    rows.retain(|row| {
        row.check != indexes::CHECK || invalid.iter().any(|(_, object)| row.object.as_ref() == Some(object))
    });
}
