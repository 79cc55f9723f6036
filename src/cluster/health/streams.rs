//! Checks that consumers can get all published rows: each node needs the publications, and a slot for each consumer.

use super::{Session, probe};
use crate::cluster::ddl::replication::consumers::{self, Slot};
use crate::cluster::ddl::replication::definition::{self, Definition};
use crate::cluster::ddl::replication::publications;
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::{settings, stream};
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::server;
use pgrx::spi::quote_identifier;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const CHECK: &str = "publication";
const TIMEOUT: Duration = Duration::from_secs(2);

pub fn check(sessions: &mut [Session], rows: &mut Vec<HealthRow>) {
    let Some(map) = stream::cluster().filter(|_| !server::in_recovery()) else { return };
    let definitions = collect::<Definition>(map.me, sessions, &definition::outline_query());
    if definitions.values().flatten().any(Definition::spans_nodes) {
        compare_definitions(&definitions, rows);
        let publishers = publications::published_tables().into_iter().flat_map(|table| stream::nodes_of(&map, table));
        compare_slots(collect(map.me, sessions, consumers::QUERY), &publishers.collect(), rows);
    }
}

/// The rows of a query that returns JSON, from each node that answers.
fn collect<T: DeserializeOwned>(me: NodeId, sessions: &mut [Session], query: &str) -> BTreeMap<NodeId, Vec<T>> {
    let mut nodes = Vec::from_iter(sessions.iter_mut().filter(|session| session.peer.role == Role::Primary));
    nodes.iter_mut().for_each(|node| node.probe.send(query));
    probe::wait(nodes.iter_mut().map(|node| &mut node.probe), TIMEOUT);
    let local = server::as_superuser(|| health::try_rows(query, |row| row.get::<String>(1).map(Some)));
    let remote = nodes.into_iter().filter_map(|node| Some((node.peer.node?, node.probe.take_rows().ok()?.concat())));
    let parse =
        |rows: Vec<Option<String>>| rows.iter().flatten().filter_map(|row| serde_json::from_str(row).ok()).collect();
    remote.chain(local.ok().map(|rows| (me, rows))).map(|(node, rows)| (node, parse(rows))).collect()
}

fn compare_definitions(nodes: &BTreeMap<NodeId, Vec<Definition>>, rows: &mut Vec<HealthRow>) {
    let mut seen = BTreeSet::new();
    for (origin, definitions) in nodes {
        for own in definitions.iter().filter(|own| own.spans_nodes() && seen.insert(&own.name)) {
            let is_copy = |other: &Definition| other.name == own.name && other.is_equivalent(own);
            for (node, _) in nodes.iter().filter(|(_, theirs)| !theirs.iter().any(is_copy)) {
                let detail = format!(
                    "The publication is missing or differs from that of node {origin}, so consumers can miss changes."
                );
                let hint = format!(
                    "Any change on the node with the right definition propagates it. Run: ALTER PUBLICATION {} SET (publish_via_partition_root);",
                    quote_identifier(&own.name)
                );
                rows.push(
                    HealthRow::new(CHECK, Status::Fail, detail)
                        .object(format!("publication \"{}\" on node {node}", own.name))
                        .hint(hint),
                );
            }
        }
    }
}

/// `publishers` are the nodes that have published rows.
fn compare_slots(mut nodes: BTreeMap<NodeId, Vec<Slot>>, publishers: &BTreeSet<NodeId>, rows: &mut Vec<HealthRow>) {
    nodes
        .values_mut()
        .for_each(|slots| slots.retain(|slot| !slot.is_copying && !settings::is_ignored_slot(&slot.name)));
    let Some((fullest, most)) = nodes.iter().max_by_key(|(_, slots)| slots.len()).filter(|_| !publishers.is_empty())
    else {
        return;
    };
    for (node, slots) in nodes.iter().filter(|(_, slots)| slots.len() < most.len()) {
        let (status, effect) = match publishers.contains(node) {
            true => (Status::Fail, "A consumer misses this node's rows"),
            false => (Status::Warn, "Published shards cannot move to this node"),
        };
        let detail = format!(
            "{effect}: it has fewer logical replication slots ({}) than node {fullest} ({}).",
            consumers::list(slots),
            consumers::list(most)
        );
        let hint = "Subscribe to every node, or list unrelated slots in orochi.ignored_slots.";
        rows.push(HealthRow::new(CHECK, status, detail).object(format!("node {node}")).hint(hint));
    }
}
