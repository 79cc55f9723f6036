//! DDL on distributed and reference tables, which all nodes execute in one transaction.
//!
//! Afterwards each node deparses the table's definition, and the transaction fails if the results differ. Statements
//! that are not known to work are refused.

use super::maintenance::{self, Maintenance};
use super::named::{self, Named};
use super::objects::{self, Definition};
use super::{adapt, added_columns, alter_type, cascade, database, generated_names, local_use};
use crate::cluster::ddl::conversion::new_tables::NewTable;
use crate::cluster::ddl::conversion::{obstacles, pending_keys, waiting};
use crate::cluster::ddl::ddl_propagation::{self, AllNodes};
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::ddl::{key, partitions, unsharded};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::placement::cutover;
use crate::cluster::metadata::{map, removal};
use crate::cluster::planner::shippable::Shippability;
use crate::cluster::sequences;
use crate::cluster::sequences::ddl::effects::{self, Effect};
use crate::partitioning::obstacles::ConversionTarget;
use crate::partitioning::parts::{self, subcommands};
use crate::pg::commands::truncate::triggers::Suspended;
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::{self, Subcommand, Utility};
use crate::pg::node::{NodeRef, field, nodes};
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use pgrx::{PgMemoryContexts, pg_guard};
use std::ffi::CStr;

const TARGET: ConversionTarget =
    ConversionTarget { table: "match the requested definition", column: "the distribution column" };

/// What is left to do when this node has executed a statement.
pub struct Pending {
    task: Option<Task>,
    sequences: Vec<Effect>,
    may_drop_keys: bool,
    truncate_triggers: Suspended,
}

enum Task {
    Run(Shared),
    Define(Definition),
    Maintain(Maintenance),
    /// A statement that drops what depends on something else must leave these tables as they are described here.
    Compare(Vec<(Oid, String, Vec<String>)>),
    /// A table of this node may refer to a distributed one now.
    Guard,
    Distribute(NewTable),
    Redistribute(alter_type::Gathered),
}

/// A statement that the other nodes have yet to execute.
struct Shared {
    text: String,
    search_path: String,
    /// The tables of the cluster that it names, each with its name.
    tables: Vec<(Oid, String)>,
    /// A setting that it depends on.
    setting: Option<&'static CStr>,
    backfill: Option<Box<added_columns::Backfill>>,
    /// Whether the tables still exist afterwards, and their definitions may have changed.
    compares: bool,
}

/// Prepares the propagation of a statement before this node executes it. Null if [`after`] has nothing to do.
#[pg_guard]
pub extern "C-unwind" fn before(statement: UtilityPlan, origin: Origin) -> *mut Pending {
    if ddl_propagation::is_here() && !ddl_propagation::is_for_user() || server::in_recovery() {
        return std::ptr::null_mut();
    }
    let is_subcommand = origin.is_subcommand();
    let node = statement.node();
    let may_drop_keys = !is_subcommand && may_drop_keys(node) && matches!(map::current(), Ok(Some(_)));
    let pending = |task: Option<Task>, sequences: Vec<Effect>| {
        // TRUNCATE triggers fire on the coordinator only, AFTER triggers once all nodes have truncated.
        let truncate_triggers = match (&task, node.utility()) {
            (Some(_), Utility::Truncate(truncate)) => Suspended::begin(truncate, |_, is_before| !is_before),
            (None, Utility::Truncate(truncate)) if ddl_propagation::is_for_user() => {
                Suspended::begin(truncate, |table, _| Distribution::of(table).is_some())
            }
            _ => Suspended::default(),
        };
        if task.is_none() && sequences.is_empty() && !may_drop_keys && truncate_triggers.is_empty() {
            return std::ptr::null_mut();
        }
        PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(Pending {
            task,
            sequences,
            may_drop_keys,
            truncate_triggers,
        })
    };
    if !ddl_propagation::is_here() {
        partitions::before(node, is_subcommand).or_raise();
    }
    if ddl_propagation::is_here() || is_subcommand {
        return pending(None, Vec::new());
    }
    database::check(node).and_then(|()| local_use::check(node)).or_raise();
    super::other_nodes::check(node).and_then(|()| super::tablespaces::check(node)).or_raise();
    let named = Named::by(node);
    match node.utility() {
        Utility::Lock(_) => Ok(()),
        Utility::CreateTable(create) | Utility::CreateForeignTable(create) => cutover::forbid_local_ddl(
            nodes!(create.inhRelations).iter().map(NodeRef::cast).filter_map(parse_tree::relation),
        ),
        _ => cutover::forbid_local_ddl(named.local.iter().copied()),
    }
    .or_raise();
    let sequences = effects::effects(node, &named.local);
    let task = task(statement, origin, named).filter(|task| {
        // The effects change the same tables on the other nodes.
        sequences.is_empty() || !matches!(task, Task::Compare(_))
    });
    pending(task, sequences)
}

