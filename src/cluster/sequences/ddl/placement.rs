//! Chooses between an interleaved and a [single-counter](sequence_home) sequence, and moves counters between nodes.

use super::Sequence;
use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, here, run_on};
use crate::cluster::ddl::group::{self, GroupRequest};
use crate::cluster::membership;
use crate::cluster::membership::changes::{connect_to_node, refuse};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::sequences::calls::counter;
use crate::cluster::sequences::{self, home};
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport::{self, Link, node_query};
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::Oid;
use crate::pg::{server, spi};
use pgrx::prelude::*;
use pgrx::spi::quote_literal;
use std::ffi::CString;
use std::time::{Duration, Instant};

/// The tables that own sequence `$1` or use it in a default.
const USERS: &str = "SELECT refobjid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = $1 AND refclassid = classid AND deptype IN ('a', 'i')
    UNION SELECT a.adrelid FROM pg_depend d JOIN pg_attrdef a ON a.oid = d.objid
        WHERE d.classid = 'pg_attrdef'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = $1 ORDER BY 1";

/// How long the evacuation of a counter waits for the transactions that use it.
const EVACUATION_TIMEOUT: Duration = Duration::from_secs(60);

/// A `last_value` and `is_called`.
type Position = (i64, bool);

/// Older nodes would draw from their own copies.
pub fn is_supported() -> bool {
    map::cluster_version() >= Version::V2
}

fn single_shard_group(distribution: Distribution) -> Option<String> {
    match distribution {
        Distribution::Hash { shards: 1, group } => Some(group),
        _ => None,
    }
}

/// The groups of the distributed tables that use a sequence; `None` if a table has rows on several nodes.
fn groups_using(sequence: Oid) -> Option<Vec<String>> {
    let tables = server::with_system_names(|| spi::column::<Oid>(USERS, &[sequence.into()]));
    tables.into_iter().filter_map(Distribution::of).map(single_shard_group).collect()
}

fn node_of_group(group: &str) -> NodeId {
    let map = membership::ensure_group(group, 1).or_raise();
    map.groups.get(group).and_then(|nodes| nodes.first()).copied().unwrap_or(map.me)
}

/// The group of new single-shard tables, which standalone sequences follow.
fn default_group() -> String {
    GroupRequest::new(None, group::DEFAULT).group(Oid::INVALID, None).1
}

/// Where the counter belongs; `None` if the sequence has to be interleaved.
fn choose_home(sequence: Oid) -> Option<NodeId> {
    let nodes: Vec<_> = groups_using(sequence).filter(|_| is_supported())?.iter().map(|it| node_of_group(it)).collect();
    let current = home::node_of(sequence).filter(|home| nodes.is_empty() || nodes.contains(home));
    Some(current.or(nodes.first().copied()).unwrap_or_else(|| node_of_group(&default_group())))
}

/// For a counter that follows no group. All nodes choose the same one.
pub fn default_home(map: &ClusterMap) -> NodeId {
    map.nodes.iter().map(|node| node.id).min_by_key(|id| (map.moves.drained.contains(id), *id)).unwrap_or(map.me)
}

/// Runs DDL on one node's copy.
fn run(map: &ClusterMap, node: NodeId, statements: &[String]) {
    match node == map.me {
        true => here(|| statements.iter().for_each(|statement| ddl::execute(statement))),
        false => transport::to(node).and_then(|link| run_on(&link, &statements.join("; "), SYSTEM)).or_raise(),
    }
}

impl Sequence {
    /// Interleaved copies would all wrap around to the same value.
    pub fn needs_single_counter(&self) -> bool {
        self.cycles && is_supported()
    }

    /// Completes a sequence that was just created on the other nodes, or adapts a single-counter sequence to the tables that use it now.
    pub fn place(&self, nodes: &AllNodes) {
        server::next_command();
        let current = home::node_of(self.oid);
        let fallback = self.needs_single_counter().then(|| current.unwrap_or_else(|| default_home(&nodes.map)));
        match (current, choose_home(self.oid).or(fallback)) {
            (None, None) => self.interleave(nodes, |_| false),
            // A single counter is correct for any table, and only its owner may change it.
            (Some(old), new) if new == Some(old) || !server::owns(self.oid) => {}
            (Some(_), None) => self.restart(nodes, self.after(self.freeze(&nodes.map))),
            (_, Some(new)) => self.move_counter(&nodes.map, new),
        }
    }

