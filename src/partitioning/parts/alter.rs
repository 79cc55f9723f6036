//! Executes the ALTER TABLE subcommands that PostgreSQL would not pass on to parts. With ONLY, they affect new chunks only.

use super::parameters;
use super::subcommands::{Rule, rule};
use crate::columnar::{self, am};
use crate::pg::catalog::{self, privileges, relations::sql_name};
use crate::pg::compat::alter_table::{
    PARENTS_HAVE_ACCESS_METHOD,
    subtypes::{AT_SetAccessMethod, AT_SetTableSpace},
};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::node::parse_tree::{range_var, relation, string};
use crate::pg::node::{self, Ref, field, items};
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableStmt, Oid};
use crate::pg::server::session_settings;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

/// Calls `run` with the table's own subcommands, and then alters the parts. `None` if the statement needs nothing of this.
pub fn execute(statement: Ref<AlterTableStmt>, text: &CStr, run: impl FnOnce(Ref<AlterTableStmt>)) -> Option<()> {
    let commands: Vec<_> = items!(statement.cmds, AlterTableCmd).collect();
    commands.iter().find(|it| matches!(rule(it.subtype), Rule::Repeated | Rule::Storage | Rule::Refused { .. }))?;
    let (table, lock) = lock_table(statement)?;
    commands.iter().for_each(|command| check(table, *command));
    let is_hypertable = super::is_hypertable(table);
    run(with_commands(statement, |command| match command.subtype == AT_SetAccessMethod {
        true => is_hypertable && PARENTS_HAVE_ACCESS_METHOD,
        false => rule(command.subtype) != Rule::Storage,
    }));
    if is_hypertable {
        parameters::update(table, &commands);
    }
    let is_recursive = !is_hypertable || field!(statement.relation).is_some_and(|name| name.inh);
    let sets_tablespace = commands.iter().any(|command| command.subtype == AT_SetTableSpace);
    for member in if is_recursive { partition::family(table, lock) } else { vec![table] } {
        if member != table {
            alter_part(table, member, statement, text);
        }
        // Moving a partitioned table to the default tablespace deletes all its shared dependencies. REASSIGN OWNED would then
        // change the owner of the parts only.
        if sets_tablespace && catalog::relation_kind(member) == pg_sys::RELKIND_PARTITIONED_TABLE {
            privileges::record_role_dependencies(member);
        }
    }
    Some(())
}

/// Checks and locks the statement's table as PostgreSQL would, if it has parts.
fn lock_table(statement: Ref<AlterTableStmt>) -> Option<(Oid, LockMode)> {
    relation(field!(statement.relation)).filter(|table| super::has_parts(*table) && !server::binary_upgrade())?;
    server::forbid_if_read_only(c"ALTER TABLE");
    // SAFETY: both functions only read the well-formed statement.
    let (table, lock) = unsafe {
        let lock = pg_sys::AlterTableGetLockLevel(statement.cmds);
        (pg_sys::AlterTableLookupRelation(statement.raw(), lock), LockMode::from_raw(lock))
    };
    super::has_parts(table).then_some((table, lock))
}

fn check(table: Oid, command: Ref<AlterTableCmd>) {
    if let Rule::Refused { form, hint } = rule(command.subtype) {
        OrochiError::NotDone {
            what: format!("{form} is not supported for table {}", sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "The change cannot be applied to all present and future chunks or shards.".into(),
            hint: Some(hint),
        }
        .raise();
    }
}

/// A deep copy of a statement, with some of its subcommands. Without any, it still fires event triggers.
fn with_commands(
    statement: Ref<AlterTableStmt>,
    is_wanted: impl Fn(&Ref<AlterTableCmd>) -> bool,
) -> Ref<AlterTableStmt> {
    let cmds = node::list_of(items!(statement.cmds, AlterTableCmd).filter(is_wanted).map(Ref::node));
    // SAFETY: keeps the tag and the children of a well-formed statement.
    unsafe { Ref::alloc(AlterTableStmt { cmds, ..*statement }) }.copy()
}

fn alter_part(table: Oid, part: Oid, statement: Ref<AlterTableStmt>, text: &CStr) {
    let _scratch = ScratchContext::enter();
    let kind = catalog::relation_kind(part);
    let own = with_commands(statement, |command| match rule(command.subtype) {
        Rule::Repeated => kind != pg_sys::RELKIND_FOREIGN_TABLE,
        Rule::Storage => kind == pg_sys::RELKIND_RELATION,
        _ => false,
    });
    let Some(name) = range_var(part).filter(|_| !own.cmds.is_null()) else { return };
    if items!(own.cmds, AlterTableCmd).any(makes_columnar)
        && !am::is_columnar(OpenRel::table(part, LockMode::NoLock).rel().raw())
    {
        columnar::inherit_options(table, part);
    }
    // SAFETY: keeps the tag and the children of a private, well-formed statement.
    ddl::execute_parsed(unsafe { Ref::alloc(AlterTableStmt { relation: name.raw(), ..*own }) }.node(), text);
}

fn makes_columnar(command: Ref<AlterTableCmd>) -> bool {
    let default = || session_settings::get(c"default_table_access_method");
    command.subtype == AT_SetAccessMethod && string!(command.name).unwrap_or_else(default) == "columnar"
}
