//! Schema drift: objects that should be identical on all nodes, and are not.
//!
//! Nodes first return a checksum of an inventory query. If the checksums differ, one node per checksum returns its rows. They count only if the
//! checksums are unchanged afterwards, since nodes commit DDL at slightly different times.

use super::probe::{self, Probe, Rows};
use super::{Membership, Session, duplicates, label};
use crate::cluster::ddl::recreate::canonical;
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::metadata::map;
use crate::cluster::session::hosted;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::{check_for_interrupts, server};
use pgrx::spi::quote_literal;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::time::{Duration, Instant};

const CHECK: &str = "schema drift";
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_OBJECTS: usize = 200_000;
const MAX_FINDINGS: usize = 100;
/// Separate queries, because an exclusive lock on a table makes the second one fail.
const INVENTORIES: [&str; 2] = [
    concat!(
        "WITH extensible AS (",
        include_str!("../ddl/recreate/extensible_objects.sql"),
        "),",
        include_str!("objects.sql")
    ),
    include_str!("tables.sql"),
];
/// The columns of an inventory; see [`Object`].
const COLUMNS: &str = "name, parent, definition, is_required, create_sql, alter_sql, drop_sql";
/// Settings that affect deparsing.
const SETTINGS: [(&CStr, &CStr); 8] = [
    (c"timezone", c"UTC"),
    (c"datestyle", c"ISO"),
    (c"intervalstyle", c"postgres"),
    (c"extra_float_digits", c"3"),
    (c"bytea_output", c"hex"),
    (c"lc_monetary", c"C"),
    (c"standard_conforming_strings", c"on"),
    (c"quote_all_identifiers", c"off"),
];
/// False if this transaction may see its own DDL, or miss that of others. A query of a catalog gets this node's transaction ID.
const SEES_LATEST: &str = "SELECT pg_current_xact_id_if_assigned() IS NULL AND current_setting('transaction_isolation') = 'read committed', '' FROM pg_am LIMIT 1";

struct Object {
    /// A node that lacks the parent is not reported for this object too.
    parent: Option<String>,
    definition: String,
    /// False if it may legitimately exist on some nodes only.
    is_required: bool,
    create_sql: Option<String>,
    /// Gives another node's object this definition.
    alter_sql: Option<String>,
    /// Only for objects that grant access, which a hint must not spread from a minority of the nodes.
    drop_sql: Option<String>,
}

type Inventory = BTreeMap<String, Object>;

struct Node<'a> {
    peer: &'a Peer,
    /// `None` for this server.
    probe: Option<Probe>,
}

pub fn check(cluster: &Membership, sessions: Vec<Session>, rows: &mut Vec<HealthRow>) {
    let mut nodes = Vec::from_iter(sessions.into_iter().map(|it| Node { peer: it.peer, probe: Some(it.probe) }));
    if matches!(health::query::<bool>(SEES_LATEST).pop(), Some((true, _))) {
        nodes.push(Node { peer: &cluster.me, probe: None });
    }
    // A node is not in the map while it is joining.
    let map = map::current().ok().flatten();
    let is_active = |id| map.as_ref().is_none_or(|map| map.node(id).is_some());
    nodes.retain(|node| node.peer.role == Role::Primary && node.peer.node.is_some_and(is_active));
    nodes.sort_by_key(|node| node.peer.node);
    if nodes.len() < 2 {
        return;
    }
    let deadline = Instant::now() + TIMEOUT;
    for inventory in INVENTORIES {
        rows.extend(compare(&mut nodes, inventory, deadline).unwrap_or_default());
    }
    if hosted::cluster().is_some() {
        let keys = query(nodes.iter_mut().collect(), duplicates::QUERY, deadline);
        rows.extend(duplicates::findings(nodes.iter().zip(keys).filter_map(|(node, keys)| node.peer.node.zip(keys))));
    }
    for node in nodes.iter().filter(|node| node.probe.as_ref().is_some_and(|probe| probe.failure().is_some())) {
        let row = HealthRow::new(CHECK, Status::Warn, "The node did not return its catalog in time.");
        rows.push(row.object(label(node.peer)).hint("Check the node's load, and retry."));
    }
}

