//! Statements that name a continuous aggregate as a materialized view.

use super::aggregate::{self, Aggregate};
use super::create::NewAggregate;
use super::options::{self, Options};
use super::parse_tree::{dropped, qualified_relation, range_var, relation, string};
use super::refresh::{self, Refresh};
use super::{invoker, privileges, retention, shape, state, table_ddl, unsupported};
use crate::cluster::ddl::{call_propagation, is_here};
use crate::cluster::metadata::map::{self, Version};
use crate::hypertable::span::Span;
use crate::partitioning::parts::companion;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::catalog::{self, lookup, names};
use crate::pg::commands::set_schema::replacement_name;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, Ref, c_string, child, children, copy_with, field, items};
use crate::pg::pg_sys::ObjectType::{OBJECT_COLUMN, OBJECT_MATVIEW, OBJECT_VIEW};
use crate::pg::pg_sys::{self, AlterTableType, Oid, RangeVar};
use crate::pg::{LockMode, OidExt, OpenRel, server, spi, transaction};
use pgrx::spi::quote_identifier;
use std::ffi::CStr;
use std::rc::Rc;

/// Returns the statement that PostgreSQL is to execute; `None` if it has been executed.
pub fn intercept(statement: NodeRef, is_top_level: bool) -> Option<NodeRef> {
    if table_ddl::is_unobserved() {
        return Some(statement);
    }
    if !is_here() {
        invoker::check_statement(statement);
        if execute(statement, is_top_level).is_some() {
            return None;
        }
    }
    redirect(statement).or(Some(statement))
}

fn named(name: Option<Ref<RangeVar>>) -> Option<Rc<Aggregate>> {
    Aggregate::of_view(relation(name)?)
}

/// Checks that the current user may alter an aggregate, and locks it.
pub(super) fn lock_for_ddl(view: Oid) -> Rc<Aggregate> {
    server::forbid_if_read_only(c"ALTER MATERIALIZED VIEW");
    server::require_owner_of(view);
    call_propagation::lock_ddl(aggregate::storage_or_self(view));
    Aggregate::owned(view, LockMode::AccessExclusive)
}

/// A copy of the statement that applies to the view or its storage. Other nodes get the user's text, and do the same.
fn redirect(node: NodeRef) -> Option<NodeRef> {
    match node.utility() {
        Utility::Grant(revoke) => privileges::include_parts(revoke),
        Utility::Drop(drop) if drop.removeType == OBJECT_MATVIEW => {
            let names_aggregates =
                dropped(drop).next().is_some() && dropped(drop).all(|view| Aggregate::of_view(view).is_some());
            names_aggregates.then(|| copy_with!(drop, removeType = OBJECT_VIEW).node())
        }
        Utility::Rename(rename) if rename.renameType == OBJECT_MATVIEW => {
            named(field!(rename.relation)).map(|_| copy_with!(rename, renameType = OBJECT_VIEW).node())
        }
        Utility::Comment(comment) if comment.objtype == OBJECT_MATVIEW => {
            Aggregate::of_view(qualified_relation(children!(comment.object))?)?;
            Some(copy_with!(comment, objtype = OBJECT_VIEW).node())
        }
        Utility::CreateIndex(index) => {
            let storage = range_var(named(field!(index.relation))?.storage)?;
            Some(copy_with!(index, relation = storage).node())
        }
        _ => None,
    }
}

