//! DDL propagation for objects without rows: schemas, types, functions, views, roles, privileges and so on.
//!
//! A new object stays local if it depends on something that other nodes lack. A change to an object that they have reaches them all, or fails.

use super::classification::{self, Scope};
use super::named::{self, Named};
use super::shared_object::SharedObject;
use super::views::{self, Reads};
use super::{cascade, repeated};
use crate::cluster::ddl::conversion::dependents::{self, Dependents};
use crate::cluster::ddl::conversion::{column_types, extension_tables, new_tables};
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask};
use crate::cluster::ddl::recreate::table_ddl;
use crate::cluster::metadata::{map, settings};
use crate::cluster::transaction::ddl_lock;
use crate::pg::catalog::{label, lookup, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::{self, Utility, string};
use crate::pg::node::{NodeRef, Ref, field, nodes, object_names};
use crate::pg::pg_sys::{self, NodeTag, Oid, RangeVar};
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::prelude::*;
use std::ffi::CString;

/// A statement that the other nodes have yet to execute.
pub struct Definition {
    text: String,
    search_path: String,
    /// The setting in its `SET ... FROM CURRENT`.
    copied_setting: Option<CString>,
    /// The existing objects that it changes.
    changed: Vec<SharedObject>,
    /// Tables of the cluster that may be gone or changed afterwards, with their names.
    tables: Vec<(Oid, String)>,
    /// Tables whose column types are supported, and may change with a composite type.
    retyped: Vec<Oid>,
    view: Option<View>,
    members: Option<Members>,
}

/// The view that a statement creates. It is on all nodes unless it reads a local relation.
struct View {
    name: Ref<RangeVar>,
    replaces: Replaced,
}

enum Replaced {
    Nothing,
    Local,
    /// A view on all nodes that reads no table, such as the placeholder in a dump. The objects are it and its dependents.
    Placeholder(Dependents),
    Shared,
}

/// Such a statement can run during a shard move. Renaming a role cannot, because nodes exchange roles by name.
fn changes_only_roles(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_CreateRoleStmt | T_AlterRoleStmt | T_AlterRoleSetStmt | T_DropRoleStmt | T_GrantRoleStmt)
}

/// Whether a statement that names no relation of the cluster is for all nodes.
fn is_propagated(statement: NodeRef, named: &Named) -> bool {
    match classification::of(statement) {
        Scope::Cluster => true,
        Scope::Repeatable => !repeated::is_addressed_to_node(),
        Scope::Relation => {
            statement.tag() == NodeTag::T_GrantStmt
                && named.local.iter().copied().any(named::is_installed)
                && !repeated::is_addressed_to_node()
        }
        Scope::Session | Scope::Node | Scope::Publication => false,
        Scope::Refused => OrochiError::Unsupported {
            what: "this statement is not supported on a cluster".into(),
            hint: Some("To run it on this node only, set orochi.enable_ddl_propagation to off."),
        }
        .raise(),
    }
}

/// Whether a statement creates a function, type or similar object in `pg_temp`, which belongs to this session on this node.
fn creates_temporary_object(statement: NodeRef) -> bool {
    let name = match statement.utility() {
        Utility::CreateFunction(create) => nodes!(create.funcname),
        Utility::CreateEnum(create) => nodes!(create.typeName),
        Utility::CreateRange(create) => nodes!(create.typeName),
        Utility::CreateDomain(create) => nodes!(create.domainname),
        Utility::CreateConversion(create) => nodes!(create.conversion_name),
        Utility::CreateOpClass(create) => nodes!(create.opclassname),
        Utility::CreateOpFamily(create) => nodes!(create.opfamilyname),
        Utility::Define(create) => nodes!(create.defnames),
        Utility::CreateCompositeType(create) => return field!(create.typevar).is_some_and(Ref::creates_temporary),
        _ => return false,
    };
    lookup::is_own_temporary_schema(parse_tree::creation_schema(name))
}

