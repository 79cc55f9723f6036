//! DDL on distributed and reference tables, which all nodes execute in one transaction.
//!
//! Afterwards each node deparses the table's definition, and the transaction fails if the results differ. Statements
//! that are not known to work are refused.

use super::maintenance::{self, Maintenance};
use super::named::{self, Named};
use super::objects::{self, Definition};
use super::{adapt, added_columns, alter_type, cascade, database, generated_names, local_use};
use crate::cluster::definition::Distribution;
use crate::cluster::shippable::Shippability;
use crate::cluster::tables::conversion::new_tables::NewTable;
use crate::cluster::tables::conversion::{obstacles, pending_keys, waiting};
use crate::cluster::tables::ddl_propagation::{self, AllNodes};
use crate::cluster::tables::recreate::table_ddl;
use crate::cluster::tables::sequences::effects::{self, Effect};
use crate::cluster::tables::unsharded;
use crate::cluster::tables::{key, partitions, sequences};
use crate::cluster::{map, removal};
use crate::partitioning::obstacles::ConversionTarget;
use crate::partitioning::parts::{self, subcommands};
use crate::pg::commands::truncate::triggers::Suspended;
use crate::pg::compat::pointers;
use crate::pg::error::done;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, NodeTag, Oid};
use crate::pg::server;
use crate::pg::statement::own_text;
use pgrx::{PgMemoryContexts, pg_guard};
use std::ffi::{CStr, c_char};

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
    /// Whether the tables are there afterwards, and may be other ones.
    compares: bool,
}

