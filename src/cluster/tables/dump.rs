//! pg_dump reads a partitioned table partition by partition, and finds only the shards of its node. Such a dump must not pass for one of the table.

use super::named;
use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::shard_pruning::Shards;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::{partition, session_settings};
use crate::settings;
use pgrx::PgSqlErrorCode;
use pgrx::pg_sys::{self, Node, NodeTag, Oid};
use std::ffi::CStr;

/// Refuses the statements by which pg_dump would read a part of a table.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn check(node: *mut Node) -> Result<(), OrochiError> {
    if settings::dump_own_shards() {
        return Ok(());
    }
    // SAFETY: the caller's promise; the tag says which type the node has, and the query of a cursor is analysed.
    unsafe {
        match (*node).type_ {
            NodeTag::T_CopyStmt => {
                let copy = &*node.cast::<pg_sys::CopyStmt>();
                if copy.is_from || copy.relation.is_null() {
                    Ok(())
                } else {
                    check_part(named::relation(copy.relation))
                }
            }
            // With --inserts.
            NodeTag::T_DeclareCursorStmt => {
                let cursor = &*node.cast::<pg_sys::DeclareCursorStmt>();
                let is_dump = CStr::from_ptr(cursor.portalname) == c"_pg_dump_cursor";
                let entries = pointers::<pg_sys::RangeTblEntry>((*cursor.query.cast::<pg_sys::Query>()).rtable);
                entries.into_iter().filter(|_| is_dump).try_for_each(|entry| check_part((*entry).relid))
            }
            // Of a table without a shard here it reads nothing, and it would not show a warning.
            NodeTag::T_LockStmt if session_settings::get(c"application_name") == "pg_dump" => {
                let tables = pointers((*node.cast::<pg_sys::LockStmt>()).relations)
                    .into_iter()
                    .map(|name| named::relation(name));
                tables.filter(|table| is_spread(*table) && partition::leaves(*table).is_empty()).try_for_each(refuse)
            }
            _ => Ok(()),
        }
    }
}

fn check_part(relation: Oid) -> Result<(), OrochiError> {
    partition::topmost(relation).filter(|table| is_spread(*table)).map_or(Ok(()), refuse)
}

fn refuse(table: Oid) -> Result<(), OrochiError> {
    Err(OrochiError::NotDone {
        what: format!("a dump of this node would have only a part of distributed table {}", name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "pg_dump reads shard by shard, and some lie on other nodes.".into(),
        hint: Some(
            "COPY of the table itself writes all rows. To dump each node's own, set PGOPTIONS='-c orochi.dump_own_shards=on'.",
        ),
    })
}

/// Whether other nodes have shards of a table.
fn is_spread(table: Oid) -> bool {
    let Ok(Some(map)) = map::current() else { return false };
    let Some(Distribution::Hash { group, .. }) = Distribution::of(table) else { return false };
    Shards::All.nodes(&map, &group).iter().any(|node| *node != map.me)
}

fn name(table: Oid) -> String {
    super::maintenance::name_of(table).unwrap_or_default()
}
