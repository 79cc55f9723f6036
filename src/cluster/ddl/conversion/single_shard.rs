//! Single-shard tables: distributed tables without a distribution column.
//!
//! Most are [`unsharded`]. Hypertables and the tables of version 0.3.0 are hash-partitioned by a constant into one shard.

use super::{distribute, pending_keys};
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::group::GroupRequest;
use crate::cluster::ddl::unsharded;
use crate::cluster::ddl::utility::named;
use crate::cluster::ddl::utility::views::Reads;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::partitioning::parts::statements::Next;
use crate::partitioning::sys::repartition::cached_key;
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::node::parse_tree::Subcommand;
use crate::pg::node::{NodeRef, field};
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::Oid;
use crate::pg::storage::locks::lock_relation;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::prelude::*;

/// Executes a statement that may create a unique or exclusion index on a single-shard table; false for any other. PostgreSQL would
/// require the partition key in the index.
#[pg_guard]
pub extern "C-unwind" fn execute_with_any_keys(statement: UtilityPlan, next: &Next) -> bool {
    let Some((table, lock)) = indexed_table(statement.node()) else { return false };
    // A table that another node is creating here has no label yet.
    let may_be_one = match Distribution::of(table) {
        Some(distribution) => matches!(distribution, Distribution::Hash { shards: 1, .. }),
        None => partition::is_by_hash(table),
    };
    if !may_be_one || unsharded::is(table) || server::in_recovery() || !server::owns(table) {
        return false;
    }
    lock_relation(table, lock);
    let members = partition::family(table, lock);
    let mut tables = definition::shard_parents(table);
    tables.retain(|table| {
        OpenRel::locked(*table).is_some_and(|open| HashKey::of(open.rel()).is_some_and(|key| key.column() == 0))
    });
    if tables.is_empty() {
        return false;
    }
    cached_key::without_columns(&tables, || next.run(statement));
    // A shard may have cached its partition constraint meanwhile.
    members.into_iter().filter_map(OpenRel::locked).for_each(|member| member.rel().invalidate());
    true
}

/// The table on which a statement may create such an index, and the lock that it takes.
fn indexed_table(statement: NodeRef) -> Option<(Oid, LockMode)> {
    if let Some(index) = statement.as_create_index() {
        return (index.unique && !index.concurrent).then(|| (named::relation(field!(index.relation)), LockMode::Share));
    }
    let alter = statement.as_alter_table()?;
    let name = alter.commands().find_map(|command| match command.kind() {
        Subcommand::AddColumn(_) | Subcommand::AlterColumnType(_) | Subcommand::SetExpression => field!(alter.relation),
        Subcommand::AddConstraint(constraint) if constraint.has_index() => field!(alter.relation),
        Subcommand::AttachPartition(attach) => field!(attach.name),
        _ => None,
    })?;
    Some((named::relation(name), LockMode::AccessExclusive))
}

const TABLES: &str = "SELECT oid FROM pg_class c WHERE relnamespace = $1 AND relkind IN ('r', 'p') AND NOT relispartition AND oid >= 16384
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') ORDER BY oid";
const MATERIALIZED_VIEWS: &str = "SELECT oid FROM pg_class c WHERE relnamespace = $1 AND relkind = 'm'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') ORDER BY oid";

/// Makes all local tables of a schema co-located single-shard tables, and returns them.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi.distribute_schema(schema_name regnamespace, colocate_with text DEFAULT 'default') RETURNS SETOF regclass
    LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
COMMENT ON FUNCTION orochi.distribute_schema(regnamespace, text) IS 'converts all local tables of a schema to single-shard tables, and returns them';
"#)]
fn distribute_schema(schema_name: Option<Oid>, colocate_with: NotNull<&str>) -> SetOfIterator<'static, RegClass> {
    server::forbid_if_read_only(c"orochi.distribute_schema()");
    let schema = schema_name.ok_or_else(|| OrochiError::NullArgument { argument: "schema_name".into() }).or_raise();
    let mut request = GroupRequest::new(None, colocate_with.0);
    let tables = server::with_system_names(|| {
        let mut tables = spi::column::<Oid>(TABLES, &[schema.into()]);
        tables.retain(|table| Distribution::of(*table).is_none());
        tables.iter().for_each(|table| server::require_owner_of(*table));
        let nodes = if tables.is_empty() { None } else { AllNodes::begin().or_raise() };
        tables.iter().for_each(|table| distribute::lock_local(*table));
        let mut tables = in_dependency_order(tables);
        // A hypertable takes the parts of its continuous aggregates along.
        for table in tables.iter().filter(|table| Distribution::of(**table).is_none()) {
            distribute::distribute(*table, None, &request, nodes.as_ref());
            request.table = Some(*table);
        }
        tables.iter().for_each(|table| pending_keys::forbid(*table));
        for view in spi::column::<Oid>(MATERIALIZED_VIEWS, &[schema.into()]) {
            if unsharded::are_supported()
                && Distribution::of(view).is_none()
                && server::owns(view)
                && Reads::of(view).own.is_none()
            {
                distribute::distribute(view, None, &request, AllNodes::begin().or_raise().as_ref());
                tables.push(view);
            }
        }
        tables
    });
    SetOfIterator::new(tables.into_iter().map(RegClass))
}

/// Each comes after the tables that its policies and rules use and, cycles apart, after those that it references.
fn in_dependency_order(tables: Vec<Oid>) -> Vec<Oid> {
    const READ: &str =
        "SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid <> ALL ($1) AND (classid, objid) IN (
        SELECT tableoid, oid FROM pg_policy WHERE polrelid = ANY ($1) UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = ANY ($1))";
    const REFERENCED: &str = "SELECT confrelid FROM pg_constraint WHERE conrelid = $1 AND confrelid NOT IN (0, $1)";
    let (mut waiting, mut ordered) = (Vec::new(), Vec::new());
    for table in tables {
        waiting.push((
            table,
            [
                spi::column::<Oid>(READ, &[unsharded::hierarchy(table).into()]),
                spi::column::<Oid>(REFERENCED, &[table.into()]),
            ],
        ));
    }
    let mut remaining: std::collections::HashSet<_> = waiting.iter().map(|(table, _)| *table).collect();
    while !waiting.is_empty() {
        let is_blocked = |needed: &Vec<Oid>| needed.iter().any(|table| remaining.contains(table));
        let next = (0..waiting.len()).min_by_key(|position| waiting[*position].1.each_ref().map(is_blocked));
        let (table, _) = waiting.remove(next.unwrap_or(0));
        remaining.remove(&table);
        ordered.push(table);
    }
    ordered
}
