//! Reconciles shared state when a node returns from an older backup, or leaves.

use super::{attempt, is_reference, lock_ddl, named_tables, write_pause};
use crate::cluster::ddl::ddl_propagation::{ask_rows, here};
use crate::cluster::ddl::recreate::definitions::DEFINITIONS;
use crate::cluster::ddl::recreate::{canonical, table_ddl};
use crate::cluster::ddl::utility::maintenance::name_of;
use crate::cluster::membership::changes::{connect_to_node, refuse};
use crate::cluster::metadata::definition::{Distribution, PROVIDER};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::moves::relocation;
use crate::cluster::sequences;
use crate::cluster::sequences::ddl::Sequence;
use crate::cluster::sequences::ddl::placement::{self, Departure};
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::cluster::transport::{self, Link};
use crate::pg::catalog::label;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical;
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::PgSqlErrorCode;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const ADVANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Warns of schema differences, copies the reference tables from another node, and advances this node's sequences.
pub fn restored_node() -> Result<(), OrochiError> {
    if snapshot::isolation() != Isolation::Statement {
        let what = "cannot update a restored node at this isolation level".into();
        return Err(OrochiError::Unsupported { what, hint: Some("Use READ COMMITTED.") });
    }
    let nodes = lock_ddl()?;
    let Some(source) = nodes.others().next() else { return Ok(()) };
    let tables = named_tables();
    compare_tables(source, &tables)?;
    compare_definitions(source)?;
    write_pause::begin(&nodes.map, Vec::new())?;
    for (table, name) in tables.iter().filter(|(table, _)| is_reference(*table)) {
        warn_on_error(&format!("copy reference table {name}"), || {
            owner_code::confine_table(*table, || copy_reference_table(source.node().id, *table, name))
        });
    }
    for oid in sequences::ddl::shared() {
        warn_on_error(&format!("advance sequence {}", name_of(oid).unwrap_or_default()), || {
            let links: Vec<_> = nodes.map.others().map(|node| transport::to(node.id).or_raise()).collect();
            let sequence = Sequence::read_shared(oid);
            if links.first().is_some_and(|source| sequence.reconcile_counter(&nodes.map, source)) {
                return;
            }
            // Only the rows show which values this node returned after its backup.
            let position = sequence.position_in_columns(sequence.position(links.iter().map(|link| &**link)));
            here(|| spi::run(&sequence.advance(nodes.map.me, position)));
        });
    }
    Ok(())
}

/// Advances a remaining node's sequences beyond those of a leaving one, so that a later dump continues after all values in use.
pub fn leaving_node(node: NodeId) -> Result<(), OrochiError> {
    let (map, shared) = (map::current()?.unwrap_or_default(), sequences::ddl::shared());
    let mut remaining = map.nodes.iter().filter(|other| other.id != node && !shared.is_empty());
    // One transaction for each sequence cannot deadlock with clients.
    let Some((heir, session)) = remaining.find_map(|other| Some((other.id, connect_to_node(other).ok()?))) else {
        return Ok(());
    };
    let link = || (node != map.me).then(|| transport::to(node).or_raise());
    let is_reachable = subtransaction::attempt(link).is_ok();
    match is_reachable {
        true => placement::evacuate(&map, node, Departure::Removal)?,
        false => {
            warn_on_error("replace lost sequences", || placement::evacuate(&map, node, Departure::Loss).or_raise())
        }
    }
    for oid in shared.into_iter().filter(|oid| sequences::home::node_of(*oid).is_none()) {
        warn_on_error(&format!("advance sequence {}", name_of(oid).unwrap_or_default()), || {
            let sequence = Sequence::read_shared(oid);
            let position = match is_reachable {
                true => sequence.position(link().as_deref().into_iter()),
                false => sequence.position_in_columns(sequence.position(std::iter::empty())),
            };
            let (run, statements) =
                (c"SELECT orochi_internal.run_here($1, 'pg_catalog')", sequence.advance(heir, position));
            if let Err(failure) = session.query(run, &[&statements], Instant::now() + ADVANCE_TIMEOUT) {
                refuse(failure.message, PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE, "", None).raise();
            }
        });
    }
    Ok(())
}

