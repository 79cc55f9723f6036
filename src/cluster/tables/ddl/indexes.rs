//! CREATE INDEX CONCURRENTLY on distributed tables, reference tables and hypertables.
//!
//! A partitioned table gets an index that is not valid, on one node after the other: who held the table on two would deadlock with writers, which lock their own
//! node first. Each node builds it on its partitions, and a last transaction makes it valid everywhere: no node may rely on a unique index for which another has found duplicates.

use super::maintenance::{self, Maintenance};
use super::{generated_names, named};
use crate::cluster::definition::{self, Distribution};
use crate::cluster::tables::conversion::obstacles;
use crate::cluster::tables::ddl_propagation::{self, AllNodes};
use crate::cluster::tables::recreate::table_ddl;
use crate::cluster::tables::unsharded;
use crate::cluster::tables::{SYSTEM, TARGET};
use crate::cluster::{connection, map};
use crate::pg::catalog::{label, operator_schemas};
use crate::pg::error::done;
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::{self, partition_index};
use crate::pg::pg_sys::{self, IndexStmt, Oid, PlannedStmt, ProcessUtilityContext};
use crate::pg::storage::locks::Lock;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use pgrx::spi::quote_literal;
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

const COMMAND: &CStr = c"CREATE INDEX CONCURRENTLY";

/// Executes a CREATE INDEX CONCURRENTLY if it is about such a table; true if it is done.
///
/// # Safety
/// The arguments must be those of the hook for utility statements, and the statement that one.
#[pg_guard]
pub unsafe extern "C-unwind" fn create(
    statement: *mut PlannedStmt,
    text: *const c_char,
    context: ProcessUtilityContext::Type,
) -> bool {
    // SAFETY: the caller's promise. Whoever commits below has refused to be in a transaction block first.
    error_fields::keep(|| unsafe {
        let asked = &*(*statement).utilityStmt.cast::<IndexStmt>();
        let table = named::relation(asked.relation);
        let distribution = Distribution::of(table);
        let is_hypertable = label::get(table, 0, label::HYPERTABLE).is_some();
        let is_whole = distribution == Some(Distribution::Reference) || unsharded::is(table);
        let is_ours = match distribution {
            _ if is_whole => !maintenance::is_for_one(text) && map::current().or_raise().is_some(),
            // Older nodes do not create the indexes of partitioned shards.
            Some(_) => {
                (*asked.relation).inh
                    && (!is_hypertable || map::cluster_version() >= map::Version::V2)
                    && definition::has_own_shards(table)
            }
            None => (*asked.relation).inh && is_hypertable && partition::below(table) == partition::leaves(table),
        };
        if !is_ours || ddl_propagation::is_here() {
            return false;
        }
        server::forbid_if_read_only(COMMAND);
        pg_sys::PreventInTransactionBlock(context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL, COMMAND.as_ptr());
        server::require_owner_of(table);
        match distribution {
            _ if is_whole => create_whole(statement, text, table).or_raise(),
            _ if maintenance::is_for_one(text) && !asked.idxname.is_null() => {
                partition_index::build(pg_sys::get_relname_relid(asked.idxname, pg_sys::get_rel_namespace(table)));
            }
            _ => create_partitioned(statement, text, table, distribution.is_some()).or_raise(),
        }
        true
    })
}

/// On a reference or unsharded table: PostgreSQL's own statement, here and then on the others.
///
/// # Safety
/// As for [`create`], outside of a transaction block.
unsafe fn create_whole(statement: *mut PlannedStmt, text: *const c_char, table: Oid) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let is_unnamed = (*(*statement).utilityStmt.cast::<IndexStmt>()).idxname.is_null();
        // Fails if a node is away, before anything is made.
        AllNodes::connect()?;
        let Some(index) = define(statement, text, table, LockMode::ShareUpdateExclusive) else { return Ok(()) };
        if is_unnamed {
            server::with_snapshot(|| generated_names::avoid_other_nodes(index))?;
        }
        let elsewhere = building(index);
        pg_sys::MemoryContextSwitchTo(pg_sys::PortalContext);
        // Without the rows, this node cannot tell whether the index is valid.
        let set_valid = |is_valid| {
            if unsharded::is_remote(table) {
                server::with_snapshot(|| {
                    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
                    if open.rel().index_oids().contains(&index) {
                        let cache = pg_sys::SysCacheIdentifier::INDEXRELID;
                        partition::stand_in::change_row(
                            pg_sys::IndexRelationId,
                            cache,
                            index,
                            |form: &mut pg_sys::FormData_pg_index| form.indisvalid = is_valid,
                        );
                        open.rel().invalidate();
                    }
                })
            }
        };
        pg_sys::CommandCounterIncrement();
        set_valid(false);
        partition_index::commit_and_go_on();
        elsewhere.execute().map(|()| set_valid(true))
    }
}

