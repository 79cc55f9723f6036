//! Executes the ALTER TABLE subcommands that PostgreSQL would not pass on to parts. With ONLY, they affect new chunks only.

use super::parameters;
use super::subcommands::{Rule, rule};
use crate::columnar::{self, am};
use crate::pg::catalog::{RelKind, privileges, relations::sql_name};
use crate::pg::compat::alter_table::{
    PARENTS_HAVE_ACCESS_METHOD,
    subtypes::{AT_SetAccessMethod, AT_SetTableSpace},
};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::node::parse_tree::{range_var, relation, string};
use crate::pg::node::{Ref, field, set};
use crate::pg::partition::{self, ddl};
use crate::pg::pg_sys::{AlterTableCmd, AlterTableStmt, Oid};
use crate::pg::server::session_settings;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

/// Calls `run` with the table's own subcommands, and then alters the parts. `None` if the statement needs nothing of this.
pub fn execute(statement: Ref<AlterTableStmt>, text: &CStr, run: impl FnOnce(Ref<AlterTableStmt>)) -> Option<()> {
    let commands: Vec<_> = statement.commands().collect();
    commands.iter().find(|it| matches!(rule(it.subtype), Rule::Repeated | Rule::Storage | Rule::Refused { .. }))?;
    let (table, lock) = lock_table(statement)?;
    commands.iter().for_each(|command| check(table, *command));
    let is_hypertable = super::is_hypertable(table);
    run(statement.with_commands(statement.commands().filter(|command| match command.subtype == AT_SetAccessMethod {
        true => is_hypertable && PARENTS_HAVE_ACCESS_METHOD,
        false => rule(command.subtype) != Rule::Storage,
    })));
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
        if sets_tablespace && RelKind::of(member) == RelKind::PARTITIONED_TABLE {
            privileges::record_role_dependencies(member);
        }
    }
    Some(())
}

/// Checks and locks the statement's table as PostgreSQL would, if it has parts.
fn lock_table(statement: Ref<AlterTableStmt>) -> Option<(Oid, LockMode)> {
    relation(field!(statement.relation)).filter(|table| super::has_parts(*table) && !server::binary_upgrade())?;
    server::forbid_if_read_only(c"ALTER TABLE");
    let lock = statement.lock_mode();
    let table = statement.lock_relation(lock);
    super::has_parts(table).then_some((table, lock))
}

fn check(table: Oid, command: Ref<AlterTableCmd>) {
    if let Rule::Refused { form, hint } = rule(command.subtype) {
        OrochiError::OperationFailed {
            what: format!("{form} is not supported for table {}", sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "The change cannot be applied to all present and future chunks or shards.".into(),
            hint: Some(hint),
        }
        .raise();
    }
}

fn alter_part(table: Oid, part: Oid, statement: Ref<AlterTableStmt>, text: &CStr) {
    let _scratch = ScratchContext::enter();
    let kind = RelKind::of(part);
    let own = statement.with_commands(statement.commands().filter(|command| match rule(command.subtype) {
        Rule::Repeated => kind != RelKind::FOREIGN_TABLE,
        Rule::Storage => kind == RelKind::TABLE,
        _ => false,
    }));
    let Some(name) = range_var(part).filter(|_| !own.cmds.is_null()) else { return };
    if own.commands().any(makes_columnar) && !am::is_columnar(OpenRel::table(part, LockMode::NoLock).rel()) {
        columnar::inherit_options(table, part);
    }
    set!(own, relation = name);
    ddl::execute_parsed(own.node(), text);
}

fn makes_columnar(command: Ref<AlterTableCmd>) -> bool {
    let default = || session_settings::get(c"default_table_access_method");
    command.subtype == AT_SetAccessMethod && string!(command.name).unwrap_or_else(default) == "columnar"
}
