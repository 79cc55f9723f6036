//! Refuses dumps that would hold a part of the database, or rows from different snapshots.

use super::{Layout, layout};
use crate::clients::pg_dump;
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask, is_here};
use crate::cluster::ddl::utility::maintenance::name_of;
use crate::cluster::ddl::utility::named;
use crate::cluster::membership::changes::local_objects;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::{map, settings};
use crate::cluster::session::{hosted, large_objects};
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::pg::catalog::unsharded;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, c_string, child, field, items};
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, partition};
use pgrx::PgSqlErrorCode;
use std::ffi::{CStr, CString};

/// pg_dump calls this function only when it dumps the data of the whole database.
const WHOLE_DATABASE: &str = "orochi_internal.jobs_to_dump()";

/// This job belongs to the physical backups of a cluster, so a dump is complete without it.
const RESTORE_POINT_JOB: &CStr = c"orochi.restore_point_job";

thread_local! {
    static HAS_IMPORTED_SNAPSHOT: PerTransaction<bool> = PerTransaction::default();
}

pub fn unsupported(what: String, detail: &str, hint: &'static str) -> OrochiError {
    let sqlstate = PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED;
    OrochiError::OperationFailed { what, sqlstate, detail: detail.into(), hint: Some(hint) }
}

/// Called before SET TRANSACTION SNAPSHOT.
pub fn note_imported_snapshot() {
    PerTransaction::set(&HAS_IMPORTED_SNAPSHOT, true);
    // The first query would replace the snapshot with a cluster-wide one, which a single node does not need.
    if matches!(map::current(), Ok(Some(map)) if map.nodes.len() == 1) {
        server::set_for_transaction(c"orochi.consistent_reads", c"off");
    }
}

pub fn has_imported_snapshot() -> bool {
    PerTransaction::get(&HAS_IMPORTED_SNAPSHOT)
}

/// Decides how the dump that begins in this transaction sees the database.
pub fn choose_layout() -> Result<Layout, OrochiError> {
    let map = map::current().ok().flatten().filter(|_| !settings::dump_own_shards() && !server::binary_upgrade());
    match map {
        Some(map) if map.nodes.len() == 1 => Ok(Layout::Logical),
        Some(_) if !server::in_recovery() => require_one_snapshot().map(|()| Layout::Logical),
        _ => Ok(Layout::Physical),
    }
}

fn require_one_snapshot() -> Result<(), OrochiError> {
    let has_exported = state::has_exported_snapshots();
    let (detail, hint) = if has_exported || has_imported_snapshot() {
        ("An exported snapshot covers one node only.", "Run pg_dump without --jobs and --snapshot.")
    } else if snapshot::isolation() != Isolation::Transaction {
        ("A dump of several nodes needs REPEATABLE READ.", "Run pg_dump without --serializable-deferrable.")
    } else if !settings::consistent_reads() {
        ("orochi.consistent_reads is off.", "Set PGOPTIONS='-c orochi.consistent_reads=on'.")
    } else {
        server::set_for_transaction(c"orochi.lazy_snapshots", c"off");
        return Ok(());
    };
    Err(unsupported("cannot dump all nodes from one snapshot".into(), detail, hint))
}

pub fn check_statement(statement: NodeRef, text: &CStr) -> Result<(), OrochiError> {
    if settings::dump_own_shards() || server::binary_upgrade() || is_here() {
        return Ok(());
    }
    if layout() == Some(Layout::Logical) {
        return if text.to_string_lossy().contains(WHOLE_DATABASE) { check_other_nodes() } else { Ok(()) };
    }
    let check_shard = |shard| definition::table_of_shard(shard).map_or(Ok(()), require_all_shards);
    match statement.utility() {
        Utility::Copy(copy) if !copy.is_from && !copy.relation.is_null() => {
            check_shard(named::relation(field!(copy.relation)))
        }
        // With --inserts.
        Utility::DeclareCursor(cursor) if c_string!(cursor.portalname) == Some(c"_pg_dump_cursor") => {
            let query = child!(cursor.query).and_then(NodeRef::as_query);
            query.into_iter().flat_map(|query| query.entries()).try_for_each(|entry| check_shard(entry.relid))
        }
        // pg_dump locks every table that it dumps, even one without a local shard. The name catches versions with unknown queries.
        Utility::Lock(lock) if layout().is_some() || pg_dump::has_application_name() => {
            items!(lock.relations, RangeVar).try_for_each(|name| require_all_shards(named::relation(name)))
        }
        _ => Ok(()),
    }
}

fn require_all_shards(table: Oid) -> Result<(), OrochiError> {
    let Some(Distribution::Hash { shards, .. }) = Distribution::of(table) else { return Ok(()) };
    let here = match definition::has_own_shards(table) {
        true => partition::own(OpenRel::table(table, LockMode::AccessShare).rel()).len(),
        false if unsharded::is_remote(table) => 0,
        false => return Ok(()),
    };
    if here >= shards as usize {
        return Ok(());
    }
    Err(unsupported(
        format!(
            "a dump of this server would contain only a part of distributed table {}",
            name_of(table).unwrap_or_default()
        ),
        &format!("The server has {here} of its {shards} shards."),
        "Dump the table itself on the primary of a running node. To dump only this server's shards, set PGOPTIONS='-c orochi.dump_own_shards=on'.",
    ))
}

fn check_other_nodes() -> Result<(), OrochiError> {
    let is_dumped = [hosted::in_scope().is_some(), large_objects::cluster().is_some()];
    let [jobs, objects] = is_dumped.map(|is_dumped| if is_dumped { c"true" } else { c"false" });
    require_no_local_objects([RESTORE_POINT_JOB, jobs, objects, c""])
}

/// For a dump whose patterns have matched some schemas, given as a JSON array of names.
pub fn check_schemas(schemas: &str) -> Result<(), OrochiError> {
    require_no_local_objects([c"", c"true", c"true", &CString::new(schemas).unwrap_or_default()])
}

fn require_no_local_objects(parameters: [&CStr; 4]) -> Result<(), OrochiError> {
    let Some(nodes) = AllNodes::connect()?.filter(|_| !local_objects::are_ignored()) else { return Ok(()) };
    let parameters = parameters.map(|parameter| Some(parameter.into()));
    nodes.others().try_for_each(|link| match ask(link, local_objects::QUERY, &parameters)?.pop() {
        None => Ok(()),
        Some(names) => Err(unsupported(
            format!("the dump would lack the local objects of node {}", link.node().id),
            &format!("Only that node has {names}."),
            "Run pg_dump on that node, or omit them with PGOPTIONS='-c orochi.ignore_local_objects=on'.",
        )),
    })
}
