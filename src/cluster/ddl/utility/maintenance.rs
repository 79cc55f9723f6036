//! Propagates VACUUM, ANALYZE, CLUSTER, REINDEX and DROP INDEX CONCURRENTLY. They manage their own transactions, so each node
//! runs them independently, after the coordinator.

use super::named::{self, Kind};
use crate::cluster::ddl::schema_sync;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::metadata::settings;
use crate::cluster::planner::statistics;
use crate::cluster::transport;
use crate::partitioning::sys::partition_index;
use crate::pg::access::relation::qualified_name;
use crate::pg::catalog::{lookup, names, unsharded};
use crate::pg::commands::utility::{self, Origin};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::Context;
use crate::pg::node::parse_tree::{Utility, string};
use crate::pg::node::{NodeList, NodeRef, Ref, child, field, nodes, parse_tree};
use crate::pg::pg_sys::{self, Oid, RangeVar};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::{snapshot_guards, state};
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::spi::{quote_identifier, quote_literal};
use std::collections::BTreeSet;

/// The prefix of a statement that its receiver must not propagate. These statements cannot run inside a function.
pub const FOR_ONE: &str = "/* orochi_part */ ";

/// A statement for each of the other nodes.
#[derive(Default)]
pub struct Maintenance {
    text: String,
    /// It is part of the session's transaction, whose tables and rows it has to see.
    is_in_transaction: bool,
    /// Unreachable nodes are skipped.
    is_optional: bool,
    /// The items of VACUUM's list, which follows the text. A table may be dropped while this node is working.
    list: Vec<(Oid, String)>,
    /// The tables whose statistics change.
    tables: Vec<Oid>,
    /// A node that has executed it already.
    first: Option<NodeId>,
}

/// Whether a coordinator has sent the statement for this node only.
pub fn is_for_one(origin: Origin) -> bool {
    origin.text().to_bytes().starts_with(FOR_ONE.as_bytes())
}

