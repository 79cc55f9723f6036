//! `ONLY t` in DDL, TRUNCATE and LOCK. To users a distributed table has no children, so ONLY must not exclude its shards.

use super::named;
use crate::cluster::definition::{self, Distribution};
use crate::cluster::map;
use crate::cluster::tables::ddl_propagation;
use crate::pg::compat::pointers;
use crate::pg::pg_sys::{self, AlterTableType, ConstrType, Node, NodeTag, PlannedStmt, RangeVar};
use crate::pg::server;

/// Whether a statement can have ONLY. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_AlterTableStmt | T_IndexStmt | T_RenameStmt | T_TruncateStmt | T_LockStmt | T_VacuumStmt)
}

/// The statement, or a copy without ONLY before distributed tables.
///
/// # Safety
/// `statement` must be a valid utility statement.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn include_shards(statement: *mut PlannedStmt) -> *mut PlannedStmt {
    let is_internal = ddl_propagation::is_here() && !ddl_propagation::is_for_user() || server::binary_upgrade();
    // SAFETY: the original may be cached, so only its copy is changed.
    unsafe {
        let node = (*statement).utilityStmt;
        // A dump of a single server creates an index ON ONLY the table, and then attaches the index of each shard.
        let is_restored =
            || with_only(node).iter().any(|name| crate::cluster::tables::dump::is_restored(named::relation(*name)));
        if is_internal
            || with_only(node).is_empty()
            || creates_index(node) && !matches!(map::current(), Ok(Some(_))) && !is_restored()
        {
            return statement;
        }
        let copy = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
        with_only((*copy).utilityStmt).into_iter().for_each(|name| (*name).inh = true);
        copy
    }
}

/// The distributed tables that a statement names with ONLY.
///
/// # Safety
/// `node` must be a valid utility statement.
unsafe fn with_only(node: *mut Node) -> Vec<*mut RangeVar> {
    // SAFETY: the tag proves each cast, and null names are skipped.
    unsafe {
        let mut names = match (*node).type_ {
            NodeTag::T_AlterTableStmt => vec![(*node.cast::<pg_sys::AlterTableStmt>()).relation],
            NodeTag::T_IndexStmt => vec![(*node.cast::<pg_sys::IndexStmt>()).relation],
            NodeTag::T_RenameStmt => vec![(*node.cast::<pg_sys::RenameStmt>()).relation],
            NodeTag::T_TruncateStmt => pointers((*node.cast::<pg_sys::TruncateStmt>()).relations),
            NodeTag::T_LockStmt => pointers((*node.cast::<pg_sys::LockStmt>()).relations),
            NodeTag::T_VacuumStmt => {
                let tables = pointers::<pg_sys::VacuumRelation>((*node.cast::<pg_sys::VacuumStmt>()).rels);
                tables.into_iter().map(|table| (*table).relation).collect()
            }
            _ => Vec::new(),
        };
        names.retain(|name| {
            !name.is_null()
                && !(**name).inh
                && matches!(Distribution::of(named::relation(*name)), Some(Distribution::Hash { .. }))
                && definition::has_own_shards(named::relation(*name))
        });
        names
    }
}

/// # Safety
/// `node` must be a valid utility statement.
unsafe fn creates_index(node: *mut Node) -> bool {
    const WITH_INDEX: [ConstrType::Type; 3] =
        [ConstrType::CONSTR_PRIMARY, ConstrType::CONSTR_UNIQUE, ConstrType::CONSTR_EXCLUSION];
    // SAFETY: the tag proves the cast, and the definition of ADD CONSTRAINT is a `Constraint`.
    unsafe {
        if (*node).type_ != NodeTag::T_AlterTableStmt {
            return (*node).type_ == NodeTag::T_IndexStmt;
        }
        pointers::<pg_sys::AlterTableCmd>((*node.cast::<pg_sys::AlterTableStmt>()).cmds).into_iter().any(|command| {
            (*command).subtype == AlterTableType::AT_AddConstraint
                && WITH_INDEX.contains(&(*(*command).def.cast::<pg_sys::Constraint>()).contype)
        })
    }
}
