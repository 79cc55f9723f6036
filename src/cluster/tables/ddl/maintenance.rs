//! Propagates VACUUM, ANALYZE, CLUSTER, REINDEX and DROP INDEX CONCURRENTLY. They manage their own transactions, so each node
//! runs them independently, after the coordinator.

use super::named::{self, Kind};
use crate::cluster::connection;
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::cluster::tables::schema_sync;
use crate::cluster::{settings, statistics};
use crate::partitioning::convert::oids;
use crate::pg::access::relation::qualified_name;
use crate::pg::catalog::unsharded;
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError, done};
use crate::pg::executor::select;
use crate::pg::node::plan_tree;
use crate::pg::partition::{self, partition_index};
use crate::pg::pg_sys::{self, Node, NodeTag, Oid, RangeVar};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::spi::{quote_identifier, quote_literal};
use std::collections::BTreeSet;
use std::ffi::{CStr, c_char};

/// What a statement begins with that is for the node that gets it. No function could run it.
pub const FOR_ONE: &str = "/* orochi_part */ ";

/// A statement for each of the other nodes.
#[derive(Default)]
pub struct Maintenance {
    text: String,
    /// It is part of the session's transaction, whose tables and rows it has to see.
    is_in_transaction: bool,
    /// Nodes that are away do without it.
    is_optional: bool,
    /// The items of VACUUM's list, which follows the text. A table may be dropped while this node is working.
    list: Vec<(Oid, String)>,
    /// The tables whose statistics change.
    tables: Vec<Oid>,
    /// A node that has executed it already.
    first: Option<NodeId>,
}

/// Whether another node has sent a statement, and sees to the rest itself.
///
/// # Safety
/// `text` must be terminated.
pub unsafe fn is_for_one(text: *const c_char) -> bool {
    // SAFETY: the caller's promise.
    unsafe { CStr::from_ptr(text) }.to_bytes().starts_with(FOR_ONE.as_bytes())
}

impl Maintenance {
    /// One that all nodes have to execute, outside of transactions.
    pub fn needed(text: String) -> Self {
        Self { text, ..Self::default() }
    }

    /// Whether a statement is of these kinds.
    ///
    /// # Safety
    /// `node` must be a valid utility statement, here and below.
    pub unsafe fn is(node: *mut Node) -> bool {
        // SAFETY: the caller's promise; the tag says which type the node has.
        unsafe {
            match (*node).type_ {
                NodeTag::T_DropStmt => (*node.cast::<pg_sys::DropStmt>()).concurrent,
                tag => matches!(tag, NodeTag::T_VacuumStmt | NodeTag::T_ReindexStmt | NodeTag::T_ClusterStmt),
            }
        }
    }

    /// What other nodes have to do for such a statement, if anything.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn of(node: *mut Node, is_top_level: bool) -> Option<Self> {
        // What is wrong with the map must not keep a server from being vacuumed.
        map::current().ok().flatten()?;
        // SAFETY: the caller's promise; the tag says which type the node has.
        unsafe {
            let on = |name, text| Self {
                text,
                tables: Vec::from_iter(named::find(name).map(|(table, _)| table)),
                ..Self::default()
            };
            let mut maintenance = match (*node).type_ {
                NodeTag::T_DropStmt => {
                    let name = *pointers((*node.cast::<pg_sys::DropStmt>()).objects).first()?;
                    let index = shared(pg_sys::makeRangeVarFromNameList(name))?;
                    return Some(Self::needed(format!("DROP INDEX CONCURRENTLY IF EXISTS {index}")));
                }
                _ if !settings::ddl_propagation() => return None,
                NodeTag::T_VacuumStmt => vacuum(&*node.cast())?,
                NodeTag::T_ClusterStmt => on((*node.cast::<pg_sys::ClusterStmt>()).relation, cluster(&*node.cast())?),
                _ => on((*node.cast::<pg_sys::ReindexStmt>()).relation, reindex(&*node.cast())?),
            };
            maintenance.is_in_transaction = !is_top_level || pg_sys::IsTransactionBlock();
            maintenance.is_optional = (*node).type_ == NodeTag::T_VacuumStmt && !maintenance.is_in_transaction;
            if (*node).type_ == NodeTag::T_ReindexStmt {
                maintenance.validate_on_owner().or_raise();
            }
            Some(maintenance)
        }
    }

    /// An invalid index can always be rebuilt on an empty copy, so the owner of an unsharded table goes first.
    fn validate_on_owner(&mut self) -> Result<(), OrochiError> {
        const INVALID: &str = "SELECT true FROM pg_index WHERE indrelid = $1 AND NOT indisvalid";
        if let (Some(map), &[table]) = (map::current()?, &self.tables[..])
            && unsharded::is_remote(table)
            && done(server::with_system_names(|| select::one::<bool>(INVALID, &[table.into()]))).is_some()
            && let Some(owner) = statistics::owner(&map, table)
        {
            let reply = self.start(owner, &self.text)?;
            while reply.next()?.is_some() {}
            self.first = Some(owner);
        }
        Ok(())
    }

    /// Has the other nodes execute it, all at once.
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
                Err(OrochiError::NotDone { what, .. }) if self.is_optional => pgrx::warning!("skipping a node: {what}"),
                reply => {
                    replies.push(reply?);
                    reached.push(node.id);
                }
            }
        }
        // SAFETY: within a transaction. Who builds an index here for another node would wait for this snapshot.
        unsafe { pg_sys::InvalidateCatalogSnapshot() };
        for reply in replies {
            while reply.next()?.is_some() {}
        }
        self.copy_statistics(&map, &reached)
    }

    fn copy_statistics(&self, map: &ClusterMap, nodes: &[NodeId]) -> Result<(), OrochiError> {
        // A statement that uses transactions of its own has dropped its snapshot.
        // SAFETY: reads the snapshot stack of this process.
        let has_committed = !unsafe { pg_sys::ActiveSnapshotSet() };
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
                // SAFETY: this is a top-level statement outside a transaction block, with nothing open, and its portal outlives the commit.
                unsafe {
                    pg_sys::MemoryContextSwitchTo(pg_sys::PortalContext);
                    partition_index::commit_and_go_on();
                    pg_sys::MemoryContextSwitchTo(pg_sys::TopTransactionContext);
                }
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

    fn start(&self, node: NodeId, text: &str) -> Result<connection::Reply, OrochiError> {
        let text = format!("{FOR_ONE}{}", text.trim_end());
        let link = if self.is_in_transaction { connection::to(node)? } else { connection::to_autocommit(node)? };
        if self.is_in_transaction { link.query(&text, &[]) } else { link.query_reading(&text, &[]) }
    }
}

