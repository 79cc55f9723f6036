//! Conversions and node removals, which take published rows to another node's stream.

use super::{consumers, known_tables, publications, subscriptions};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::{settings, stream};
use crate::partitioning::moving;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::compat::locks::holds_row_exclusive;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::publication;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};

thread_local! {
    /// The tables that a statement has made local, with its start time. It may go on to distribute them in another way.
    static GATHERED: RefCell<(i64, HashSet<Oid>)> = RefCell::default();
}

/// A change of the distribution of some tables, which all have the same one.
pub struct Handover {
    tables: Vec<Oid>,
    /// The nodes that have published changes of them.
    sources: BTreeSet<NodeId>,
    /// A published table that other nodes did not have, and whether any such table has rows.
    newcomer: Option<(Oid, bool)>,
    /// A published table that this transaction has changed. No consumer can confirm that before the rows move.
    written: Option<Oid>,
}

impl Handover {
    /// Before the conversion. The tables must be locked exclusively on all their nodes.
    pub fn begin(tables: &[Oid]) -> Result<Self, OrochiError> {
        subscriptions::check_owner(tables)?;
        let mut handover = Self { tables: tables.to_vec(), sources: BTreeSet::new(), newcomer: None, written: None };
        let published = Vec::from_iter(tables.iter().copied().filter(|table| publication::is_published(*table)));
        let Some((map, &first)) = stream::cluster().zip(published.first()) else { return Ok(handover) };
        let (is_local, now) = (Distribution::of(first).is_none(), server::statement_start());
        if is_local && GATHERED.with_borrow(|(at, gathered)| *at == now && gathered.contains(&first)) {
            return Ok(Self { sources: [map.me].into(), ..handover });
        }
        if is_local {
            let mut leaves = Vec::from_iter(published.iter().copied().flat_map(partition::leaves));
            leaves.retain(|leaf| has_had_rows(*leaf));
            handover.newcomer = Some((first, leaves.iter().copied().any(moving::has_rows)));
            if leaves.is_empty() {
                return Ok(handover);
            }
        } else {
            GATHERED.set((now, published.iter().copied().collect()));
        }
        handover.written = published
            .iter()
            .copied()
            .find(|table| partition::family(*table, LockMode::NoLock).into_iter().any(is_written));
        handover.sources = stream::nodes_of(&map, first);
        handover.sources.iter().try_for_each(|node| consumers::await_confirmation(&map, *node))?;
        Ok(handover)
    }

    /// After the conversion.
    pub fn finish(self) -> Result<(), OrochiError> {
        subscriptions::check_tables(&self.tables)?;
        let Some((map, &first)) = stream::cluster().zip(self.tables.first()) else { return Ok(()) };
        let targets = stream::nodes_of(&map, first);
        for &source in &self.sources {
            for &target in targets.iter().filter(|target| **target != source) {
                consumers::check_route(&map, source, target)?;
                if !consumers::slots(&map, source)?.is_empty() {
                    self.check_rows()?;
                    if self.newcomer.is_none() {
                        known_tables::check(&map, source, target, &self.tables)?;
                    }
                }
            }
        }
        if let Some((table, has_rows)) = self.newcomer
            && !consumers::slots(&map, map.me)?.is_empty()
        {
            let option = if has_rows { ", with copy_data = false if the subscriber has its rows" } else { "" };
            pgrx::warning!(
                "subscriptions to other nodes skip table {} until ALTER SUBSCRIPTION ... REFRESH PUBLICATION{option}",
                sql_name(table)
            );
        }
        publications::propagate_for(&self.tables)
    }

    fn check_rows(&self) -> Result<(), OrochiError> {
        let (table, detail, hint) = match (self.newcomer, self.written) {
            _ if settings::distribute_published_rows() => return Ok(()),
            (Some((table, true)), _) => (
                table,
                "Its rows would move to nodes whose subscriptions do not know the table, and would skip its changes.",
                "Stop the table's writers, SET orochi.distribute_published_rows = on, convert it, and refresh the subscriptions WITH (copy_data = false).",
            ),
            (_, Some(table)) => (
                table,
                "This transaction has changed it, and consumers could receive later changes first.",
                "Convert it in a transaction of its own.",
            ),
            _ => return Ok(()),
        };
        Err(OrochiError::OperationFailed {
            what: format!("cannot change the distribution of published table {}", sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: detail.into(),
            hint: Some(hint),
        })
    }
}

/// Whether this transaction may have changed or truncated a locked table.
fn is_written(table: Oid) -> bool {
    holds_row_exclusive(table)
        || has_replaced_file(table) && OpenRel::table(table, LockMode::AccessShare).rel().is_new_in_transaction()
}

fn has_replaced_file(table: Oid) -> bool {
    relations::class(table).is_some_and(|class| ![table, Oid::INVALID].contains(&class.relfilenode))
}

/// False for a locked table of which no change can be on its way to a consumer. VACUUM and TRUNCATE also leave empty files.
fn has_had_rows(table: Oid) -> bool {
    const INSERTED: &str = "SELECT pg_catalog.pg_stat_get_tuples_inserted($1)";
    let open = OpenRel::table(table, LockMode::NoLock);
    !open.rel().is_foreign()
        && (open.rel().has_blocks()
            || has_replaced_file(table)
            || spi::one::<i64>(INSERTED, &[table.into()]) != Some(0))
}

/// When the first node leaves, the next one starts to publish reference tables, wherever its consumers are in its WAL.
pub fn before_node_removal(node: NodeId, are_writes_paused: bool) -> Result<(), OrochiError> {
    let is_reference = |table| Distribution::of(table) == Some(Distribution::Reference);
    let Some(map) = stream::cluster().filter(|_| publications::published_tables().into_iter().any(is_reference)) else {
        return Ok(());
    };
    let heir = map.nodes.iter().map(|other| other.id).filter(|other| *other != node).min();
    let Some(heir) = heir.filter(|heir| *heir > node) else { return Ok(()) };
    match subtransaction::attempt(|| consumers::slots(&map, node).or_raise()) {
        Ok(_) => check_succession(&map, node, heir, are_writes_paused)?,
        Err(_) => pgrx::warning!(
            "changes of reference tables that consumers have not received from node {node} are lost to them"
        ),
    }
    consumers::await_confirmation(&map, heir)
}

fn check_succession(map: &ClusterMap, node: NodeId, heir: NodeId, are_writes_paused: bool) -> Result<(), OrochiError> {
    // A node that removes itself cannot keep writes paused until the others know.
    if (node == map.me || !are_writes_paused) && !consumers::slots(map, node)?.is_empty() {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot remove node {node}, which publishes the reference tables"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
            detail: format!("Their writers have to be paused until node {heir} has taken over."),
            hint: Some("Call orochi.remove_node() on another node, while all nodes are reachable."),
        });
    }
    consumers::check_route(map, node, heir)?;
    known_tables::check(map, node, heir, &publications::published_tables())?;
    consumers::await_confirmation(map, node)
}
