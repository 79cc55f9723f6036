//! Adapts propagated DDL on the receiving node, leaving out objects that are local to the coordinator.

use super::named::{self, Kind};
use super::{added_columns, cascade};
use crate::cluster::ddl::ddl_propagation;
use crate::pg::catalog::{Catalog, lookup};
use crate::pg::commands::utility::UtilityPlan;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, c_string, child, field, nodes, object_names, parse_tree, set};
use crate::pg::pg_sys::{self, ObjectType::*, RangeVar};
use crate::pg::{server, spi};
use pgrx::{PgSqlErrorCode, pg_guard};

/// This node's local tables, with their columns.
const OWN_TABLES: &str = include_str!("own_tables.sql");

/// Executes a statement, and fails if it drops a local table or column, which the coordinator's user may not know of.
pub fn sparing_own_tables(statement: &str, body: impl FnOnce()) {
    let text = statement.to_ascii_lowercase();
    if !["cascade", "owned"].iter().any(|word| text.contains(word)) {
        return body();
    }
    let reached = parse_tree::single_statement(statement).and_then(cascade::reached);
    let own = || {
        let query = || spi::execute_one::<Vec<String>>(OWN_TABLES, &[reached.clone().into()]);
        server::with_system_names(query).unwrap_or_default()
    };
    let before = own();
    body();
    if before.is_empty() {
        return;
    }
    let after = own();
    if let Some(lost) = before.iter().find(|table| !after.contains(table)) {
        OrochiError::OperationFailed {
            what: "cannot cascade the drop to a local object of another node".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST,
            detail: format!("That node has table {lost}."),
            hint: Some("Drop it there first."),
        }
        .raise();
    }
}

/// Whether a statement has a list of relations, each of which could have a statement of its own.
pub fn has_list(statement: NodeRef) -> bool {
    matches!(statement.utility(), Utility::Drop(_) | Utility::Truncate(_) | Utility::Lock(_) | Utility::Grant(_))
}

/// Whether the current statement is one that a coordinator has propagated, and not part of an extension's script, which means this node's objects.
fn is_received() -> bool {
    ddl_propagation::is_for_user() && !server::in_extension_script()
}

/// The first step, before anything looks up the statement's roles. Returns false if nothing of it is left for this node.
///
/// A propagated statement is edited in place, so it must not be a cached one.
#[pg_guard]
pub extern "C-unwind" fn omit_missing(statement: UtilityPlan) -> bool {
    !is_received() || keep_existing(statement.node())
}

/// The last step before execution, with the same result.
#[pg_guard]
pub extern "C-unwind" fn omit_local(statement: UtilityPlan) -> bool {
    if !is_received() {
        return true;
    }
    adapt(statement.node());
    statement.node().as_grant().is_none_or(|grant| !grant.objects.is_null())
}

