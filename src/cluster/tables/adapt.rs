//! Adapts propagated DDL on the receiving node, leaving out objects that are local to the coordinator.

use super::added;
use super::named::{self, Kind};
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, List, Node, NodeTag, ObjectType::*, RangeVar};
use crate::pg::server;
use pgrx::{PgSqlErrorCode, Spi};

/// Tables that this node has for itself, with their columns.
const OWN_TABLES: &str = include_str!("own_tables.sql");

/// Executes a statement, which must not take anything away that only this node has: its user may not know of it.
pub fn sparing_own_tables(statement: &str, body: impl FnOnce()) {
    let own = || done(server::with_system_names(|| Spi::get_one::<Vec<String>>(OWN_TABLES))).unwrap_or_default();
    let text = statement.to_ascii_lowercase();
    let takes_more = ["cascade", "owned"].iter().any(|word| text.contains(word));
    let before = if takes_more { own() } else { Vec::new() };
    body();
    if before.is_empty() {
        return;
    }
    let after = own();
    if let Some(lost) = before.iter().find(|table| !after.contains(table)) {
        OrochiError::NotDone {
            what: "cannot cascade the drop to a local object of another node".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: format!("That node has table {lost}."),
            hint: Some("Drop it there first."),
        }
        .raise();
    }
}

/// Whether a statement has a list of relations, each of which could have a statement of its own.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn has_list(node: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    let tag = unsafe { (*node).type_ };
    matches!(tag, NodeTag::T_DropStmt | NodeTag::T_TruncateStmt | NodeTag::T_LockStmt | NodeTag::T_GrantStmt)
}

/// Leaves out of a statement what is not about objects that all nodes have, and has it accept what is done already.
///
/// # Safety
/// `node` must be a valid utility statement, which nobody else reads.
pub unsafe fn adapt(node: *mut Node) {
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        match (*node).type_ {
            NodeTag::T_DropStmt => {
                let drop = &mut *node.cast::<pg_sys::DropStmt>();
                drop.missing_ok = true;
                if [OBJECT_TABLE, OBJECT_INDEX, OBJECT_VIEW, OBJECT_SEQUENCE].contains(&drop.removeType) {
                    drop.objects = shared(drop.objects, |name: *mut List| pg_sys::makeRangeVarFromNameList(name));
                } else if drop.removeType == OBJECT_STATISTIC_EXT {
                    drop.objects = shared(drop.objects, |name| named::table_of_statistics(name));
                }
            }
            NodeTag::T_AlterTableStmt => {
                let alter = &mut *node.cast::<pg_sys::AlterTableStmt>();
                // Only one node has a pending foreign key.
                for command in pointers::<pg_sys::AlterTableCmd>(alter.cmds) {
                    (*command).missing_ok |= (*command).subtype == pg_sys::AlterTableType::AT_DropConstraint;
                }
                added::adapt(alter);
            }
            NodeTag::T_TruncateStmt => {
                let truncate = &mut *node.cast::<pg_sys::TruncateStmt>();
                truncate.relations = shared(truncate.relations, |name| name);
            }
            NodeTag::T_LockStmt => {
                let lock = &mut *node.cast::<pg_sys::LockStmt>();
                lock.relations = shared(lock.relations, |name| name);
            }
            NodeTag::T_GrantStmt => {
                let grant = &mut *node.cast::<pg_sys::GrantStmt>();
                if [OBJECT_TABLE, OBJECT_SEQUENCE].contains(&grant.objtype)
                    && grant.targtype == pg_sys::GrantTargetType::ACL_TARGET_OBJECT
                {
                    grant.objects = shared(grant.objects, |name| name);
                }
            }
            // What the statement makes inside of the schema is the other node's.
            NodeTag::T_CreateSchemaStmt => {
                let create = &mut *node.cast::<pg_sys::CreateSchemaStmt>();
                (create.if_not_exists, create.schemaElts) = (true, std::ptr::null_mut());
            }
            NodeTag::T_CreateExtensionStmt => (*node.cast::<pg_sys::CreateExtensionStmt>()).if_not_exists = true,
            NodeTag::T_DropRoleStmt => (*node.cast::<pg_sys::DropRoleStmt>()).missing_ok = true,
            _ => {}
        }
    }
}

/// The names in a list that are those of relations which all nodes have. If there is none, those of relations that are missing, which PostgreSQL reports.
///
/// # Safety
/// The names must be valid.
unsafe fn shared<T>(names: *mut List, relation: impl Fn(*mut T) -> *mut RangeVar) -> *mut List {
    // SAFETY: the caller's promise.
    unsafe {
        let found = pointers::<T>(names).into_iter().map(|name| (name, Kind::named(relation(name))));
        let (shared, others): (Vec<_>, Vec<_>) =
            found.partition(|(_, kind)| matches!(kind, Some(Kind::Table | Kind::View | Kind::Sequence)));
        let missing: Vec<_> = others.into_iter().filter(|(_, kind)| kind.is_none()).collect();
        let wanted = if shared.is_empty() { missing } else { shared };
        list(wanted.into_iter().map(|(name, _)| name))
    }
}