impl Maintenance {
    /// A statement that every node must execute, outside a transaction block.
    pub fn required(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    /// Whether a statement is of these kinds.
    pub fn is(statement: NodeRef) -> bool {
        match statement.utility() {
            Utility::Drop(drop) => drop.concurrent,
            other => matches!(other, Utility::Vacuum(_) | Utility::Reindex(_) | Utility::Cluster(_)),
        }
    }

    /// What other nodes have to do for such a statement, if anything.
    pub fn of(statement: NodeRef, is_top_level: bool) -> Option<Self> {
        // An unreadable cluster map must not prevent VACUUM.
        map::current().ok().flatten()?;
        let on = |name, text| Self {
            text,
            tables: Vec::from_iter(named::find(name).map(|(table, _)| table)),
            ..Self::default()
        };
        let mut maintenance = match statement.utility() {
            Utility::Drop(drop) => {
                let index = shared(parse_tree::relation_name(nodes!(drop.objects).get(0)?.as_list()))?;
                return Some(Self::required(format!("DROP INDEX CONCURRENTLY IF EXISTS {index}")));
            }
            _ if !settings::ddl_propagation() => return None,
            Utility::Vacuum(command) => vacuum(command)?,
            Utility::Cluster(command) => on(field!(command.relation), cluster(command)?),
            Utility::Reindex(command) => on(field!(command.relation), reindex(command)?),
            _ => return None,
        };
        maintenance.is_in_transaction = !is_top_level || state::is_block();
        maintenance.is_optional = matches!(statement.utility(), Utility::Vacuum(_)) && !maintenance.is_in_transaction;
        if let Utility::Reindex(_) = statement.utility() {
            maintenance.validate_on_owner().or_raise();
        }
        Some(maintenance)
    }

    /// An invalid index can always be rebuilt on an empty copy, so the owner of an unsharded table goes first.
    fn validate_on_owner(&mut self) -> Result<(), OrochiError> {
        const INVALID: &str = "SELECT true FROM pg_index WHERE indrelid = $1 AND NOT indisvalid";
        if let (Some(map), &[table]) = (map::current()?, &self.tables[..])
            && unsharded::is_remote(table)
            && server::with_system_names(|| spi::one::<bool>(INVALID, &[table.into()])).is_some()
            && let Some(owner) = statistics::owner(&map, table)
        {
            let reply = self.start(owner, &self.text)?;
            while reply.next()?.is_some() {}
            self.first = Some(owner);
        }
        Ok(())
    }

    /// Executes it on the other nodes, in parallel.
    pub fn execute(&self) -> Result<(), OrochiError> {
        let Some(map) = map::current()? else { return Ok(()) };
        let list = Vec::from_iter(
            self.list.iter().filter(|(table, _)| name_of(*table).is_some()).map(|(_, item)| item.as_str()),
        );
        if list.is_empty() && !self.list.is_empty() {
            return Ok(());
        }
        let text = format!("{} {}", self.text, list.join(", "));
        let (mut replies, mut reached) = (Vec::new(), Vec::from_iter(self.first.into_iter().chain([map.me])));
        for node in map.others().filter(|node| Some(node.id) != self.first) {
            match self.start(node.id, &text) {
                Err(OrochiError::OperationFailed { what, .. }) if self.is_optional => {
                    pgrx::warning!("skipping a node: {what}")
                }
                reply => {
                    replies.push(reply?);
                    reached.push(node.id);
                }
            }
        }
        // Another coordinator's concurrent index build on this node would wait for this snapshot.
        snapshot_guards::invalidate_catalog_snapshot();
        for reply in replies {
            while reply.next()?.is_some() {}
        }
        self.copy_statistics(&map, &reached)
    }

    fn copy_statistics(&self, map: &ClusterMap, nodes: &[NodeId]) -> Result<(), OrochiError> {
        // A statement that uses transactions of its own has dropped its snapshot.
        let has_committed = Snap::active().is_none();
        let named = self.tables.iter().filter(|table| unsharded::is(**table));
        let tables =
            BTreeSet::from_iter(named.flat_map(|table| partition::family(*table, LockMode::NoLock)).map(Oid::to_u32));
        for table in tables.into_iter().map(Oid::from) {
            // A table that the statement has skipped must not stay locked until the transaction ends.
            let is_locked = || {
                OpenRel::try_table(table, LockMode::AccessShare).is_some_and(|open| {
                    let is_locked = open.rel().is_locked_by_me(LockMode::ShareUpdateExclusive);
                    open.unlock(LockMode::AccessShare);
                    is_locked
                })
            };
            // Each commit frees the locks and memory of one table.
            if !self.is_in_transaction && has_committed {
                utility::switch_to_portal_context();
                // SAFETY: this is a top-level statement outside a transaction block, with nothing open, and its portal outlives the commit.
                unsafe { partition_index::commit_and_begin() };
                Context::transaction().switch_to();
            } else if self.is_in_transaction && !is_locked() {
                continue;
            }
            if let Some((owner, name)) =
                statistics::owner(map, table).filter(|owner| nodes.contains(owner)).zip(name_of(table))
            {
                server::with_snapshot(|| statistics::copy(map, &name, owner, nodes))?;
            }
        }
        Ok(())
    }

    fn start(&self, node: NodeId, text: &str) -> Result<transport::Reply, OrochiError> {
        let text = format!("{FOR_ONE}{}", text.trim_end());
        let link = if self.is_in_transaction { transport::to(node)? } else { transport::to_autocommit(node)? };
        if self.is_in_transaction { link.query(&text, &[]) } else { link.query_reading(&text, &[]) }
    }
}

fn vacuum(statement: Ref<pg_sys::VacuumStmt>) -> Option<Maintenance> {
    let named = |table: Ref<pg_sys::VacuumRelation>| {
        let columns = nodes!(table.va_cols).iter().filter_map(NodeRef::owned_string);
        let columns = columns.map(|name| quote_identifier(name.to_string_lossy()));
        let relation = field!(table.relation)?;
        let name = shared(Some(relation))?;
        let only = if relation.inh { "" } else { "ONLY " };
        Some((named::relation(relation), format!("{only}{name}{}", in_parentheses(columns))))
    };
    let options = options(nodes!(statement.options));
    let list: Vec<_> = match statement.rels.is_null() && !options.contains("only_database_stats") {
        true => nameable_tables().into_iter().filter_map(|table| Some((table, name_of(table)?))).collect(),
        false => nodes!(statement.rels).items().filter_map(named).collect(),
    };
    let command = if statement.is_vacuumcmd { "VACUUM" } else { "ANALYZE" };
    let (text, tables) = (format!("{command}{options}"), list.iter().map(|(table, _)| *table).collect());
    (!list.is_empty()).then(|| Maintenance { text, list, tables, ..Maintenance::default() })
}

fn cluster(statement: Ref<pg_sys::ClusterStmt>) -> Option<String> {
    let table = if statement.relation.is_null() { String::new() } else { shared(field!(statement.relation))? };
    let index = string!(statement.indexname).map(quote_identifier);
    // Before PostgreSQL 17, options in parentheses need a table.
    let options = if table.is_empty() { String::new() } else { options(nodes!(statement.params)) };
    Some(format!("CLUSTER{options} {table}{}", index.map(|name| format!(" USING {name}")).unwrap_or_default()))
}

fn reindex(statement: Ref<pg_sys::ReindexStmt>) -> Option<String> {
    let kind = if statement.kind == pg_sys::ReindexObjectType::REINDEX_OBJECT_INDEX { "INDEX" } else { "TABLE" };
    Some(format!("REINDEX{} {kind} {}", options(nodes!(statement.params)), shared(field!(statement.relation))?))
}

fn options(options: NodeList) -> String {
    in_parentheses(options.options().map(|option| {
        let name = quote_identifier(option.name().to_string_lossy());
        match (child!(option.arg).and_then(NodeRef::integer_value), option.text()) {
            (Some(number), _) => format!("{name} {number}"),
            (None, Some(text)) => format!("{name} {}", quote_literal(text.to_string_lossy())),
            (None, None) => name,
        }
    }))
}

fn in_parentheses(items: impl Iterator<Item = String>) -> String {
    let items: Vec<_> = items.collect();
    if items.is_empty() { String::new() } else { format!(" ({})", items.join(", ")) }
}

/// The qualified name of a table or index that all nodes have.
fn shared(name: Option<Ref<RangeVar>>) -> Option<String> {
    (Kind::named(name)? == Kind::Table).then(|| name_of(named::relation(name)))?
}

/// The name of a relation with its schema, unless it is gone.
pub fn name_of(relation: Oid) -> Option<String> {
    Some(qualified_name(lookup::relation_schema(relation), &names::relation(relation)?))
}

/// The cluster's tables in schemas that the current user may use. Naming any other would fail the whole statement.
fn nameable_tables() -> Vec<Oid> {
    const QUERY: &str =
        "SELECT oid FROM pg_class WHERE oid = ANY ($1) AND has_schema_privilege(relnamespace, 'USAGE') ORDER BY oid";
    server::with_system_names(|| {
        let tables = Vec::from_iter(schema_sync::tables().into_iter().map(|(table, _)| table));
        spi::column::<Oid>(QUERY, &[tables.into()])
    })
}