/// Looks at a statement before this node executes it. The result is null if the other nodes have nothing to do with it; else they have the statement to execute, by [`after`].
///
/// # Safety
/// The arguments must be those of the hook for utility statements.
#[pg_guard]
pub unsafe extern "C-unwind" fn before(
    statement: *const pg_sys::PlannedStmt,
    text: *const c_char,
    context: pg_sys::ProcessUtilityContext::Type,
) -> *mut Pending {
    if ddl_propagation::is_here() && !ddl_propagation::is_for_user() || server::in_recovery() {
        return std::ptr::null_mut();
    }
    let is_subcommand = context == pg_sys::ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND;
    // SAFETY: the hook's statement is valid, and outlives the result, which is freed with the current memory context.
    unsafe {
        let node = (*statement).utilityStmt;
        let may_drop_keys = !is_subcommand && may_drop_keys(node) && matches!(map::current(), Ok(Some(_)));
        let pending = |task: Option<Task>, sequences: Vec<Effect>| {
            // TRUNCATE triggers fire on the coordinator only, AFTER triggers once all nodes have truncated.
            let truncate_triggers = match (&task, (*node).type_) {
                (Some(_), NodeTag::T_TruncateStmt) => Suspended::begin(node.cast(), |_, is_before| !is_before),
                (None, NodeTag::T_TruncateStmt) if ddl_propagation::is_for_user() => {
                    Suspended::begin(node.cast(), |table, _| Distribution::of(table).is_some())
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
            error_fields::keep(|| partitions::before(node, is_subcommand).or_raise());
        }
        if ddl_propagation::is_here() || is_subcommand {
            return pending(None, Vec::new());
        }
        database::check(node).and_then(|()| local_use::check(node)).or_raise();
        let named = Named::by(node);
        let sequences = effects::effects(node, &named.local);
        let task = task(statement, text, context, named).filter(|task| {
            // The effects change the same tables on the other nodes.
            sequences.is_empty() || !matches!(task, Task::Compare(_))
        });
        pending(task, sequences)
    }
}

/// Whether a statement may drop foreign keys.
///
/// # Safety
/// `node` must be a valid utility statement.
unsafe fn may_drop_keys(node: *mut pg_sys::Node) -> bool {
    use pg_sys::AlterTableType::{AT_DropColumn, AT_DropConstraint};
    // SAFETY: the tag proves each cast.
    unsafe {
        match (*node).type_ {
            NodeTag::T_DropStmt
                if (*node.cast::<pg_sys::DropStmt>()).removeType == pg_sys::ObjectType::OBJECT_TABLE =>
            {
                true
            }
            NodeTag::T_AlterTableStmt => {
                pointers::<pg_sys::AlterTableCmd>((*node.cast::<pg_sys::AlterTableStmt>()).cmds)
                    .into_iter()
                    .any(|command| [AT_DropColumn, AT_DropConstraint].contains(&(*command).subtype))
            }
            _ => drops_more(node),
        }
    }
}

/// # Safety
/// As for [`before`]; `named` must describe the statement.
unsafe fn task(
    statement: *const pg_sys::PlannedStmt,
    text: *const c_char,
    context: pg_sys::ProcessUtilityContext::Type,
    named: Named,
) -> Option<Task> {
    // SAFETY: the hook's statement and text are valid, and the tag proves each cast.
    unsafe {
        let node = (*statement).utilityStmt;
        if let Some(table) = NewTable::of(node) {
            return Some(Task::Distribute(table));
        }
        if Maintenance::is(node) {
            let is_top_level = context == pg_sys::ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
            let others = (!maintenance::is_for_one(text)).then(|| Maintenance::of(node, is_top_level));
            return others.flatten().map(Task::Maintain);
        }
        if (*node).type_ == NodeTag::T_IndexStmt
            && (*node.cast::<pg_sys::IndexStmt>()).concurrent
            && maintenance::is_for_one(text)
        {
            return None;
        }
        // pg_dump locks each partition.
        let named = if (*node).type_ == NodeTag::T_LockStmt { named.without_shards() } else { named };
        if let Some(definition) = objects::before(Ref::of(node).node(), &named, || own_text(&*statement, text)) {
            return Some(Task::Define(definition));
        }
        if named.is_local() && drops_more(node) {
            if matches!(map::current(), Ok(None)) {
                return None;
            }
            let tables = cascade::reached_tables(Ref::of(node).node());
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
        if named.has_tables() && !matches!((*node).type_, NodeTag::T_LockStmt | NodeTag::T_DropStmt) {
            removal::check().or_raise();
        }
        // A copy of a node has no map, and is of use for what is not distributed.
        if named.is_local() || map::current().or_raise().is_none() {
            return None;
        }
        let tables = named.tables(adapt::has_list(node));
        let are_unsharded = tables.iter().all(|(table, _)| unsharded::is(*table));
        let compares = !tables.is_empty() && check(node, are_unsharded);
        // Whoever waits for the turn must not hold a table that another one needs for his.
        if (*node).type_ != NodeTag::T_LockStmt {
            drop(AllNodes::begin().or_raise());
        }
        let mut backfill = None;
        if let (NodeTag::T_AlterTableStmt, [(table, _)]) = ((*node).type_, &tables[..])
            && !are_unsharded
        {
            let alter = Ref::of(node.cast());
            let using = alter_type::shippability(alter, *table);
            if using > Shippability::Random
                && let Some(table) = alter_type::Gathered::begin(alter, *table)
            {
                return Some(Task::Redistribute(table));
            }
            backfill = added_columns::Backfill::begin(alter, *table, using).map(Box::new);
        }
        let may_create_index = matches!((*node).type_, NodeTag::T_IndexStmt | NodeTag::T_AlterTableStmt);
        let setting = Some(c"default_tablespace")
            .filter(|name| may_create_index && !server::session_settings::get(name).is_empty());
        let text = own_text(&*statement, text);
        Some(Task::Run(Shared { text, search_path: server::search_path(), tables, setting, backfill, compares }))
    }
}

/// Whether a statement may drop parts of tables that it does not name.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn drops_more(node: *mut pg_sys::Node) -> bool {
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*node).type_ {
            NodeTag::T_DropOwnedStmt => true,
            NodeTag::T_DropStmt => (*node.cast::<pg_sys::DropStmt>()).behavior == pg_sys::DropBehavior::DROP_CASCADE,
            _ => false,
        }
    }
}