    /// For the sequence of a new column, which every node has just created for itself.
    pub fn place_new(&self, map: &ClusterMap, table: Oid) {
        match Distribution::of(table).and_then(single_shard_group).filter(|_| is_supported()) {
            Some(group) => self.install(map, map.me, node_of_group(&group), self.initial_position()),
            None if self.needs_single_counter() => {
                self.install(map, map.me, default_home(map), self.initial_position())
            }
            None => self.interleave_new(map.me),
        }
    }

    /// Completes the copy on a joining node. False if the sequence has to be interleaved.
    pub fn place_on_joining(&self, nodes: &AllNodes, joining: NodeId, was_alone: bool) -> bool {
        let map = &nodes.map;
        let is_interleaved = sequences::ddl::has_label(self.oid) && home::node_of(self.oid).is_none();
        match home::node_of(self.oid) {
            Some(home) if !was_alone => self.install(map, joining, home, self.initial_position()),
            _ if was_alone
                && !is_interleaved
                && is_supported()
                && (self.cycles || groups_using(self.oid).is_some()) =>
            {
                self.remove_label();
                self.move_counter(map, map.me);
            }
            Some(_) => {
                self.remove_label();
                return false;
            }
            None => return false,
        }
        true
    }

    /// A single server may still have the label from an earlier cluster.
    fn remove_label(&self) {
        ddl::execute(&format!("SECURITY LABEL FOR orochi_sequence ON SEQUENCE {} IS NULL", self.name));
    }

    fn initial_position(&self) -> Position {
        (self.declared().1, false)
    }

    /// The position of a local or single-counter sequence. Blocks `nextval` until the transaction ends.
    pub fn freeze(&self, map: &ClusterMap) -> Position {
        run(map, home::node_of(self.oid).unwrap_or(map.me), &[self.lock()]);
        let state = counter::read(self.oid).or_raise();
        (state.last_value, state.is_called)
    }

    fn move_counter(&self, map: &ClusterMap, home: NodeId) {
        let position = self.freeze(map);
        map.nodes.iter().for_each(|node| self.install(map, node.id, home, position));
    }

    /// Gives a node's copy its label and parameters. ALTER SEQUENCE parks it unless the node is the home.
    pub fn install(&self, map: &ClusterMap, node: NodeId, home: NodeId, (last, is_called): Position) {
        let (name, label) = (&self.name, home::label(home));
        let label = format!("SECURITY LABEL FOR orochi_sequence ON SEQUENCE {name} IS '{label}'");
        run(map, node, &[label, self.alter_as_declared(Some(last))]);
        if node == home && is_called {
            let set = format!("SELECT orochi_internal.local_setval({}, {last}, true)::text", quote_literal(name));
            server::as_superuser(|| node_query::run(map, node, &set, &[])).or_raise();
        }
    }

    /// Gives the other copies of a single-counter sequence the parameters of this one.
    pub fn propagate_parameters(&self, nodes: &AllNodes, restart: Option<i64>) {
        let home = home::node_of(self.oid).and_then(|home| nodes.map.node(home));
        match (home, restart) {
            // The home was removed while another node was unreachable.
            (None, Some(next)) => {
                nodes.map.nodes.iter().for_each(|node| self.install(&nodes.map, node.id, nodes.map.me, (next, false)))
            }
            _ => nodes.run(&self.alter_as_declared(restart), SYSTEM).or_raise(),
        }
    }

    /// Replaces a lost counter from the columns that it fills. Without values there, the sequence stays exhausted until it is set.
    fn recovered_position(&self) -> Position {
        let position = self.position_in_columns(self.initial_position());
        if position.1 || groups_using(self.oid).is_none_or(|groups| !groups.is_empty()) {
            return position;
        }
        OrochiError::OperationFailed {
            what: format!("the counter of sequence {} is lost", self.name),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "No column shows which values are in use.".into(),
            hint: Some("Set it with setval() or ALTER SEQUENCE ... RESTART."),
        }
        .warn();
        (self.last_of_range(), true)
    }

