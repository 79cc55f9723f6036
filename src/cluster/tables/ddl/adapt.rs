//! Adapts propagated DDL on the receiving node, leaving out objects that are local to the coordinator.

use super::named::{self, Kind};
use super::{added_columns, cascade};
use crate::cluster::tables::ddl_propagation;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::node::{NodeRef, Ref, items, list_of, object_names, parse_tree};
use crate::pg::pg_sys::{self, List, Node, NodeTag, ObjectType::*, RangeVar};
use crate::pg::{OidExt, server};
use pgrx::{PgSqlErrorCode, Spi, pg_guard};

/// Tables that this node has for itself, with their columns.
const OWN_TABLES: &str = include_str!("own_tables.sql");

/// Executes a statement, which must not take anything away that only this node has: its user may not know of it.
pub fn sparing_own_tables(statement: &str, body: impl FnOnce()) {
    let text = statement.to_ascii_lowercase();
    if !["cascade", "owned"].iter().any(|word| text.contains(word)) {
        return body();
    }
    let reached = parse_tree::single_statement(statement).and_then(cascade::reached);
    let own = || {
        let query = || Spi::get_one_with_args::<Vec<String>>(OWN_TABLES, &[reached.clone().into()]);
        done(server::with_system_names(query)).unwrap_or_default()
    };
    let before = own();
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

/// Whether the current statement is one that a coordinator has propagated, and not part of an extension's script, which means this node's objects.
fn is_received() -> bool {
    // SAFETY: a variable of this process.
    ddl_propagation::is_for_user() && !unsafe { pg_sys::creating_extension }
}

/// The first step, before anything looks up the statement's roles. Returns false if nothing of it is left for this node.
///
/// # Safety
/// `node` must be a valid utility statement. A propagated one must be a private copy.
#[pg_guard]
pub unsafe extern "C-unwind" fn omit_missing(node: *mut Node) -> bool {
    // SAFETY: only this frame uses the statement meanwhile.
    !is_received() || unsafe { keep_existing(Ref::of(node).node()) }
}

/// The last step before execution, with the same result.
///
/// # Safety
/// As for [`omit_missing`].
#[pg_guard]
pub unsafe extern "C-unwind" fn omit_local(node: *mut Node) -> bool {
    // SAFETY: only this frame uses the statement meanwhile.
    !is_received()
        || unsafe {
            adapt(node);
            Ref::of(node).node().cast::<pg_sys::GrantStmt>().is_none_or(|grant| !grant.objects.is_null())
        }
}

/// Leaves out the roles and objects that this node lacks, which have no privileges here. Returns false if a list becomes empty.
///
/// # Safety
/// Nobody else may read the statement.
unsafe fn keep_existing(statement: NodeRef) -> bool {
    let is_role = |name: NodeRef| {
        name.cast::<pg_sys::RoleSpec>().is_none_or(|role| {
            role.roletype == pg_sys::RoleSpecType::ROLESPEC_PUBLIC || object_names::role(role).is_some()
        })
    };
    let keep = |names: *mut *mut List, exists: &dyn Fn(NodeRef) -> bool| {
        // SAFETY: every caller passes a list field of the statement.
        unsafe {
            let was_empty = (*names).is_null();
            *names = list_of(NodeRef::members(*names).into_iter().filter(|name| exists(*name)));
            was_empty || !(*names).is_null()
        }
    };
    // SAFETY: the tag proves each cast. The options of ALTER DEFAULT PRIVILEGES are lists of schemas or of roles.
    unsafe {
        if let Some(grant) = statement.cast::<pg_sys::GrantStmt>() {
            let is_shared = |name| match object_names::granted_on(grant, name) {
                Some((pg_sys::DatabaseRelationId, database)) => database == server::database::current(),
                found => found.is_some(),
            };
            keep(&raw mut (*grant.raw()).grantees, &is_role)
                && (is_on_relations(&grant) || keep(&raw mut (*grant.raw()).objects, &is_shared))
        } else if let Some(grant) = statement.cast::<pg_sys::GrantRoleStmt>() {
            let exists = |name: NodeRef| {
                let name = name.cast::<pg_sys::AccessPriv>().filter(|name| !name.priv_name.is_null());
                name.is_none_or(|name| pg_sys::get_role_oid(name.priv_name, true).is_valid())
            };
            keep(&raw mut (*grant.raw()).grantee_roles, &is_role)
                && keep(&raw mut (*grant.raw()).granted_roles, &exists)
        } else if let Some(alter) = statement.cast::<pg_sys::AlterDefaultPrivilegesStmt>() {
            let exists = |name: NodeRef| match name.tag() {
                NodeTag::T_String => object_names::find(OBJECT_SCHEMA, name).is_some(),
                _ => is_role(name),
            };
            keep(&raw mut (*alter.action).grantees, &is_role)
                && items!(alter.options, DefElem).all(|option| keep((&raw mut (*option.raw()).arg).cast(), &exists))
        } else if let Some(drop) = statement.cast::<pg_sys::DropOwnedStmt>() {
            keep(&raw mut (*drop.raw()).roles, &is_role)
        } else if let Some(reassign) = statement.cast::<pg_sys::ReassignOwnedStmt>() {
            keep(&raw mut (*reassign.raw()).roles, &is_role)
        } else {
            true
        }
    }
}

fn is_on_relations(grant: &pg_sys::GrantStmt) -> bool {
    [OBJECT_TABLE, OBJECT_SEQUENCE].contains(&grant.objtype)
        && grant.targtype == pg_sys::GrantTargetType::ACL_TARGET_OBJECT
}

/// Leaves out the relations that only one node has, and has the statement accept what is done already.
///
/// # Safety
/// `node` must be a valid utility statement, which nobody else reads.
unsafe fn adapt(node: *mut Node) {
    // SAFETY: the tag proves each cast, and the grammar gives each list the type that is read.
    unsafe {
        match (*node).type_ {
            NodeTag::T_DropStmt => {
                let drop = &mut *node.cast::<pg_sys::DropStmt>();
                drop.missing_ok = true;
                if [OBJECT_TABLE, OBJECT_INDEX, pg_sys::ObjectType::OBJECT_MATVIEW, OBJECT_VIEW, OBJECT_SEQUENCE]
                    .contains(&drop.removeType)
                {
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
                added_columns::adapt(alter);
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
                if is_on_relations(grant) {
                    let names = pointers::<RangeVar>(grant.objects).into_iter();
                    let (installed, others): (Vec<_>, Vec<_>) = names.partition(|name| {
                        Kind::named(*name) == Some(Kind::Other) && named::is_installed(named::relation(*name))
                    });
                    let mut others = pointers(shared(list(others), |name| name));
                    others.retain(|name| installed.is_empty() || Kind::named(*name).is_some());
                    grant.objects = list(installed.into_iter().chain(others));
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
