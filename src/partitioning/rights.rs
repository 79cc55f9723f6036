//! Privileges on the partitions of hypertables and distributed tables.
//!
//! A partition has its parent's owner, privileges and row security setting, so a role that can read the whole table can
//! dump it. A partition never exposes more than its parent: policies are not copied, and row security without a policy
//! denies all rows.

use super::parts;
use crate::pg::catalog::privileges;
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Node, NodeTag, Oid, RangeVar};
use crate::pg::{OpenRel, partition, server};
use pgrx::{Spi, pg_guard, spi};

/// Whether a statement may change rights on partitioned tables, or add partitions to them. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_GrantStmt | T_AlterTableStmt | T_CreateStmt | T_CreateForeignTableStmt)
}

/// The hypertable or distributed table of a name, if it is one.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn ours(name: *mut RangeVar) -> Option<Oid> {
    // SAFETY: the caller passes a name.
    unsafe { relation(name) }.filter(|table| parts::has_parts(*table))
}

/// The relation of a name; `None` if it is gone.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn relation(name: *mut RangeVar) -> Option<Oid> {
    let lock = pg_sys::NoLock as pg_sys::LOCKMODE;
    let if_there = pg_sys::RVROption::RVR_MISSING_OK;
    // SAFETY: the caller passes a name.
    let found = unsafe { pg_sys::RangeVarGetRelidExtended(name, lock, if_there, None, std::ptr::null_mut()) };
    (found != pg_sys::InvalidOid).then_some(found)
}

/// Those of our tables that a GRANT or REVOKE names.
unsafe fn granted(statement: &pg_sys::GrantStmt) -> Vec<Oid> {
    if statement.objtype != pg_sys::ObjectType::OBJECT_TABLE {
        return Vec::new();
    }
    match statement.targtype {
        // SAFETY: the caller passes a valid statement, whose objects are then names.
        pg_sys::GrantTargetType::ACL_TARGET_OBJECT => unsafe {
            pointers::<RangeVar>(statement.objects).into_iter().filter_map(|name| ours(name)).collect()
        },
        // Partitions need not be in the schema of their table.
        pg_sys::GrantTargetType::ACL_TARGET_ALL_IN_SCHEMA => {
            all().into_iter().filter(|table| parts::has_parts(*table)).collect()
        }
        _ => Vec::new(),
    }
}

/// A concurrent GRANT on one of these updates the same catalog rows, as happens in a parallel restore.
unsafe fn tables_of_granted_partitions(statement: &pg_sys::GrantStmt) -> Vec<Oid> {
    if statement.objtype != pg_sys::ObjectType::OBJECT_TABLE
        || statement.targtype != pg_sys::GrantTargetType::ACL_TARGET_OBJECT
    {
        return Vec::new();
    }
    // SAFETY: the objects of such a statement are names.
    let named = unsafe { pointers::<RangeVar>(statement.objects).into_iter().filter_map(|name| relation(name)) };
    named.flat_map(partition::ancestors).filter(|table| parts::has_parts(*table)).collect()
}

/// All hypertables and distributed tables of the database.
fn all() -> Vec<Oid> {
    let query = "SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_seclabel l ON l.objoid = c.oid
        WHERE l.classoid = 'pg_catalog.pg_class'::regclass AND l.objsubid = 0 AND l.provider IN ('orochi_hypertable', 'orochi_cluster') AND c.relkind = 'p' ORDER BY c.oid";
    let found: Result<Vec<Oid>, spi::Error> = server::as_user(server::current_user(), || {
        Spi::connect(|client| client.select(query, None, &[])?.filter_map(|row| row.get(1).transpose()).collect())
    });
    found.map_err(|error| OrochiError::Internal(error.to_string())).or_raise()
}

/// Keeps others from making partitions until this transaction has ended: they would not see what a GRANT changes. Who does not own the table gets no lock before PostgreSQL has executed the
/// statement.
///
/// # Safety
/// `statement` must be valid.
pub unsafe fn before_grant(statement: *const pg_sys::GrantStmt) {
    // PostgreSQL refuses the statement there.
    if server::in_recovery() {
        return;
    }
    // SAFETY: the caller's promise.
    for table in unsafe { granted(&*statement).into_iter().chain(tables_of_granted_partitions(&*statement)) } {
        if server::owns(table) {
            drop(OpenRel::table(table, pg_sys::ShareUpdateExclusiveLock));
        }
    }
}

/// Gives all partitions of a table its rights.
fn pass_on(table: Oid) {
    drop(OpenRel::table(table, pg_sys::ShareUpdateExclusiveLock));
    parts::of(table).into_iter().for_each(|partition| privileges::copy(table, partition));
}

/// Gives partitions the rights that the statement, one of those that [`may_concern`] names, has changed on their table, and those that it has added all of them.
///
/// # Safety
/// `statement` must be valid, and have been executed.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_statement(statement: *mut Node) {
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*statement).type_ {
            NodeTag::T_GrantStmt => granted(&*statement.cast()).into_iter().for_each(pass_on),
            NodeTag::T_AlterTableStmt => after_alter_table(&*statement.cast()),
            _ => {
                let create = &*statement.cast::<pg_sys::CreateStmt>();
                if !create.partbound.is_null()
                    && let Some(parent) = pointers::<RangeVar>(create.inhRelations).first()
                    && let Some(table) = ours(*parent)
                    && let Some(partition) = relation(create.relation)
                {
                    privileges::copy(table, partition);
                }
            }
        }
    }
}

/// # Safety
/// `statement` must be valid, and have been executed.
unsafe fn after_alter_table(statement: &pg_sys::AlterTableStmt) {
    use pg_sys::AlterTableType as Kind;
    const CHANGES: [Kind::Type; 5] = [
        Kind::AT_ChangeOwner,
        Kind::AT_EnableRowSecurity,
        Kind::AT_DisableRowSecurity,
        Kind::AT_ForceRowSecurity,
        Kind::AT_NoForceRowSecurity,
    ];
    // SAFETY: the caller's promise; the definition of a command has the type that belongs to its kind.
    unsafe {
        let commands = pointers::<pg_sys::AlterTableCmd>(statement.cmds);
        let attached = commands.iter().find(|command| (***command).subtype == Kind::AT_AttachPartition);
        let changed = commands.iter().any(|command| CHANGES.contains(&(**command).subtype));
        if statement.objtype != pg_sys::ObjectType::OBJECT_TABLE || !(changed || attached.is_some()) {
            return;
        }
        let Some(table) = ours(statement.relation) else { return };
        if changed {
            pass_on(table);
        } else if let Some(command) = attached
            && let Some(partition) = relation((*(**command).def.cast::<pg_sys::PartitionCmd>()).name)
        {
            privileges::copy(table, partition);
            partition::below(partition).into_iter().for_each(|partition| privileges::copy(table, partition));
        }
    }
}