/// Whether a statement may drop foreign keys.
fn may_drop_keys(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::Drop(drop) if drop.is_for_tables() => true,
        Utility::AlterTable(alter) => alter
            .commands()
            .any(|command| matches!(command.kind(), Subcommand::DropColumn | Subcommand::DropConstraint)),
        _ => drops_more(statement),
    }
}

fn task(statement: UtilityPlan, origin: Origin, named: Named) -> Option<Task> {
    let node = statement.node();
    if let Some(table) = NewTable::of(node) {
        return Some(Task::Distribute(table));
    }
    if Maintenance::is(node) {
        let others = (!maintenance::is_for_one(origin)).then(|| Maintenance::of(node, origin.is_top_level()));
        return others.flatten().map(Task::Maintain);
    }
    if node.as_create_index().is_some_and(|create| create.concurrent) && maintenance::is_for_one(origin) {
        return None;
    }
    let is_lock = matches!(node.utility(), Utility::Lock(_));
    // pg_dump locks each partition.
    let named = if is_lock { named.without_shards() } else { named };
    if let Some(definition) = objects::before(node, &named, || origin.text_of(statement)) {
        return Some(Task::Define(definition));
    }
    if named.is_local() && drops_more(node) {
        if matches!(map::current(), Ok(None)) {
            return None;
        }
        let tables = cascade::reached_tables(node);
        if tables.is_empty() || map::current().or_raise().is_none() {
            return None;
        }
        let described = tables.into_iter().map(|(table, name)| (table, name, table_ddl::description(table)));
        return Some(Task::Compare(described.collect()));
    }
    if named.is_local() && waiting::may_refer(node) {
        return Some(Task::Guard);
    }
    // A removed node's tables can still be dumped and dropped.
    if named.has_tables() && !matches!(node.utility(), Utility::Lock(_) | Utility::Drop(_)) {
        removal::check().or_raise();
    }
    // A cloned server has no cluster map, but its local tables remain usable.
    if named.is_local() || map::current().or_raise().is_none() {
        return None;
    }
    let tables = named.tables(adapt::has_list(node));
    let are_unsharded = tables.iter().all(|(table, _)| unsharded::is(*table));
    let compares = !tables.is_empty() && check(node, are_unsharded);
    // The DDL lock precedes table locks.
    if !is_lock {
        drop(AllNodes::begin().or_raise());
    }
    let mut backfill = None;
    if let (Utility::AlterTable(alter), [(table, _)]) = (node.utility(), &tables[..])
        && !are_unsharded
    {
        let using = alter_type::shippability(alter, *table);
        if using > Shippability::Random
            && let Some(table) = alter_type::Gathered::begin(alter, *table)
        {
            return Some(Task::Redistribute(table));
        }
        backfill = added_columns::Backfill::begin(alter, *table, using).map(Box::new);
    }
    let may_create_index = matches!(node.utility(), Utility::CreateIndex(_) | Utility::AlterTable(_));
    let setting =
        Some(c"default_tablespace").filter(|name| may_create_index && !server::session_settings::get(name).is_empty());
    let text = origin.text_of(statement);
    Some(Task::Run(Shared { text, search_path: server::search_path(), tables, setting, backfill, compares }))
}

/// Whether a statement may drop parts of tables that it does not name.
pub fn drops_more(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::DropOwned(_) => true,
        Utility::Drop(drop) => drop.cascades(),
        _ => false,
    }
}

