//! Runs top-level statements in a background worker. Procedures can commit, and statements that cannot run in a
//! transaction block work.

use crate::compat::{self, pointers};
use crate::memory::new_context;
use crate::pg_sys;
use std::ffi::CStr;

// PRIVATE: [session] Sets `debug_query_string` for the statements of a background worker.
// Check: `exec_simple_query`.
/// Executes a text with one or more statements, each in a transaction of its own. An ERROR leaves the transaction open.
pub fn execute(text: &CStr) {
    // SAFETY: called in a background worker between transactions, and `text` outlives the statements. Parse trees and
    // plans have their own context, because a statement may commit.
    unsafe {
        let memory = new_context(pg_sys::TopMemoryContext, c"Orochi statement");
        pg_sys::debug_query_string = text.as_ptr();
        begin(memory);
        let statements = pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr()));
        for (number, statement) in statements.into_iter().enumerate() {
            if number > 0 {
                begin(memory);
            }
            run(statement, text);
            pg_sys::CommitTransactionCommand();
        }
        pg_sys::debug_query_string = std::ptr::null();
        pg_sys::MemoryContextSwitchTo(pg_sys::TopMemoryContext);
        pg_sys::MemoryContextDelete(memory);
    }
}

/// # Safety
/// No transaction may be open, and `memory` must be a live context.
unsafe fn begin(memory: pg_sys::MemoryContext) {
    // SAFETY: no transaction is open, and `memory` is deleted only after the last statement.
    unsafe {
        pg_sys::SetCurrentStatementStartTimestamp();
        pg_sys::StartTransactionCommand();
        pg_sys::MemoryContextSwitchTo(memory);
    }
}

// PRIVATE: [session] Runs a statement in a hidden portal, as the simple protocol does.
// Check: `exec_simple_query`.
/// # Safety
/// `statement` must be one of `text`, and a transaction be open.
unsafe fn run(statement: *mut pg_sys::RawStmt, text: &CStr) {
    // SAFETY: the steps of `exec_simple_query`. `statement` was parsed from `text`, and both outlive the portal.
    unsafe {
        let (none, text) = (std::ptr::null_mut(), text.as_ptr());
        let needs_snapshot = pg_sys::analyze_requires_snapshot(statement);
        if needs_snapshot {
            pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        }
        let queries = pg_sys::pg_analyze_and_rewrite_fixedparams(statement, text, std::ptr::null(), 0, none);
        let plans = pg_sys::pg_plan_queries(queries, text, pg_sys::CURSOR_OPT_PARALLEL_OK as i32, std::ptr::null_mut());
        if needs_snapshot {
            pg_sys::PopActiveSnapshot();
        }
        let portal = pg_sys::CreatePortal(c"".as_ptr(), true, true);
        (*portal).visible = false;
        let tag = pg_sys::CreateCommandTag((*statement).stmt);
        pg_sys::PortalDefineQuery(portal, std::ptr::null(), text, tag, plans, std::ptr::null_mut());
        pg_sys::PortalStart(portal, std::ptr::null_mut(), 0, std::ptr::null_mut());
        compat::run_portal(portal);
        pg_sys::PortalDrop(portal, false);
    }
}

/// Executes a statement for a procedure written in Rust, which may commit where the procedure may.
///
/// # Safety
/// `info` must be the frame of the procedure.
pub unsafe fn execute_within(info: pg_sys::FunctionCallInfo, statement: &CStr) {
    // SAFETY: `info` is the frame of a procedure, whose context is null or a `CallContext`. SPI only reads the text and
    // the options.
    unsafe {
        let atomic = (*info).context.cast::<pg_sys::CallContext>().as_ref().is_none_or(|context| context.atomic);
        let options = pg_sys::SPIExecuteOptions { allow_nonatomic: !atomic, ..Default::default() };
        pg_sys::SPI_connect_ext(if atomic { 0 } else { pg_sys::SPI_OPT_NONATOMIC as i32 });
        pg_sys::SPI_execute_extended(statement.as_ptr(), &options);
        pg_sys::SPI_finish();
    }
}
