//! Keeps users from writing one node's part of a table, which would bypass statement triggers and let the copies of a reference table diverge.

use super::{ORIGIN, reserved};
use crate::cluster::connection::protocol::{Origin, STATEMENT_PREFIX};
use crate::cluster::definition::Distribution;
use crate::cluster::part;
use crate::pg::compat::pointers;
use crate::pg::pg_sys::{self, Node, NodeTag, PlannedStmt, RangeTblEntry};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::pg_guard;
use std::ffi::CStr;

/// Rejects a plan that writes through a part alias. The alias may come from a view, a rule or a function body, so the check cannot be the parser's.
///
/// # Safety
/// `plan` must be about to start.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_user_plan(plan: *const PlannedStmt) {
    // SAFETY: a range table holds entries, whose aliases have names and whose tables are locked by now.
    unsafe {
        for entry in pointers::<RangeTblEntry>((*plan).rtable).into_iter().map(|entry| &*entry) {
            let is_part =
                |alias: &pg_sys::Alias| part::version(&CStr::from_ptr(alias.aliasname).to_string_lossy()).is_some();
            if entry.rellockmode == LockMode::RowExclusive.raw()
                && entry.alias.as_ref().is_some_and(is_part)
                && Distribution::of(entry.relid).is_some()
                && !server::is_superuser()
            {
                let name = OpenRel::table(entry.relid, LockMode::NoLock).rel().sql_name();
                reserved(&format!("writing directly to the local shards of table {name}")).raise();
            }
        }
    }
}

/// Rejects COPY's option for a part, unless the coordinator has sent it.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_copy(statement: *const pg_sys::CopyStmt, is_top_level: bool) {
    // SAFETY: the options are named `DefElem` nodes.
    let is_part = unsafe {
        let mut options = pointers::<pg_sys::DefElem>((*statement).options).into_iter();
        options.any(|option| CStr::from_ptr((*option).defname).to_bytes() == part::COPY_OPTION.as_bytes())
    };
    if is_part && !(is_top_level && ORIGIN.get() == Some(Origin::Client) || server::is_superuser()) {
        reserved(&format!("COPY option \"{}\"", part::COPY_OPTION)).raise();
    }
}

/// Keeps SQL from executing or replacing the coordinator's prepared statements: they skip privilege checks, and run as other roles later.
///
/// # Safety
/// `statement` must be a valid utility statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn check_prepared_name(statement: *const Node) {
    let mut node = statement;
    // SAFETY: each cast follows the node's tag, and both statements have a name.
    let name = unsafe {
        CStr::from_ptr(loop {
            node = match node.as_ref().map(|node| node.type_) {
                Some(NodeTag::T_ExplainStmt) => (*node.cast::<pg_sys::ExplainStmt>()).query,
                Some(NodeTag::T_CreateTableAsStmt) => (*node.cast::<pg_sys::CreateTableAsStmt>()).query,
                Some(NodeTag::T_Query) => (*node.cast::<pg_sys::Query>()).utilityStmt,
                Some(NodeTag::T_ExecuteStmt) => break (*node.cast::<pg_sys::ExecuteStmt>()).name,
                Some(NodeTag::T_PrepareStmt) => break (*node.cast::<pg_sys::PrepareStmt>()).name,
                _ => return,
            };
        })
    };
    if name.to_bytes().starts_with(STATEMENT_PREFIX.as_bytes()) {
        reserved(&format!("prepared statement \"{}\"", name.to_string_lossy())).raise();
    }
}