    /// Updates a single-counter sequence on a node that was restored from an older backup. False if it is interleaved.
    pub fn reconcile_counter(&self, map: &ClusterMap, source: &Link) -> bool {
        const LABEL: &str = "SELECT label FROM pg_seclabel
            WHERE objoid = $1::regclass AND classoid = 'pg_class'::regclass AND provider = 'orochi_sequence'";
        let Some(old) = home::node_of(self.oid) else { return false };
        let label = ask(source, LABEL, &[CString::new(&*self.name).ok()]).or_raise().pop();
        let Some(home) = label.as_deref().and_then(home::parse) else {
            self.interleave_new(map.me);
            return false;
        };
        let position = match (home == map.me, old == map.me) {
            (true, true) => self.position_in_columns(self.freeze(map)),
            (true, false) => self.recovered_position(),
            (false, _) => self.initial_position(),
        };
        self.install(map, map.me, home, position);
        true
    }
}

/// Labels a sequence of a single server, which will be node 1.
pub fn mark_for_sharing(sequence: Oid) {
    let (name, label) = (relations::sql_name(sequence), home::label(1));
    ddl::execute(&format!("SECURITY LABEL FOR orochi_sequence ON SEQUENCE {name} IS '{label}'"));
}

/// The counters on this node that move with a group: those of its tables, and with the default group the standalone ones.
pub fn counters_of_group(map: &ClusterMap, group: &str) -> Vec<Sequence> {
    let is_default = std::cell::LazyCell::new(|| default_group() == group);
    let follows = |groups: Vec<String>| groups.first().map_or_else(|| *is_default, |first| first == group);
    let own = home::all().into_iter().filter(|(_, home)| *home == map.me);
    own.filter(|(oid, _)| groups_using(*oid).is_some_and(follows)).map(|(oid, _)| Sequence::read(oid)).collect()
}

/// Part of a shard move's cutover.
pub fn move_counters(map: &ClusterMap, counters: &[Sequence], target: NodeId) {
    counters.iter().for_each(|sequence| sequence.move_counter(map, target));
}

/// Why a node has to give up its counters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// The counters of its tables move with those.
    Drain,
    /// The caller holds the DDL lock.
    Removal,
    /// The same for an unreachable node.
    Loss,
}

/// Moves counters away from a node. Each has a transaction of its own, which cannot deadlock with clients.
pub fn evacuate(map: &ClusterMap, node: NodeId, departure: Departure) -> Result<(), OrochiError> {
    let node_of = |group: &String| map.groups.get(group)?.first().copied();
    let remaining = map.nodes.iter().filter(|other| other.id != node);
    let fallback = remaining.min_by_key(|other| map.moves.drained.contains(&other.id));
    for (oid, _) in home::all().into_iter().filter(|(_, home)| *home == node) {
        let preferred = groups_using(oid).and_then(|groups| node_of(groups.first()?));
        if preferred == Some(node) && departure == Departure::Drain {
            continue;
        }
        let Some(heir) = preferred.filter(|it| *it != node).and_then(|it| map.node(it)).or(fallback) else { continue };
        let name = relations::sql_name(oid);
        let flags = [Departure::Drain, Departure::Loss].map(|it| (departure == it).to_string());
        let call = c"SELECT orochi_internal.adopt_sequence($1::regclass, $2::bool, $3::bool)";
        let deadline = Instant::now() + EVACUATION_TIMEOUT;
        connect_to_node(heir)?.query(call, &[&name, &flags[0], &flags[1]], deadline).map_err(|failure| {
            refuse(
                format!("could not move sequence {name} to node {}", heir.id),
                PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                failure.message,
                Some("Check that all nodes are reachable, and end the transactions that use the sequence."),
            )
        })?;
    }
    Ok(())
}

/// Makes this node the home of a single-counter sequence.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.adopt_sequence(counter regclass, takes_ddl_lock boolean, is_lost boolean) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn adopt_sequence(counter: Oid, takes_ddl_lock: bool, is_lost: bool) {
    if !server::is_superuser() {
        OrochiError::Forbidden { what: "must be superuser to move a sequence".into() }.raise();
    }
    server::forbid_if_read_only(c"orochi_internal.adopt_sequence()");
    if takes_ddl_lock {
        ddl_lock::acquire().or_raise();
    }
    let Some((map, old)) = map::current().or_raise().zip(home::remote_node_of(counter)) else { return };
    let sequence = Sequence::read(counter);
    let position =
        if is_lost { server::with_system_names(|| sequence.recovered_position()) } else { sequence.freeze(&map) };
    let nodes = map.nodes.iter().filter(|node| !is_lost || node.id != old);
    nodes.for_each(|node| sequence.install(&map, node.id, map.me, position));
}