/// `None` if the statement is left to PostgreSQL.
fn execute(node: NodeRef, is_top_level: bool) -> Option<()> {
    match node.utility() {
        Utility::CreateTableAs(statement) => create(statement, is_top_level)?,
        Utility::Drop(statement) => drop_several(statement)?,
        Utility::AlterTable(statement) => alter(statement)?,
        Utility::Refresh(statement) if !statement.skipData => {
            let view = named(field!(statement.relation))?.view;
            server::forbid_if_read_only(c"REFRESH MATERIALIZED VIEW");
            transaction::state::prevent_in_block(is_top_level, c"REFRESH of a continuous aggregate");
            Refresh::whole(view).run();
        }
        Utility::Rename(rename) if rename.renameType == OBJECT_COLUMN => {
            let aggregate = lock_for_ddl(named(field!(rename.relation))?.view);
            let [old, new] = [string!(rename.subname)?, string!(rename.newname)?].map(quote_identifier);
            alter_parts(
                &[aggregate.view, aggregate.definition, aggregate.storage],
                &format!("RENAME COLUMN {old} TO {new}"),
            );
            // The view's query lists the function's columns by name.
            table_ddl::unobserved(|| super::create::replace_view(&aggregate, aggregate.materialized_only));
        }
        Utility::AlterObjectSchema(statement) => set_schema(statement)?,
        Utility::Truncate(truncate) => {
            for found in
                items!(truncate.relations, RangeVar).map(|name| named(Some(name))).collect::<Option<Vec<_>>>()?
            {
                let aggregate = lock_for_ddl(found.view);
                retention::unseal(&aggregate, Span::ALL);
                table_ddl::unobserved(|| spi::run(&format!("TRUNCATE {}", sql_name(aggregate.storage))));
            }
        }
        _ => return None,
    }
    Some(())
}

/// Drops aggregates one at a time from the top, since the definition of a stacked one depends on its parent.
fn drop_several(statement: Ref<pg_sys::DropStmt>) -> Option<()> {
    let mut views: Vec<_> = (statement.removeType == OBJECT_MATVIEW).then(|| dropped(statement))?.collect();
    let is_complete = statement.missing_ok || views.len() == children!(statement.objects).len();
    if views.len() < 2 || !is_complete || views.iter().all(|view| Aggregate::of_view(*view).is_none()) {
        return None;
    }
    views.sort_by_cached_key(|view| Aggregate::of_view(*view).map(|found| std::cmp::Reverse(found.shape().depth())));
    let behavior = if statement.behavior == pg_sys::DropBehavior::DROP_CASCADE { "CASCADE" } else { "" };
    for view in views.into_iter().filter(|view| relations::class(*view).is_some()) {
        spi::run(&format!("DROP MATERIALIZED VIEW {} {behavior}", sql_name(view)));
    }
    Some(())
}

/// Moves an aggregate with its parts. A part alone can only move to the view's schema, or to the companion of that.
fn set_schema(statement: Ref<pg_sys::AlterObjectSchemaStmt>) -> Option<()> {
    let target = relation(field!(statement.relation))?;
    let aggregate = Aggregate::of_part(target)?;
    let schema = lookup::required_schema(c_string!(statement.newschema)?);
    if target != aggregate.view {
        let own = lookup::relation_schema(aggregate.view);
        if schema == own || Some(schema) == companion::of(own) {
            return None;
        }
        let what = format!("cannot change the schema of {}", sql_name(target));
        let detail = format!("The relation belongs to continuous aggregate {}.", aggregate.name());
        unsupported(what, detail, "Change the schema of the aggregate.").raise();
    }
    let aggregate = lock_for_ddl(target);
    alter_parts(&[target], &format!("SET SCHEMA {}", quote_identifier(string!(statement.newschema)?)));
    gather_parts(&aggregate);
    Some(())
}

/// Moves the relations behind an aggregate's view to the companion of its schema. They are renamed if their names are taken.
pub(super) fn gather_parts(aggregate: &Aggregate) {
    let mut schema = lookup::relation_schema(aggregate.view);
    // Older nodes would not create it.
    if map::cluster_version() >= Version::V5 {
        companion::create(schema);
        schema = companion::of(schema).unwrap_or(schema);
    }
    let action = format!("SET SCHEMA {}", names::quoted(&names::schema(schema).unwrap_or_default()));
    for part in aggregate.parts().into_iter().filter(|part| *part != aggregate.view) {
        let indexes = OpenRel::table(part, LockMode::AccessExclusive).rel().index_oids();
        for member in indexes.into_iter().chain([part]) {
            if let Some(name) = replacement_name(member, schema) {
                alter_parts(&[member], &format!("RENAME TO {}", quote_identifier(name.to_string_lossy())));
            }
        }
        alter_parts(&[part], &action);
    }
}

fn alter_parts(parts: &[Oid], action: &str) {
    table_ddl::unobserved(|| {
        parts.iter().for_each(|part| spi::run(&format!("ALTER {} {action}", table_ddl::object_name(*part))))
    });
}