/// The statement, if the other nodes are to execute it: one that names no table of theirs.
pub fn before(statement: NodeRef, named: &Named, text: impl FnOnce() -> String) -> Option<Definition> {
    // Each node runs the script of an extension itself.
    let is_in_script = server::in_extension_script();
    // A cloned server has no cluster map, and executes such statements locally.
    let is_wanted = named.is_local()
        && settings::ddl_propagation()
        && !is_in_script
        && matches!(map::current(), Ok(Some(_)))
        && is_propagated(statement, named);
    if !is_wanted || creates_temporary_object(statement) {
        return None;
    }

    let view = statement.cast().and_then(View::before);
    if changes_only_roles(statement.tag()) {
        ddl_lock::acquire_allowing_moves().or_raise();
    } else if view.is_none() {
        // The DDL lock precedes all other locks.
        drop(AllNodes::begin().or_raise());
    }
    let tables = match super::statements::drops_more(statement) {
        true => cascade::reached_tables(statement),
        false => Vec::new(),
    };
    let alters_type = statement.tag() == NodeTag::T_AlterTableStmt;
    let mut retyped = if alters_type { label::relations(label::DISTRIBUTED) } else { Vec::new() };
    retyped.retain(|table| column_types::check(*table).is_ok());
    Some(Definition {
        text: text(),
        search_path: server::search_path(),
        copied_setting: copied_setting(statement),
        changed: object_names::changed(statement).into_iter().filter_map(SharedObject::of).collect(),
        tables,
        retyped,
        view,
        members: Members::before(statement),
    })
}

fn copied_setting(statement: NodeRef) -> Option<CString> {
    let set = match statement.utility() {
        Utility::AlterDatabaseSet(alter) => field!(alter.setstmt),
        Utility::AlterRoleSet(alter) => field!(alter.setstmt),
        _ => None,
    };
    let set = set.filter(|set| set.is_from_current())?;
    CString::new(string!(set.name)?).ok()
}

/// What remains to do for the tables of an extension or schema.
enum Members {
    NewExtension,
    UpdatedExtension(Vec<Oid>),
    NewSchema(String),
}

impl Members {
    fn before(statement: NodeRef) -> Option<Self> {
        if let Utility::AlterExtension(alter) = statement.utility() {
            let tables = extension_tables::before_update(&string!(alter.extname)?, &AllNodes::connect().or_raise()?);
            Some(Self::UpdatedExtension(tables.or_raise()))
        } else if let Utility::CreateSchema(create) = statement.utility() {
            let name = || string!(create.schemaname).or_else(|| field!(create.authrole).map(Ref::role_name));
            (!create.schemaElts.is_null() && new_tables::is_single_shard_default()).then(name)?.map(Self::NewSchema)
        } else {
            (statement.tag() == NodeTag::T_CreateExtensionStmt).then_some(Self::NewExtension)
        }
    }

    fn after(&self, nodes: &AllNodes) {
        match self {
            Self::NewExtension => extension_tables::share_lookup_tables(nodes),
            Self::UpdatedExtension(tables) => extension_tables::after_update(tables, nodes).or_raise(),
            Self::NewSchema(name) => server::with_system_names(|| {
                spi::run_with("SELECT orochi.distribute_schema(quote_ident($1)::regnamespace)", &[name.as_str().into()])
            }),
        }
    }
}

impl View {
    fn before(create: Ref<pg_sys::ViewStmt>) -> Option<Self> {
        let name = field!(create.view)?;
        let replaces = match parse_tree::relation_to_create(name).filter(|_| create.replace) {
            None => Replaced::Nothing,
            Some(old) if !views::is_shared(old) => Replaced::Local,
            Some(old) => {
                drop(AllNodes::begin().or_raise());
                match Reads::of(old).shared {
                    true => Replaced::Shared,
                    false => Replaced::Placeholder(Dependents::of(&[old])),
                }
            }
        };
        Some(Self { name, replaces })
    }

