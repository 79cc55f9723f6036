//! Statements that change an aggregate's source without row triggers, or that drop its view.
//!
//! Their effects are collected before the statement and applied after it, when PostgreSQL has checked privileges and holds the locks.

use super::aggregate::Aggregate;
use super::parse_tree::{dropped, qualified_relation, relation, string};
use super::{privileges, retention, state, triggers, unsupported, validate};
use crate::cluster::ddl::is_here;
use crate::hypertable::definition::TimeColumn;
use crate::hypertable::span::Span;
use crate::partitioning::parts::{self, FollowUp, Stage};
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::catalog::{RelKind, lookup};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, Ref, child, children, field, items, nodes};
use crate::pg::pg_sys::{self, DropBehavior, ObjectType, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::rc::Rc;

/// The partitions in schemas `$1` whose parent is in another schema.
const STRAY_PARTITIONS: &str = "SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_inherits i ON i.inhrelid = c.oid
    JOIN pg_class p ON p.oid = i.inhparent WHERE n.nspname = ANY ($1) AND p.relnamespace <> n.oid AND p.relkind = 'p'";

thread_local! {
    static UNOBSERVED: Cell<bool> = const { Cell::new(false) };
}

/// Runs this module's own DDL, which the hooks leave alone.
pub(super) fn unobserved<R>(body: impl FnOnce() -> R) -> R {
    server::with_system_names(|| {
        let _scope = Scoped::set(&UNOBSERVED, true);
        body()
    })
}

pub(super) fn is_unobserved() -> bool {
    UNOBSERVED.get() || server::binary_upgrade()
}

pub(super) fn object_name(part: Oid) -> String {
    format!("{} {}", if RelKind::of(part) == RelKind::VIEW { "VIEW" } else { "TABLE" }, sql_name(part))
}

enum Effect {
    /// The rows of a table or chunk that still exists have changed.
    Changed(Oid),
    Attached(Oid),
    RowTypeChanged(Oid),
    RowSecurityChanged(Oid),
    /// A table has lost the chunk with these times.
    Removed(Oid, Span),
    EnableTriggers(Oid),
    TriggerDropped(Rc<Aggregate>),
    /// This role could read the token before a REVOKE.
    Revoked(Rc<Aggregate>, Oid),
    /// Drops the other parts if the view is gone.
    CleanUp(Rc<Aggregate>),
}

pub fn follow(statement: NodeRef, work: &mut FollowUp) {
    let mut effects = Vec::new();
    if !is_unobserved() {
        collect(statement, &mut effects);
    }
    for effect in effects {
        let stage = if matches!(effect, Effect::EnableTriggers(_)) { Stage::ThisNode } else { Stage::AllNodes };
        work.after(stage, move || apply(&effect));
    }
}

/// The table that a relation is, or is a partition of, if an aggregate reads it or is stored in it.
fn tracked_table(relation: Oid) -> Option<Oid> {
    let class = relations::class(relation)?;
    if !class.relhastriggers && !class.relispartition && RelKind::new(class.relkind) != RelKind::PARTITIONED_TABLE {
        return None;
    }
    let is_tracked = |table: &Oid| {
        !triggers::of(*table).is_empty() || Aggregate::of_part(*table).is_some_and(|found| found.storage == *table)
    };
    std::iter::once(relation).chain(partition::ancestors(relation)).filter(is_tracked).last()
}

/// The times of a chunk; all for anything else.
fn times(table: Oid, chunk: Oid) -> Span {
    if table == chunk {
        return Span::ALL;
    }
    let (open, mut found) = (OpenRel::table(table, LockMode::AccessShare), Span::ALL);
    if let Some(column) = TimeColumn::of(open.rel()) {
        column.for_each_parent(open.rel(), LockMode::AccessShare, |parent| {
            let range = partition::ranges(parent).into_iter().find(|range| range.partition == chunk);
            found = range.map_or(found, |range| column.kind.bucket_span(column.span(range.first, range.next)));
        });
    }
    open.unlock(LockMode::AccessShare);
    found
}

fn removal(chunk: Oid) -> Option<Effect> {
    tracked_table(chunk).filter(|table| *table != chunk).map(|table| Effect::Removed(table, times(table, chunk)))
}

fn forbid_if_tracked(relation: Option<Oid>, feature: &str, hint: &'static str) {
    if let Some(table) = relation.and_then(tracked_table) {
        let what = format!("{feature} is not supported for table {}", sql_name(table));
        unsupported(what, "A continuous aggregate uses the table, and would miss changes.", hint).raise();
    }
}

fn forbid_child(parent: Option<Oid>) {
    forbid_if_tracked(parent, "an inheritance child, or a foreign or unlogged partition", "Use an ordinary partition.");
}

fn collect(node: NodeRef, effects: &mut Vec<Effect>) -> Option<()> {
    match node.utility() {
        Utility::AlterTable(statement) => {
            let table = relation(field!(statement.relation))?;
            effects.extend(items!(statement.cmds, AlterTableCmd).filter_map(|command| alteration(table, command)));
        }
        // The coordinator logs for all nodes, and `drop_chunks` for itself.
        _ if is_here() => {}
        Utility::Drop(statement) => collect_drop(statement, effects),
        Utility::Grant(statement) => {
            for role in privileges::revoked_roles(statement) {
                let readable = Aggregate::all()
                    .into_iter()
                    .filter(|found| role != found.owner && privileges::can_read_token(role, found));
                effects.extend(readable.map(|aggregate| Effect::Revoked(aggregate, role)));
            }
        }
        Utility::Truncate(statement) => {
            let mut tables: Vec<_> =
                items!(statement.relations, RangeVar).filter_map(|name| relation(Some(name))).collect();
            if statement.behavior == DropBehavior::DROP_CASCADE {
                relations::add_referencing_tables(&mut tables);
            }
            effects.extend(tables.into_iter().map(Effect::Changed));
        }
        kind @ (Utility::CreateTable(statement) | Utility::CreateForeignTable(statement)) => {
            let is_logged = field!(statement.relation)?.relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT;
            if statement.partbound.is_null() || !is_logged || matches!(kind, Utility::CreateForeignTable(_)) {
                items!(statement.inhRelations, RangeVar).for_each(|parent| forbid_child(relation(Some(parent))));
            }
        }
        _ => {}
    }
    Some(())
}

fn alteration(table: Oid, command: Ref<pg_sys::AlterTableCmd>) -> Option<Effect> {
    use crate::pg::compat::alter_table::subtypes::*;
    let partition = child!(command.def).and_then(NodeRef::cast::<pg_sys::PartitionCmd>);
    let chunk = || partition.and_then(|partition| relation(field!(partition.name)));
    #[allow(non_upper_case_globals, reason = "PostgreSQL's names")]
    match command.subtype {
        AT_EnableTrig | AT_EnableReplicaTrig | AT_DisableTrig | AT_EnableTrigAll | AT_DisableTrigAll
        | AT_EnableTrigUser | AT_DisableTrigUser => {
            return tracked_table(table).map(|_| Effect::EnableTriggers(table));
        }
        _ if is_here() => {}
        AT_EnableRowSecurity | AT_DisableRowSecurity => return tracked_table(table).map(Effect::RowSecurityChanged),
        AT_AttachPartition if !validate::is_trackable(&relations::class(chunk()?)?) => forbid_child(Some(table)),
        AT_AttachPartition => return chunk().map(Effect::Attached),
        AT_DetachPartition if partition?.concurrent => {
            forbid_if_tracked(Some(table), "DETACH PARTITION CONCURRENTLY", "Omit CONCURRENTLY.")
        }
        AT_DetachPartition => return removal(chunk()?),
        AT_AddInherit => forbid_child(relation(child!(command.def)?.cast())),
        AT_SetUnLogged => forbid_if_tracked(Some(table), "SET UNLOGGED", "Drop the aggregate first."),
        AT_ChangeOwner => {
            let aggregate = Aggregate::of_part(table)?;
            // SAFETY: this command has a role.
            if unsafe { pg_sys::get_rolespec_oid(command.newowner, false) } != aggregate.owner {
                let detail = format!("The relation belongs to continuous aggregate {}.", aggregate.name());
                unsupported(
                    format!("cannot change the owner of {}", sql_name(table)),
                    detail,
                    "Change the owner of the aggregate.",
                )
                .raise();
            }
        }
        AT_AddColumn | AT_DropColumn | AT_AlterColumnType => return tracked_table(table).map(Effect::RowTypeChanged),
        AT_SetExpression => return Some(Effect::Changed(table)),
        _ => {}
    }
    None
}

/// Refuses a drop that would reach an aggregate, with its history, through one of the relations behind its view.
fn forbid_dropping_parts(statement: Ref<pg_sys::DropStmt>) {
    let named = match statement.removeType {
        ObjectType::OBJECT_TABLE | ObjectType::OBJECT_VIEW => Vec::from_iter(dropped(statement)),
        ObjectType::OBJECT_SCHEMA => {
            let names = nodes!(statement.objects).iter().filter_map(NodeRef::owned_string);
            let schemas = Vec::from_iter(names.filter_map(|name| lookup::schema(&name)));
            let parts = Aggregate::all().into_iter().flat_map(|aggregate| aggregate.parts());
            parts.filter(|part| schemas.contains(&lookup::relation_schema(*part))).collect()
        }
        _ => return,
    };
    for part in named.iter().copied() {
        if let Some(aggregate) = Aggregate::of_part(part).filter(|found| !named.contains(&found.view)) {
            OrochiError::OperationFailed {
                what: format!(
                    "cannot drop {} because continuous aggregate {} requires it",
                    sql_name(part),
                    aggregate.name()
                ),
                sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
                detail: "The drop would cascade to the aggregate and its history.".into(),
                hint: Some("Drop the aggregate instead."),
            }
            .raise();
        }
    }
}

fn collect_drop(statement: Ref<pg_sys::DropStmt>, effects: &mut Vec<Effect>) {
    if statement.cascades() {
        forbid_dropping_parts(statement);
    }
    match statement.removeType {
        ObjectType::OBJECT_TABLE => effects.extend(dropped(statement).filter_map(removal)),
        ObjectType::OBJECT_SCHEMA if !Aggregate::all().is_empty() => {
            let schemas: Vec<_> = items!(statement.objects, String).filter_map(|name| string!(name.sval)).collect();
            effects.extend(
                server::with_system_names(|| spi::column::<Oid>(STRAY_PARTITIONS, &[schemas.into()]))
                    .into_iter()
                    // Chunks are moved to their table's schema instead.
                    .filter(|partition| parts::table_of(*partition).is_none())
                    .filter_map(removal),
            );
        }
        ObjectType::OBJECT_TRIGGER => effects.extend(children!(statement.objects).into_iter().filter_map(|object| {
            let mut names = object.list_members();
            let name = names.pop()?.cast::<pg_sys::String>().and_then(|name| string!(name.sval))?;
            let trigger = triggers::of(qualified_relation(names)?).into_iter().find(|trigger| trigger.name == name)?;
            Some(Effect::TriggerDropped(trigger.aggregate))
        })),
        _ => {}
    }
    if statement.behavior == DropBehavior::DROP_CASCADE && !statement.concurrent {
        effects.extend(Aggregate::all().into_iter().rev().map(Effect::CleanUp));
    } else if statement.removeType == ObjectType::OBJECT_VIEW {
        // `pg_restore --clean` drops the triggers first, and then each part by name.
        effects.extend(
            dropped(statement)
                .filter_map(Aggregate::of_view)
                .filter(|found| triggers::are_installed(found))
                .map(Effect::CleanUp),
        );
    }
}

/// For a table or chunk whose rows have changed without row triggers.
pub(super) fn invalidate_relation(relation: Oid) {
    tracked_table(relation).inspect(|table| retention::invalidate_chunks(*table, &times(*table, relation).into()));
}

fn apply(effect: &Effect) {
    match effect {
        Effect::Changed(relation) => invalidate_relation(*relation),
        Effect::Attached(chunk) => {
            tracked_table(*chunk).inspect(|table| super::sealed::check_attached(*table, times(*table, *chunk)));
            invalidate_relation(*chunk);
        }
        Effect::RowTypeChanged(table) => {
            for aggregate in triggers::aggregates_on(*table).iter().filter(|found| found.shape().reads_whole_rows) {
                state::invalidate(aggregate, &Span::ALL.into(), None);
                state::invalidate_descendants(aggregate, Span::ALL);
            }
        }
        Effect::RowSecurityChanged(table) => super::row_security::follow(*table),
        Effect::Removed(table, times) => retention::invalidate_chunks(*table, &(*times).into()),
        Effect::Revoked(aggregate, role) if !privileges::can_read_token(*role, aggregate) => {
            state::replace_token(aggregate)
        }
        Effect::EnableTriggers(table) => triggers::enable(*table),
        Effect::Revoked(..) => {}
        Effect::TriggerDropped(aggregate) => state::invalidate(aggregate, &Span::ALL.into(), None),
        Effect::CleanUp(aggregate) if relations::class(aggregate.view).is_none() => {
            for part in aggregate.parts().into_iter().filter(|part| relations::class(*part).is_some()) {
                // The triggers depend on the log.
                let statement =
                    format!("DROP {} {}", object_name(part), if part == aggregate.log { "CASCADE" } else { "" });
                server::with_setting(c"client_min_messages", Some(c"warning"), || {
                    aggregate.as_owner(|| unobserved(|| spi::run(&statement)))
                });
            }
        }
        Effect::CleanUp(_) => {}
    }
}
