//! Keeps users from addressing one node's part of a table. A read would miss rows; a write would bypass statement triggers, and let the
//! copies of a reference table diverge.

use super::backend::{self, reserved};
use super::protocol::{Origin, STATEMENT_PREFIX};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::part;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, Ref, c_string, child, field, items};
use crate::pg::pg_sys::{self, Node, PlannedStmt};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::pg_guard;
use std::ffi::CStr;
use std::ffi::CString;

/// Rejects the part aliases in a rewritten query that no node has deparsed.
#[pg_guard]
pub extern "C-unwind" fn check_user_query(query: Ref<pg_sys::Query>) {
    for entry in query.levels().into_iter().flat_map(|level| level.entries()) {
        let name = field!(entry.eref).and_then(|names| c_string!(names.aliasname));
        // A shard move finds the rows of its changes through such an alias.
        let is_replay = || server::owner_code::is_confined() && server::is_superuser();
        if name.is_some_and(part::is_alias) && Distribution::of(entry.relid).is_some() && !is_replay() {
            reserved(&format!("table alias \"{}\"", entry.name())).raise();
        }
    }
}

/// Rejects a plan that writes through a part alias. The alias may come from a view, a rule or a function body, so the check cannot be the parser's.
///
/// # Safety
/// `plan` must be about to start.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_user_plan(plan: *const PlannedStmt) {
    // SAFETY: the executor's plan outlives this call.
    let plan = unsafe { Ref::of(plan.cast_mut()) };
    for entry in plan.entries() {
        let alias = || field!(entry.alias).and_then(|alias| c_string!(alias.aliasname));
        if entry.rellockmode == LockMode::RowExclusive.raw()
            && alias().is_some_and(|alias| part::version(&alias.to_string_lossy()).is_some())
            && Distribution::of(entry.relid).is_some()
            && !server::is_superuser()
        {
            let name = OpenRel::table(entry.relid, LockMode::NoLock).rel().sql_name();
            reserved(&format!("writing directly to the local shards of table {name}")).raise();
        }
    }
}

/// Rejects COPY's option for a part, unless the coordinator has sent it.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_copy(statement: *const pg_sys::CopyStmt, is_top_level: bool) {
    // SAFETY: the parse tree lives until ProcessUtility returns.
    let statement = unsafe { Ref::of(statement.cast_mut()) };
    let mut names = items!(statement.options, DefElem).filter_map(|option| c_string!(option.defname));
    let is_part = names.any(|name| name.to_bytes() == part::COPY_OPTION.as_bytes());
    if is_part && !(is_top_level && backend::origin() == Some(Origin::Client) || server::is_superuser()) {
        reserved(&format!("COPY option \"{}\"", part::COPY_OPTION)).raise();
    }
}

/// Keeps SQL from executing or replacing the coordinator's prepared statements: they skip privilege checks, and run as other roles later.
///
/// # Safety
/// `statement` must be a valid utility statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_prepared_name(statement: *const Node) {
    // SAFETY: the parse tree lives until ProcessUtility returns.
    let statement = unsafe { NodeRef::new(statement.cast_mut()) };
    let Some(name) = statement.and_then(prepared_name) else { return };
    if name.to_bytes().starts_with(STATEMENT_PREFIX.as_bytes()) {
        reserved(&format!("prepared statement \"{}\"", name.to_string_lossy())).raise();
    }
}

/// The name in a PREPARE or EXECUTE, which may be within EXPLAIN or CREATE TABLE AS.
fn prepared_name(node: NodeRef) -> Option<CString> {
    match node.utility() {
        Utility::Execute(execute) => c_string!(execute.name).map(CStr::to_owned),
        Utility::Prepare(prepare) => c_string!(prepare.name).map(CStr::to_owned),
        Utility::Explain(explain) => prepared_name(child!(explain.query)?),
        Utility::CreateTableAs(create) => prepared_name(child!(create.query)?),
        _ => prepared_name(node.as_query().and_then(|query| child!(query.utilityStmt))?),
    }
}