fn alter(statement: Ref<pg_sys::AlterTableStmt>) -> Option<()> {
    let view = named(field!(statement.relation))?.view;
    let sets_ours = |command: Ref<pg_sys::AlterTableCmd>| {
        command.subtype == AlterTableType::AT_SetRelOptions
            && items!(command.def, DefElem).any(|option| options::name(option).1)
    };
    let is_ours =
        |command: Ref<pg_sys::AlterTableCmd>| command.subtype == AlterTableType::AT_ChangeOwner || sets_ours(command);
    if statement.objtype != OBJECT_MATVIEW && !items!(statement.cmds, AlterTableCmd).any(is_ours) {
        return None;
    }
    for command in items!(statement.cmds, AlterTableCmd) {
        let aggregate = lock_for_ddl(view);
        match command.subtype {
            AlterTableType::AT_SetRelOptions => {
                let options = Options::parse(&items!(command.def, DefElem).collect::<Vec<_>>(), false).or_raise();
                table_ddl::unobserved(|| options.apply(&aggregate));
            }
            AlterTableType::AT_ChangeOwner => {
                // SAFETY: this command has a role, whose name is returned as a terminated string.
                let owner = unsafe { options::text(pg_sys::get_rolespec_name(command.newowner)) };
                state::replace_token(&aggregate);
                alter_parts(&aggregate.parts(), &format!("OWNER TO {}", quote_identifier(owner)));
            }
            _ => {
                let what = format!("this form of ALTER is not supported for continuous aggregate {}", aggregate.name());
                OrochiError::Unsupported {
                    what,
                    hint: Some("Alter the table shown in column \"storage\" of orochi.continuous_aggregates instead."),
                }
                .raise()
            }
        }
    }
    Some(())
}

fn create(statement: Ref<pg_sys::CreateTableAsStmt>, is_top_level: bool) -> Option<()> {
    let into = field!(statement.into).filter(|_| statement.objtype == OBJECT_MATVIEW)?;
    let options: Vec<_> = items!(into.options, DefElem).collect();
    options.iter().find(|option| options::name(**option) == ("continuous".into(), true))?;
    if aggregate::scan_function().is_invalid() {
        // In a database without Orochi, the statement may be meant for TimescaleDB.
        server::database::has_extension(crate::workers::EXTENSION).then_some(())?;
        let what = "continuous aggregates need a newer version of extension \"orochi\"".into();
        OrochiError::Unsupported { what, hint: Some("Run ALTER EXTENSION orochi UPDATE.") }.raise();
    }
    server::forbid_if_read_only(c"CREATE MATERIALIZED VIEW");
    // SAFETY: the statement has a target with a name. The check raises an error for a duplicate, unless there is IF NOT EXISTS.
    let (schema, name, may_commit) = unsafe {
        if CreateTableAsRelExists(statement.raw()) {
            return Some(());
        }
        (
            pg_sys::RangeVarGetCreationNamespace(into.rel),
            CStr::from_ptr((*into.rel).relname),
            !transaction::state::is_in_block(is_top_level),
        )
    };
    if catalog::is_temporary_schema(schema) {
        OrochiError::Unsupported { what: "a continuous aggregate cannot be temporary".into(), hint: None }.raise();
    }
    let query = child!(statement.query)?.cast()?;
    let new = NewAggregate {
        schema,
        name,
        column_names: items!(into.colNames, String).filter_map(|name| string!(name.sval)).collect(),
        access_method: string!(into.accessMethod),
        tablespace: string!(into.tableSpaceName),
        query: shape::with_selected_bucket(query).unwrap_or(query),
        visible_columns: query.outputs().count(),
        options: Options::parse(&options, true).or_raise(),
    };
    let view = new.create();
    if !into.skipData && may_commit {
        Refresh::whole(view).run_or_drop();
    } else if !into.skipData {
        refresh::require_read_committed(&Aggregate::owned(view, LockMode::AccessShare)).or_raise();
        Refresh::whole(view).run_in_creating_transaction();
    }
    Some(())
}

crate::pg::ffi::externs::guarded! {
    /// Whether the relation that a statement is to create exists (commands/createas.h).
    fn CreateTableAsRelExists(statement: *mut pg_sys::CreateTableAsStmt) -> bool;
}