/// # Safety
/// As for [`create_whole`].
unsafe fn create_partitioned(
    statement: *mut PlannedStmt,
    text: *const c_char,
    table: Oid,
    is_distributed: bool,
) -> Result<(), OrochiError> {
    let nodes = if is_distributed { AllNodes::begin()? } else { None };
    // SAFETY: the caller's promise; a copy of the statement is changed.
    let made = unsafe {
        let statement = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
        let only = &mut *(*statement).utilityStmt.cast::<IndexStmt>();
        (only.concurrent, (*only.relation).inh) = (false, false);
        define(statement, text, table, LockMode::ShareRowExclusive)
    };
    let Some(index) = made else { return Ok(()) };
    // SAFETY: the statement is a CREATE INDEX, of which only a copy has been executed.
    if is_distributed && unsafe { (*(*statement).utilityStmt.cast::<IndexStmt>()).idxname.is_null() } {
        generated_names::avoid_other_nodes(index)?;
    }
    // Tells health() that the invalid index is being built.
    let in_progress = Lock::object(pg_sys::IndexRelationId, index);
    in_progress.acquire_for_session(LockMode::AccessShare);
    // Without partitions it would be valid at once.
    partition_index::prepare(index)?;
    let others: Vec<_> = nodes.map_or_else(Vec::new, |nodes| nodes.others().map(|link| link.node().id).collect());
    let elsewhere = (!others.is_empty()).then(|| building(index));
    if !others.is_empty() {
        done(server::with_system_names(|| obstacles::check(table, 1, &TARGET)));
        let only = server::with_portable_settings(|| {
            let query = "SELECT concat(pg_get_indexdef($1), '; ALTER INDEX ' || $1::regclass || ' SET TABLESPACE ' || quote_ident(spcname))
                FROM pg_class c LEFT JOIN pg_tablespace s ON s.oid = reltablespace WHERE c.oid = $1";
            Spi::get_one_with_args::<String>(query, &[index.into()])
        });
        let only = operator_schemas::wrap(index, done(only).unwrap_or_default());
        let only = format!("{only}; {}", validating(index, false));
        for node in others {
            // SAFETY: the caller's promise; nothing is open.
            unsafe { partition_index::commit_and_go_on() };
            let link = connection::to(node)?;
            ddl_propagation::run_on(&link, &only, SYSTEM)?;
        }
    }
    // SAFETY: as above.
    unsafe { partition_index::build(index) };
    elsewhere.iter().try_for_each(Maintenance::execute)?;
    in_progress.release_with_transaction(LockMode::AccessShare);
    server::with_snapshot(|| {
        let nodes = if is_distributed { AllNodes::begin()? } else { None };
        partition_index::set_valid(index, true)?;
        let Some(nodes) = nodes else { return Ok(()) };
        nodes.run(&validating(index, true), SYSTEM)?;
        table_ddl::compare(&nodes, table)
    })
}

/// Has PostgreSQL execute the statement on this node. The index that it has made; none if IF NOT EXISTS has found one.
///
/// # Safety
/// As for [`create_whole`]; `lock` must conflict with itself, so that the new index is nobody else's.
unsafe fn define(statement: *mut PlannedStmt, text: *const c_char, table: Oid, lock: LockMode) -> Option<Oid> {
    let before = OpenRel::owned(table, lock).rel().index_oids();
    let context = ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
    // SAFETY: the caller's promise; CREATE INDEX has no parameters and gives no rows.
    ddl_propagation::here(|| unsafe {
        pg_sys::ProcessUtility(
            statement,
            text,
            true,
            context,
            null_mut(),
            null_mut(),
            pg_sys::None_Receiver,
            null_mut(),
        );
    });
    OpenRel::table(table, LockMode::AccessShare).rel().index_oids().into_iter().find(|index| !before.contains(index))
}

/// What has other nodes build an index of this one.
fn building(index: Oid) -> Maintenance {
    // SAFETY: the index is there, for its table is locked; the text is terminated.
    let text = server::with_portable_settings(|| unsafe { CStr::from_ptr(pg_sys::pg_get_indexdef_string(index)) });
    Maintenance::needed(text.to_string_lossy().replacen(" INDEX ", " INDEX CONCURRENTLY ", 1))
}

/// What tells another node whether an index is valid.
fn validating(index: Oid, is_valid: bool) -> String {
    let name = quote_literal(maintenance::name_of(index).unwrap_or_default());
    format!("SELECT orochi_internal.set_index_valid({name}, {is_valid})")
}

/// Says whether queries may rely on an index of a partitioned table of the caller's, for the node that has it built.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.set_index_valid(index_name regclass, is_valid boolean) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn set_index_valid(index_name: RegClass, is_valid: bool) {
    server::forbid_if_read_only(c"orochi_internal.set_index_valid()");
    if is_valid { partition_index::set_valid(index_name.0, true) } else { partition_index::prepare(index_name.0) }
        .or_raise();
}