/// An object that differs between the nodes must not keep the others from being updated.
fn warn_on_error(operation: &str, body: impl FnOnce()) {
    if let Err(failure) = attempt(body) {
        pgrx::warning!("could not {operation}: {}", failure.message);
    }
}

/// The statements that define each object, by its name.
type Schema = BTreeMap<String, Vec<String>>;

fn ask_schema(link: &Link, query: &str) -> Result<Schema, OrochiError> {
    let mut schema = Schema::new();
    for [name, statement] in ask_rows(link, query, &[])?.into_iter().filter_map(|row| <[String; 2]>::try_from(row).ok())
    {
        schema.entry(name).or_default().push(statement);
    }
    Ok(schema)
}

fn warn_of_differences(node: NodeId, own: &Schema, theirs: &Schema, show_statements: bool) {
    for name in theirs.keys().filter(|name| !own.contains_key(*name)) {
        pgrx::warning!("{name} exists on node {node}, but not on this node");
    }
    let only = |these: &[String], those: &[String]| {
        these.iter().filter(|text| !those.contains(text)).map(String::as_str).collect::<Vec<_>>().join("; ")
    };
    for (name, own) in own {
        match theirs.get(name) {
            None => pgrx::warning!("{name} exists on this node, but not on node {node}"),
            Some(theirs) if canonical::statements(theirs) == canonical::statements(own) => {}
            Some(theirs) if show_statements => {
                pgrx::warning!(
                    "{name} differs from node {node}: only here [{}], only there [{}]",
                    only(own, theirs),
                    only(theirs, own)
                )
            }
            Some(_) => pgrx::warning!("{name} differs from node {node}"),
        }
    }
}

fn compare_tables(source: &Link, tables: &[(Oid, String)]) -> Result<(), OrochiError> {
    let query =
        "SELECT 'table ' || table_name, orochi_internal.table_statements(table_name) FROM orochi.distributed_tables";
    let own = tables.iter().map(|(table, name)| (format!("table {name}"), table_ddl::description(*table))).collect();
    warn_of_differences(source.node().id, &own, &ask_schema(source, query)?, true);
    Ok(())
}

/// Password verifiers are left out: each node salts its own.
fn compare_definitions(source: &Link) -> Result<(), OrochiError> {
    let query =
        format!("SELECT name, regexp_replace(definition, 'SCRAM-SHA-256[^'']*', '', 'g') FROM ({DEFINITIONS}) d");
    let own = Schema::from_iter(spi::rows(&query, &[], |row| Some((row.value(1), Vec::from_iter(row.get(2))))));
    warn_of_differences(source.node().id, &own, &ask_schema(source, &query)?, false);
    Ok(())
}

/// Replaces this node's rows, without firing triggers, rules or foreign key actions.
fn copy_reference_table(source: NodeId, table: Oid, name: &str) {
    const TRIGGERS: &str = "SELECT string_agg(format('ALTER TABLE %s %s %s %I;', $1::regclass,
            CASE WHEN NOT $2 THEN 'DISABLE' WHEN state = 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END, kind, name), '')
        FROM (SELECT 'TRIGGER', tgname, tgenabled FROM pg_trigger WHERE tgrelid = $1
            UNION ALL SELECT 'RULE', rulename, ev_enabled FROM pg_rewrite WHERE ev_class = $1) o (kind, name, state) WHERE state IN ('A', 'R')";
    let [disable, enable] = [false, true].map(|enabled| spi::one::<String>(TRIGGERS, &[table.into(), enabled.into()]));
    // Without its label, writes to the table stay on this node. No other transaction sees that.
    label::set(table, 0, PROVIDER, None);
    OpenRel::table(table, LockMode::RowExclusive).rel().invalidate();
    server::next_command();
    server::with_setting(c"session_replication_role", Some(c"replica"), || {
        disable.iter().for_each(|statements| spi::run(statements));
        owner_code::restricted_statement(|| logical::unpublished(|| spi::run(&format!("DELETE FROM {name}"))));
        enable.iter().for_each(|statements| spi::run(statements));
    });
    relocation::fetch_table(source, table).or_raise();
    Distribution::Reference.set(table);
}