/// # Safety
/// The statement must be valid, here and below.
unsafe fn vacuum(statement: &pg_sys::VacuumStmt) -> Option<Maintenance> {
    // SAFETY: the caller's promise; the lists hold tables, and names of columns.
    unsafe {
        let named = |table: *mut pg_sys::VacuumRelation| {
            let columns = pointers((*table).va_cols).into_iter().map(|name| quote_identifier(plan_tree::text(name)));
            let name = shared((*table).relation)?;
            let only = if (*(*table).relation).inh { "" } else { "ONLY " };
            Some((named::relation((*table).relation), format!("{only}{name}{}", in_parentheses(columns))))
        };
        let options = options(statement.options);
        let list: Vec<_> = match statement.rels.is_null() && !options.contains("only_database_stats") {
            true => nameable_tables().into_iter().filter_map(|table| Some((table, name_of(table)?))).collect(),
            false => pointers(statement.rels).into_iter().filter_map(named).collect(),
        };
        let command = if statement.is_vacuumcmd { "VACUUM" } else { "ANALYZE" };
        let (text, tables) = (format!("{command}{options}"), list.iter().map(|(table, _)| *table).collect());
        (!list.is_empty()).then(|| Maintenance { text, list, tables, ..Maintenance::default() })
    }
}

/// # Safety
/// As above.
unsafe fn cluster(statement: &pg_sys::ClusterStmt) -> Option<String> {
    // SAFETY: the names in a valid statement are null or terminated, and its options are `DefElem`s.
    unsafe {
        let table = if statement.relation.is_null() { String::new() } else { shared(statement.relation)? };
        let index = statement.indexname.as_ref().map(|name| quote_identifier(CStr::from_ptr(name).to_string_lossy()));
        // Before PostgreSQL 17, options in parentheses need a table.
        let options = if table.is_empty() { String::new() } else { options(statement.params) };
        Some(format!("CLUSTER{options} {table}{}", index.map(|name| format!(" USING {name}")).unwrap_or_default()))
    }
}

/// # Safety
/// As above.
unsafe fn reindex(statement: &pg_sys::ReindexStmt) -> Option<String> {
    let kind = if statement.kind == pg_sys::ReindexObjectType::REINDEX_OBJECT_INDEX { "INDEX" } else { "TABLE" };
    // SAFETY: the caller's promise; only those two kinds name a relation.
    unsafe { Some(format!("REINDEX{} {kind} {}", options(statement.params), shared(statement.relation)?)) }
}

/// # Safety
/// `options` must be a list of `DefElem`.
unsafe fn options(options: *mut pg_sys::List) -> String {
    // SAFETY: the caller's promise.
    let options = unsafe { pointers::<pg_sys::DefElem>(options) };
    // SAFETY: names and values of options are terminated.
    in_parentheses(options.into_iter().map(|option| unsafe {
        let name = quote_identifier(CStr::from_ptr((*option).defname).to_string_lossy());
        let Some(argument) = (*option).arg.as_ref() else { return name };
        let value = CStr::from_ptr(pg_sys::defGetString(option)).to_string_lossy();
        format!(
            "{name} {}",
            if argument.type_ == NodeTag::T_Integer { value.into_owned() } else { quote_literal(value) }
        )
    }))
}

fn in_parentheses(items: impl Iterator<Item = String>) -> String {
    let items: Vec<_> = items.collect();
    if items.is_empty() { String::new() } else { format!(" ({})", items.join(", ")) }
}

/// The whole name of a table or index that all nodes have.
///
/// # Safety
/// `name` must be null or valid.
unsafe fn shared(name: *mut RangeVar) -> Option<String> {
    // SAFETY: the caller's promise; a name that is found is not null.
    unsafe { (Kind::named(name)? == Kind::Table).then(|| name_of(named::relation(name)))? }
}

/// The name of a relation with its schema, unless it is gone.
pub fn name_of(relation: Oid) -> Option<String> {
    // SAFETY: looks into the catalog; a name that is there is terminated.
    unsafe {
        let (schema, name) = (pg_sys::get_rel_namespace(relation), pg_sys::get_rel_name(relation));
        (!name.is_null()).then(|| qualified_name(schema, CStr::from_ptr(name)))
    }
}

/// The cluster's tables in schemas that the current user may use. Naming any other would fail the whole statement.
fn nameable_tables() -> Vec<Oid> {
    const QUERY: &str =
        "SELECT oid FROM pg_class WHERE oid = ANY ($1) AND has_schema_privilege(relnamespace, 'USAGE') ORDER BY oid";
    done(server::with_system_names(|| {
        let tables = Vec::from_iter(schema_sync::tables()?.into_iter().map(|(table, _)| table));
        oids(QUERY, &[tables.into()])
    }))
}