    /// Returns whether the other nodes have to execute the statement.
    fn after(&self) -> bool {
        let Some(view) = parse_tree::relation_to_create(self.name) else { return false };
        if !relations::is_permanent(view) {
            return false;
        }
        let (reads, name) = (Reads::of(view), self.name);
        let name = string!(name.relname).unwrap_or_default();
        let Some(own) = reads.own else {
            drop(AllNodes::begin().or_raise());
            if matches!(self.replaces, Replaced::Local) {
                // The statement's text lacks the view's owner, privileges and dependents.
                dependents::withdraw(view);
                dependents::share(&[view]);
                return false;
            }
            return true;
        };
        let refuse = |detail| OrochiError::OperationFailed {
            what: format!("cannot replace view \"{name}\" on this node only"),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail,
            hint: Some("Distribute that relation first, or drop the view and create it again as a local view."),
        };
        let conflict = format!("The view exists on all nodes, and its new definition reads local relation {own}.");
        match &self.replaces {
            Replaced::Shared => refuse(conflict).raise(),
            Replaced::Placeholder(objects) => {
                if let Some(failure) = objects.withdraw() {
                    refuse(format!("{conflict} Another node could not drop it: {}", failure.message)).raise();
                }
            }
            Replaced::Nothing | Replaced::Local => {}
        }
        if reads.shared {
            pgrx::notice!(
                "view \"{name}\" is not propagated to other nodes, because it depends on local relation {own}"
            );
        }
        false
    }
}

/// Propagates a statement that this node has executed.
pub fn after(definition: &Definition) {
    if definition.view.as_ref().is_some_and(|view| !view.after()) {
        return;
    }
    definition.retyped.iter().try_for_each(|table| column_types::check(*table)).or_raise();
    match run(definition) {
        Ok(()) => {}
        Err(error) if is_missing(&error) => {
            definition.changed.iter().try_for_each(|object| object.require_local(&error)).or_raise();
            pgrx::notice!("statement is not propagated to other nodes, because a dependency is missing there: {error}")
        }
        Err(error) => error.raise(),
    }
    if let Some(nodes) = AllNodes::connect().or_raise() {
        definition.members.iter().for_each(|members| members.after(&nodes));
        // A drop can reach tables that the user cannot name.
        server::as_superuser(|| definition.tables.iter().try_for_each(|table| compare(&nodes, table))).or_raise();
    }
}

/// Executes a statement on all other nodes, or on none.
fn run(definition: &Definition) -> Result<(), OrochiError> {
    let Definition { text, search_path, copied_setting, .. } = definition;
    let mut remote_error = None;
    let outcome = subtransaction::attempt(|| {
        let run =
            |nodes: AllNodes| nodes.execute_with(text, search_path, &Default::default(), copied_setting.as_deref());
        if let Err(error) = AllNodes::connect().and_then(|nodes| nodes.map_or(Ok(()), run)) {
            remote_error = Some(error);
            OrochiError::Internal("another node rejected a propagated statement".into()).raise();
        }
    });
    match (outcome, remote_error) {
        (Ok(()), _) => Ok(()),
        (Err(_), Some(error)) => Err(error),
        (Err(failure), None) => failure.raise_as("could not propagate the statement to other nodes".into()),
    }
}

fn is_missing(error: &OrochiError) -> bool {
    super::shared_object::MISSING.contains(&error.sqlstate())
}

/// Raises an error unless all nodes have the same definition of a table, or all have dropped it.
fn compare(nodes: &AllNodes, (table, name): &(Oid, String)) -> Result<(), OrochiError> {
    if relations::class(*table).is_some() {
        return table_ddl::compare(nodes, *table);
    }
    nodes.others().try_for_each(|link| {
        let found = ask(link, "SELECT pg_catalog.to_regclass($1)", &[CString::new(name.as_str()).ok()])?;
        match found.iter().all(String::is_empty) {
            true => Ok(()),
            false => Err(OrochiError::Unsupported {
                what: format!("cannot drop distributed or reference table {name} on this node only"),
                hint: Some("Drop that table first."),
            }),
        }
    })
}