/// Leaves out the roles and objects that this node lacks, which have no privileges here. Returns false if a list becomes empty.
fn keep_existing(statement: NodeRef) -> bool {
    /// Filters a list field, and returns false if that empties it.
    macro_rules! retain {
        ($node:ident.$field:ident, $exists:expr) => {{
            let names = nodes!($node.$field);
            set!($node, $field = NodeList::of(names.iter().filter($exists)));
            names.is_empty() || !$node.$field.is_null()
        }};
    }
    let is_role =
        |name: &NodeRef| name.cast::<pg_sys::RoleSpec>().is_none_or(|role| role.is_public() || role.role().is_some());
    match statement.utility() {
        Utility::Grant(grant) => {
            let is_shared = |name: &NodeRef| match object_names::granted_on(grant, *name) {
                Some((catalog, database)) if Catalog::Database.is(catalog) => database == server::database::current(),
                object => object.is_some(),
            };
            retain!(grant.grantees, is_role) && (grant.names_relations() || retain!(grant.objects, is_shared))
        }
        Utility::GrantRole(grant) => {
            let exists = |name: &NodeRef| {
                let name = name.cast::<pg_sys::AccessPriv>().and_then(|name| c_string!(name.priv_name));
                name.is_none_or(|name| lookup::role(name).is_some())
            };
            retain!(grant.grantee_roles, is_role) && retain!(grant.granted_roles, exists)
        }
        Utility::AlterDefaultPrivileges(alter) => {
            // Each option is a list of schemas or of roles.
            let exists = |name: &NodeRef| match name.string_value() {
                Some(_) => object_names::find(OBJECT_SCHEMA, *name).is_some(),
                None => is_role(name),
            };
            field!(alter.action).is_none_or(|grant| retain!(grant.grantees, is_role))
                && nodes!(alter.options).options().all(|option| {
                    let Some(names) = child!(option.arg) else { return true };
                    set!(option, arg = NodeList::of(names.as_list().iter().filter(exists)).node());
                    !option.arg.is_null()
                })
        }
        Utility::DropOwned(drop) => retain!(drop.roles, is_role),
        Utility::ReassignOwned(reassign) => retain!(reassign.roles, is_role),
        _ => true,
    }
}

/// Omits the relations that only one node has, and makes the statement idempotent.
fn adapt(statement: NodeRef) {
    match statement.utility() {
        Utility::Drop(drop) => {
            set!(drop, missing_ok = true);
            let relation = match drop.removeType {
                OBJECT_TABLE | OBJECT_INDEX | OBJECT_MATVIEW | OBJECT_VIEW | OBJECT_SEQUENCE => {
                    parse_tree::relation_name
                }
                OBJECT_STATISTIC_EXT => parse_tree::table_of_statistics,
                _ => return,
            };
            set!(drop, objects = shared(nodes!(drop.objects), |name| relation(name.as_list())));
        }
        Utility::AlterTable(alter) => {
            // Only one node has a pending foreign key.
            for command in alter.commands().filter(|command| matches!(command.kind(), Subcommand::DropConstraint)) {
                set!(command, missing_ok = true);
            }
            added_columns::adapt(alter);
        }
        Utility::Truncate(truncate) => set!(truncate, relations = shared(nodes!(truncate.relations), NodeRef::cast)),
        Utility::Lock(lock) => set!(lock, relations = shared(nodes!(lock.relations), NodeRef::cast)),
        Utility::Grant(grant) if grant.names_relations() => {
            let (installed, others): (Vec<_>, Vec<_>) = nodes!(grant.objects).iter().partition(|name| {
                Kind::named(name.cast()) == Some(Kind::Other)
                    && named::is_installed(parse_tree::relation(name.cast()).unwrap_or_default())
            });
            let mut others = shared(NodeList::of(others), NodeRef::cast);
            others.retain(|name| installed.is_empty() || Kind::named(name.cast()).is_some());
            set!(grant, objects = [installed, others].concat());
        }
        // The schema's elements are local to the coordinator.
        Utility::CreateSchema(create) => set!(create, if_not_exists = true, schemaElts = Nil),
        Utility::CreateExtension(create) => set!(create, if_not_exists = true),
        Utility::DropRole(drop) => set!(drop, missing_ok = true),
        _ => {}
    }
}

/// The names of shared relations in a list. If there are none, those of missing relations, which PostgreSQL reports.
fn shared(names: NodeList, relation: impl Fn(NodeRef) -> Option<Ref<RangeVar>>) -> Vec<NodeRef> {
    let found = names.iter().map(|name| (name, Kind::named(relation(name))));
    let (shared, others): (Vec<_>, Vec<_>) =
        found.partition(|(_, kind)| matches!(kind, Some(Kind::Table | Kind::View | Kind::Sequence)));
    let missing: Vec<_> = others.into_iter().filter(|(_, kind)| kind.is_none()).collect();
    let wanted = if shared.is_empty() { missing } else { shared };
    wanted.into_iter().map(|(name, _)| name).collect()
}