fn compare(nodes: &mut [Node], inventory: &str, deadline: Instant) -> Option<Vec<HealthRow>> {
    let from = format!("FROM ({inventory}) i ({COLUMNS})");
    let checksum = format!("SELECT sum(hashtextextended(concat(name, ' ', definition), 0))::text {from}");
    let checksums = query(nodes.iter_mut().collect(), &checksum, deadline);
    let mut representatives = BTreeMap::new();
    for (node, checksum) in nodes.iter_mut().zip(&checksums).filter(|(_, checksum)| checksum.is_some()) {
        representatives.entry(checksum).or_insert(node);
    }
    if representatives.len() < 2 {
        return None;
    }
    let (distinct, representatives): (Vec<_>, Vec<_>) = representatives.into_iter().unzip();
    let list = format!("SELECT {} {from} LIMIT {MAX_OBJECTS}", COLUMNS.replace(',', "::text,"));
    let lists: Vec<Rows> = query(representatives, &list, deadline).into_iter().collect::<Option<_>>()?;
    if query(nodes.iter_mut().collect(), &checksum, deadline) != checksums {
        return None;
    }
    if lists.iter().any(|list| list.len() == MAX_OBJECTS) {
        let row = HealthRow::new(CHECK, Status::Warn, "The catalogs differ, and are too large to compare.");
        return Some(vec![row.hint("Compare the output of pg_dump --schema-only between the nodes.")]);
    }
    let inventories = lists.into_iter().map(|list| Inventory::from_iter(list.into_iter().filter_map(parse)));
    let inventories = BTreeMap::from_iter(distinct.into_iter().zip(inventories));
    let nodes = nodes.iter().zip(&checksums).filter_map(|(node, sum)| Some((label(node.peer), inventories.get(sum)?)));
    let nodes = Vec::from_iter(nodes);
    let names = BTreeSet::from_iter(inventories.values().flat_map(Inventory::keys));
    Some(names.into_iter().flat_map(|name| differences(name, &nodes)).take(MAX_FINDINGS).collect())
}

/// The rows of each node; `None` where the query failed, as it does on a locked table.
fn query(mut nodes: Vec<&mut Node>, text: &str, deadline: Instant) -> Vec<Option<Rows>> {
    let settings =
        SETTINGS.map(|(name, value)| format!("SET {} = '{}';", name.to_string_lossy(), value.to_string_lossy()));
    let script = settings.concat() + text;
    let mut probes = Vec::from_iter(nodes.iter_mut().filter_map(|node| node.probe.as_mut()));
    probes.iter_mut().for_each(|probe| probe.send(&script));
    probe::wait(probes, deadline.saturating_duration_since(Instant::now()));
    let rows = |node: &mut Node| match &mut node.probe {
        Some(probe) => probe.take_rows().ok(),
        None => server::as_superuser(|| query_locally(text, &SETTINGS)),
    };
    nodes.into_iter().map(rows).collect()
}

fn query_locally(text: &str, settings: &[(&CStr, &CStr)]) -> Option<Rows> {
    match settings {
        [(name, value), rest @ ..] => server::with_setting(name, Some(value), || query_locally(text, rest)),
        [] => server::with_snapshot(|| {
            health::try_rows(text, |row| Some((1..=row.columns()).map(|column| row.get(column)).collect())).ok()
        }),
    }
}

fn parse(values: Vec<Option<String>>) -> Option<(String, Object)> {
    let [name, parent, definition, is_required, create_sql, alter_sql, drop_sql] = <[_; 7]>::try_from(values).ok()?;
    let is_required = is_required? == "true";
    Some((
        name?,
        Object { parent, definition: canonical::text(&definition?), is_required, create_sql, alter_sql, drop_sql },
    ))
}

/// One row for each node that deviates from the most common definition. The lowest node ID breaks a tie.
fn differences(name: &str, nodes: &[(String, &Inventory)]) -> Vec<HealthRow> {
    check_for_interrupts();
    let holders = Vec::from_iter(nodes.iter().filter_map(|(node, inventory)| Some((node, inventory.get(name)?))));
    if holders.len() == nodes.len() && holders.windows(2).all(|pair| pair[0].1.definition == pair[1].1.definition) {
        return Vec::new();
    }
    let votes = |object: &Object| holders.iter().filter(|(_, other)| other.definition == object.definition).count();
    let best = holders.iter().min_by_key(|(_, object)| (object.alter_sql.is_none(), Reverse(votes(object))));
    let Some((reference, expected)) = best else { return Vec::new() };
    let has_parent = |inventory: &Inventory| expected.parent.as_ref().is_none_or(|it| inventory.contains_key(it));
    let nodes = Vec::from_iter(nodes.iter().filter(|(_, inventory)| has_parent(inventory)));
    let is_surplus = expected.drop_sql.is_some() && 2 * holders.len() < nodes.len();
    let finding = |(node, inventory): &(String, &Inventory)| {
        let (detail, sql) = match inventory.get(name) {
            Some(own) if is_surplus => (format!("The {name} exists on {node}, but not on most nodes."), &own.drop_sql),
            None if expected.is_required && !is_surplus => {
                (format!("The {name} exists on {reference}, but is missing on {node}."), &expected.create_sql)
            }
            Some(own) if own.definition != expected.definition => (
                format!(
                    "The {name} differs: {node} has \"{}\", and {reference} has \"{}\".",
                    own.definition, expected.definition
                ),
                &expected.alter_sql,
            ),
            _ => return None,
        };
        let hint = match sql {
            Some(sql) => format!(
                "On {node}: Confirm that this is the node to change. Run: SELECT orochi_internal.run_here({}, 'pg_catalog');",
                quote_literal(sql)
            ),
            None => format!(
                "On {node}: Apply the definition that {reference} has, without DDL propagation: SELECT orochi_internal.run_here('<statements>', 'public');"
            ),
        };
        Some(HealthRow::new(CHECK, Status::Warn, detail).object(format!("{name} on {node}")).hint(hint))
    };
    nodes.into_iter().filter_map(finding).collect()
}
