//! Utility statements in TimescaleDB's dialect. Table options are passed to functions of the alias, which propagate their own effects in a cluster.

use crate::partitioning::parts::statements::Next;
use crate::pg::catalog::{self, RelKind, timescale_alias};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{relation, relation_to_create, string};
use crate::pg::node::{NodeRef, Ref, copy_with, field, items, set};
use crate::pg::pg_sys::{self, AlterTableType, DefElem, NodeTag, Oid, PlannedStmt};
use crate::pg::server::{self, database};
use crate::pg::spi;
use crate::workers::EXTENSION;
use pgrx::pg_guard;

const PREFIXES: [&str; 2] = ["timescaledb", "tsdb"];
const ALIASES: [&str; 2] = ["timescaledb", "timescaledb_toolkit"];

/// Whether [`intercept`] has to see a statement. Raises nothing.
pub fn may_concern(tag: NodeTag) -> bool {
    matches!(
        tag,
        NodeTag::T_CreateExtensionStmt | NodeTag::T_CreateStmt | NodeTag::T_AlterTableStmt | NodeTag::T_IndexStmt
    )
}

/// Returns true if it has executed the statement.
///
/// # Safety
/// `statement` must be the utility hook's, and `execute` must own nothing that an ERROR could leak.
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(statement: *mut PlannedStmt, execute: &Next) -> bool {
    // SAFETY: the hook's statement is well-formed.
    let node = unsafe { Ref::of((*statement).utilityStmt) }.node();
    // SAFETY: the copy differs only in its utility statement, and the boundary turns an ERROR into unwinding.
    let execute = |node: NodeRef| unsafe {
        let copy = Ref::alloc(PlannedStmt { utilityStmt: node.raw(), ..*statement });
        pg_sys::ffi::pg_guard_ffi_boundary(|| (execute.0)(copy.raw()));
    };
    node.cast().into_iter().for_each(create_orochi_for_alias);
    node.cast()
        .and_then(alter_table)
        .or_else(|| create_table(node.cast()?, execute))
        .or_else(|| create_index(node.cast()?, execute))
        .is_some()
}

/// Applications omit CASCADE. This runs with the user's own privileges.
fn create_orochi_for_alias(statement: Ref<pg_sys::CreateExtensionStmt>) {
    const IS_ALIAS: &str =
        "SELECT true FROM pg_available_extension_versions WHERE name = $1 AND 'orochi' = ANY (requires)";
    let Some(name) = string!(statement.extname).filter(|name| ALIASES.contains(&name.as_str())) else { return };
    let is_alias = || spi::one::<bool>(IS_ALIAS, &[name.into()]).is_some();
    if !database::has_extension(EXTENSION) && server::with_system_names(is_alias) {
        spi::run("CREATE EXTENSION orochi");
    }
}

fn has_prefix(option: &Ref<DefElem>) -> bool {
    let option = *option;
    string!(option.defnamespace).is_some_and(|prefix| PREFIXES.contains(&prefix.as_str()))
}

/// Calls a function of the alias with a table and its options. RESET passes nulls.
fn apply(function: &str, table: Oid, options: &[Ref<DefElem>], is_reset: bool) {
    let (names, values): (Vec<_>, Vec<_>) = options
        .iter()
        .map(|&option| (string!(option.defname), (!is_reset).then(|| catalog::options::entry(option).1)))
        .unzip();
    let call = format!("SELECT _timescaledb_internal.{function}($1, _timescaledb_internal.parse_options($2, $3))");
    spi::run_with(&call, &[table.into(), names.into(), values.into()]);
}

fn create_table(statement: Ref<pg_sys::CreateStmt>, execute: impl Fn(NodeRef)) -> Option<()> {
    let (options, others): (Vec<_>, Vec<_>) = items!(statement.options, DefElem).partition(has_prefix);
    if options.is_empty() || !timescale_alias::is_installed() {
        return None;
    }
    let name = field!(statement.relation)?;
    let is_new = relation_to_create(name).is_none();
    let plain = statement.shallow_copy();
    set!(plain, options = others);
    execute(plain.node());
    if is_new {
        server::next_command();
        apply("create_with_options", relation_to_create(name).unwrap_or_default(), &options, false);
    }
    Some(())
}

/// `transaction_per_chunk` asks for a build that does not block writers until its end, which CONCURRENTLY provides.
fn create_index(statement: Ref<pg_sys::IndexStmt>, execute: impl Fn(NodeRef)) -> Option<()> {
    let (options, others): (Vec<_>, Vec<_>) = items!(statement.options, DefElem).partition(|&option| {
        has_prefix(&option) && string!(option.defname).as_deref() == Some("transaction_per_chunk")
    });
    let option = options.last().filter(|_| timescale_alias::is_installed())?;
    // SAFETY: reads a well-formed option, and raises an error unless it is a Boolean.
    let is_per_chunk = unsafe { pg_sys::defGetBoolean(option.raw()) };
    execute(copy_with!(statement, options = others, concurrent = statement.concurrent || is_per_chunk).node());
    Some(())
}

fn alter_table(statement: Ref<pg_sys::AlterTableStmt>) -> Option<()> {
    let options_of = |command: Ref<pg_sys::AlterTableCmd>| match command.subtype {
        AlterTableType::AT_SetRelOptions | AlterTableType::AT_ResetRelOptions => items!(command.def, DefElem).collect(),
        _ => Vec::new(),
    };
    let commands: Vec<_> =
        items!(statement.cmds, AlterTableCmd).map(|command| (command.subtype, options_of(command))).collect();
    if !commands.iter().any(|(_, options)| options.iter().any(has_prefix)) || !timescale_alias::is_installed() {
        return None;
    }
    // Continuous aggregates are views, and have their own options.
    let table = relation(field!(statement.relation)).filter(|table| {
        statement.objtype == pg_sys::ObjectType::OBJECT_TABLE && RelKind::of(*table) != RelKind::VIEW
    })?;
    server::forbid_if_read_only(c"ALTER TABLE");
    if commands.iter().any(|(_, options)| options.is_empty() || !options.iter().all(has_prefix)) {
        let table = catalog::relations::sql_name(table);
        let what = format!("cannot combine timescaledb options with other changes to table {table}");
        OrochiError::Unsupported { what, hint: Some("Use separate ALTER TABLE statements.") }.raise();
    }
    for (subtype, options) in commands {
        apply("set_options", table, &options, subtype == AlterTableType::AT_ResetRelOptions);
    }
    Some(())
}