/// Has the other nodes execute a statement that this one has executed.
///
/// # Safety
/// `pending` must come from [`before`], for the same statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(pending: *mut Pending) {
    // SAFETY: `before` allocated it in a memory context that lives as long as the statement.
    let pending = unsafe { &*pending };
    error_fields::keep(|| {
        pending.task.iter().for_each(finish);
        pending.sequences.iter().for_each(Effect::propagate);
        pending.truncate_triggers.restore();
        if pending.task.is_some() {
            pending.truncate_triggers.fire();
        }
        if pending.may_drop_keys {
            done(pending_keys::remove_obsolete());
        }
    });
}

fn finish(task: &Task) {
    let pending = match task {
        Task::Run(pending) => pending,
        Task::Define(definition) => return objects::after(definition),
        Task::Compare(tables) => return tables.iter().for_each(check_unchanged),
        Task::Maintain(others) => return others.execute().or_raise(),
        Task::Distribute(table) => return done(table.distribute()),
        Task::Redistribute(table) => return table.distribute(),
        Task::Guard => return done(waiting::guard()),
    };
    if pending.compares {
        // SAFETY: within a statement that writes.
        unsafe { pg_sys::CommandCounterIncrement() };
        for (table, _) in &pending.tables {
            server::with_system_names(|| check_result(*table));
        }
    }
    let Some(nodes) = AllNodes::connect().or_raise() else { return };
    for (table, _) in pending.tables.iter().filter(|_| pending.compares) {
        sequences::export(&nodes, *table).iter().for_each(|sequence| sequence.place(&nodes));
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

/// Refuses to leave a table behind that is another one than on other nodes.
fn check_unchanged((table, name, before): &(Oid, String, Vec<String>)) {
    if table_ddl::description(*table) != *before {
        let what = format!("cannot alter distributed or reference table {name} on this node only");
        OrochiError::Unsupported { what, hint: Some("Alter or drop that table first.") }.raise();
    }
}

/// Refuses what has come out if other nodes could not have it.
fn check_result(table: Oid) {
    let column = key::number(table);
    done(obstacles::check(table, column, &TARGET).and_then(|()| obstacles::check_foreign_keys(table, column, &TARGET)));
}

/// Refuses what nodes might do in different ways. Returns whether the resulting tables are to be compared.
///
/// # Safety
/// `node` must be a valid utility statement that names tables of the cluster.
unsafe fn check(node: *mut pg_sys::Node, are_unsharded: bool) -> bool {
    use pg_sys::AlterTableType::*;
    let refuse = |what: &str, hint| -> ! {
        OrochiError::Unsupported { what: format!("{what} is not supported on distributed or reference tables"), hint }
            .raise()
    };
    let has_older_nodes = map::cluster_version() < map::Version::V2;
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*node).type_ {
            NodeTag::T_TruncateStmt | NodeTag::T_LockStmt => return false,
            NodeTag::T_DropStmt => {
                use pg_sys::ObjectType::*;
                let drop = &*node.cast::<pg_sys::DropStmt>();
                return ![OBJECT_TABLE, pg_sys::ObjectType::OBJECT_MATVIEW].contains(&drop.removeType);
            }
            // Only one node has rows, so the nodes cannot come to different results.
            NodeTag::T_AlterTableStmt if are_unsharded => {}
            NodeTag::T_SecLabelStmt => {
                refuse("SECURITY LABEL", Some("Use orochi.create_distributed_table() to set a table's distribution."))
            }

            NodeTag::T_AlterTableStmt => {
                let alter = &*node.cast::<pg_sys::AlterTableStmt>();
                for command in pointers::<pg_sys::AlterTableCmd>(alter.cmds) {
                    let command = &*command;
                    let changes_partitions = [AT_AttachPartition, AT_DetachPartition].contains(&command.subtype)
                        && partitions::parent_named(alter.relation).is_some();
                    if !subcommands::can_propagate(command.subtype, has_older_nodes) && !changes_partitions {
                        refuse("this form of ALTER TABLE", None);
                    }
                    // Older nodes would not change their chunks.
                    if subcommands::rule(command.subtype) == subcommands::Rule::Storage
                        && has_older_nodes
                        && parts::is_hypertable(named::relation(alter.relation))
                    {
                        let what = "cannot change the storage of a distributed hypertable during an upgrade".into();
                        OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") }.raise();
                    }
                }
            }
            _ => {}
        }
    }
    true
}