/// Propagates a statement that this node has executed.
///
/// # Safety
/// `pending` must come from [`before`], for the same statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(pending: *mut Pending) {
    // SAFETY: `before` allocated it in a memory context that lives as long as the statement.
    let pending = unsafe { &*pending };
    pending.task.iter().for_each(finish);
    pending.sequences.iter().for_each(Effect::propagate);
    pending.truncate_triggers.restore();
    if pending.task.is_some() {
        pending.truncate_triggers.fire();
    }
    if pending.may_drop_keys {
        pending_keys::remove_obsolete();
    }
}

fn finish(task: &Task) {
    let pending = match task {
        Task::Run(pending) => pending,
        Task::Define(definition) => return objects::after(definition),
        Task::Compare(tables) => return tables.iter().for_each(check_unchanged),
        Task::Maintain(others) => return others.execute().or_raise(),
        Task::Distribute(table) => return table.distribute(),
        Task::Redistribute(table) => return table.distribute(),
        Task::Guard => return waiting::guard(),
    };
    if pending.compares {
        server::next_command();
        for (table, _) in &pending.tables {
            server::with_system_names(|| check_result(*table));
        }
    }
    let Some(nodes) = AllNodes::connect().or_raise() else { return };
    for (table, _) in pending.tables.iter().filter(|_| pending.compares) {
        sequences::ddl::export(&nodes, &[*table]).iter().for_each(|sequence| sequence.place(&nodes));
    }
    let execute =
        |values: &_| nodes.execute_with(&pending.text, &pending.search_path, values, pending.setting).or_raise();
    match &pending.backfill {
        Some(backfill) => backfill.propagate(&nodes, execute).or_raise(),
        None => execute(&added_columns::Values::new()),
    }
    if pending.compares {
        for (table, _) in &pending.tables {
            generated_names::align_and_compare(&nodes, *table).or_raise();
        }
    }
}

/// Raises an error if the statement has changed a table on this node only.
fn check_unchanged((table, name, before): &(Oid, String, Vec<String>)) {
    if table_ddl::description(*table) != *before {
        let what = format!("cannot alter distributed or reference table {name} on this node only");
        OrochiError::Unsupported { what, hint: Some("Alter or drop that table first.") }.raise();
    }
}

/// Raises an error if the resulting definition cannot be distributed.
fn check_result(table: Oid) {
    let column = key::number(table);
    obstacles::check(table, column, &TARGET);
    obstacles::check_foreign_keys(table, column, &TARGET);
}

/// Refuses statements whose effect could differ between nodes. Returns whether the resulting tables are to be compared.
fn check(node: NodeRef, are_unsharded: bool) -> bool {
    let refuse = |what: &str, hint| -> ! {
        OrochiError::Unsupported { what: format!("{what} is not supported on distributed or reference tables"), hint }
            .raise()
    };
    let has_older_nodes = map::cluster_version() < map::Version::V2;
    match node.utility() {
        Utility::Truncate(_) | Utility::Lock(_) => return false,
        Utility::Drop(drop) => return !drop.is_for_tables() && !drop.is_for_materialized_views(),
        // Only one node has rows, so the nodes cannot come to different results.
        Utility::AlterTable(_) if are_unsharded => {}
        Utility::SecurityLabel(_) => {
            refuse("SECURITY LABEL", Some("Use orochi.create_distributed_table() to set a table's distribution."))
        }

        Utility::AlterTable(alter) => {
            for command in alter.commands() {
                let changes_partitions =
                    matches!(command.kind(), Subcommand::AttachPartition(_) | Subcommand::DetachPartition(_))
                        && partitions::parent_named(field!(alter.relation)).is_some();
                if !subcommands::can_propagate(command.subtype, has_older_nodes) && !changes_partitions {
                    refuse("this form of ALTER TABLE", None);
                }
                // Older nodes would not change their chunks.
                if subcommands::rule(command.subtype) == subcommands::Rule::Storage
                    && has_older_nodes
                    && parts::is_hypertable(named::relation(field!(alter.relation)))
                {
                    let what = "cannot change the storage of a distributed hypertable during an upgrade".into();
                    OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") }.raise();
                }
            }
        }
        _ => {}
    }
    true
}
