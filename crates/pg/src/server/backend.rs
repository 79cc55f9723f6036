//! The state of this backend: its kind, the client's statement and the active portal.

use crate::memory::reserve;
use crate::pg_sys;
use crate::session_state::Scoped;
use std::cell::Cell;
use std::ffi::{CStr, c_char};

/// Whether this is a regular backend with a client connection.
pub fn is_client_backend() -> bool {
    // SAFETY: the variable is set once, when the process starts.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_BACKEND }
}

/// Whether the client has closed its connection. PostgreSQL by default notices that only when it sends or reads.
pub fn has_lost_client() -> bool {
    unsafe extern "C-unwind" {
        fn pq_check_connection() -> bool;
    }
    // SAFETY: a backend with a port has the wait event set that the function polls, and the closure owns nothing.
    unsafe { !pg_sys::MyProcPort.is_null() && !pg_sys::ffi::pg_guard_ffi_boundary(|| pq_check_connection()) }
}

pub fn is_wal_sender() -> bool {
    // SAFETY: the variable is set once, from the startup packet.
    unsafe { pg_sys::am_walsender }
}

/// Whether the process is running its exit callbacks.
pub fn is_exiting() -> bool {
    // SAFETY: only the main thread writes the flag.
    unsafe { pg_sys::proc_exit_inprogress }
}

/// Whether a foreign key check or action is running, or a trigger that it has fired.
pub fn in_foreign_key_query() -> bool {
    // SAFETY: the function only tests a flag of the security context.
    unsafe { pg_sys::InNoForceRLSOperation() }
}

/// `clock_timestamp()`.
pub fn clock_timestamp() -> i64 {
    // SAFETY: the function only reads the system clock.
    unsafe { pg_sys::GetCurrentTimestamp() }
}

/// The identifier that initdb has given this data directory.
pub fn system_identifier() -> u64 {
    // SAFETY: the control file is in shared memory before any backend starts.
    unsafe { pg_sys::GetSystemIdentifier() }
}

/// Whether the backend is processing a statement of its client.
#[inline]
pub fn has_client_statement() -> bool {
    // SAFETY: only the main thread writes the pointer, and it is not dereferenced.
    !unsafe { pg_sys::debug_query_string }.is_null()
}

/// Calls `read` with the text that the client has sent. `None` between statements.
pub fn with_client_statement<R>(read: impl FnOnce(&CStr) -> R) -> Option<R> {
    // SAFETY: the pointer is not null, and its terminated text lives until the statement that this call is part of ends.
    has_client_statement().then(|| read(unsafe { CStr::from_ptr(pg_sys::debug_query_string) }))
}

thread_local! {
    /// The text that the outermost [`NestedStatement`] has replaced.
    static ORIGINAL_STATEMENT: Cell<Option<*const c_char>> = const { Cell::new(None) };
}

/// Replaces `debug_query_string`, by which hooks recognize the statement that a backend has received, until it is dropped.
pub struct NestedStatement {
    enclosing: *const c_char,
    _original: Scoped<Cell<Option<*const c_char>>>,
}

impl NestedStatement {
    // PRIVATE: [session] Replaces `debug_query_string` during a nested statement.
    // Check: Its readers, such as `current_query` and `send_message_to_server_log`.
    /// # Safety
    /// `text` must be terminated and outlive the result, which must be dropped within the enclosing statement.
    pub unsafe fn enter(text: *const c_char) -> Self {
        // SAFETY: only the main thread uses the variable.
        let enclosing = unsafe { std::ptr::replace(&raw mut pg_sys::debug_query_string, text) };
        let original = ORIGINAL_STATEMENT.get().unwrap_or(enclosing);
        Self { enclosing, _original: Scoped::set(&ORIGINAL_STATEMENT, Some(original)) }
    }
}

impl Drop for NestedStatement {
    fn drop(&mut self) {
        // SAFETY: the enclosing statement still runs, so its text is valid.
        unsafe { pg_sys::debug_query_string = self.enclosing };
    }
}

/// The text that the client has sent, also during a [`NestedStatement`].
pub(crate) fn original_statement() -> Option<String> {
    // SAFETY: either pointer is null, or the terminated text of a statement that still runs.
    unsafe {
        let text = ORIGINAL_STATEMENT.get().unwrap_or(pg_sys::debug_query_string);
        (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned())
    }
}

// PRIVATE: [session] Clears `debug_query_string` and the error context stack while it logs a message.
// Check: `errfinish`, `check_log_of_query`.
/// Runs `body`, whose log messages then have neither STATEMENT nor CONTEXT lines. Interrupts are held meanwhile.
pub fn without_log_context(body: impl FnOnce()) {
    // SAFETY: PostgreSQL accepts null for both variables, and error recovery resets them if `body` does not return.
    super::holding_interrupts(|| unsafe {
        let saved = (pg_sys::debug_query_string, pg_sys::error_context_stack);
        (pg_sys::debug_query_string, pg_sys::error_context_stack) = (std::ptr::null(), std::ptr::null_mut());
        body();
        (pg_sys::debug_query_string, pg_sys::error_context_stack) = saved;
    });
}

// PRIVATE: [planner] Takes an empty error context stack for the top level of a simple Query message.
// Check: `exec_simple_query` adds no callback; `exec_bind_message`, SPI and SQL functions each add one.
/// Whether the caller works directly for a simple Query message, which fetches all rows of its statements.
pub fn is_in_simple_query() -> bool {
    is_client_backend() && reserve::is_only_error_context()
}

/// Properties of the portal that is starting or running.
#[derive(Clone, Copy)]
pub struct ActivePortal {
    /// It comes from DECLARE or from a cursor of PL/pgSQL.
    pub is_cursor: bool,
    /// It is starting and `pg_cursors` does not list it, like that of EXECUTE.
    pub is_starting_hidden: bool,
    pub is_unnamed: bool,
    /// A function has opened it, as for a FOR loop.
    pub is_from_function: bool,
    /// The address of its text, which its own queries share, and those of functions do not.
    pub text: *const c_char,
}

// PRIVATE: [session] Infers who opened the active portal from its name, visibility and options.
// Check: `ExecuteQuery`, `CreateNewPortal`, `SPI_cursor_open_internal`.
#[inline]
pub fn active_portal() -> Option<ActivePortal> {
    // SAFETY: the pointer is null or a portal in use, which cannot be dropped. Its fields are copied at once.
    unsafe { pg_sys::ActivePortal.as_ref() }.map(|portal| ActivePortal {
        // SAFETY: a portal has a terminated name.
        is_unnamed: unsafe { *portal.name } == 0,
        // SAFETY: as above. EXECUTE generates the same names, but hides its portal.
        is_from_function: portal.visible && unsafe { *portal.name } as u8 == b'<',
        text: portal.sourceText,
        is_cursor: portal.cursorOptions & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0,
        is_starting_hidden: !portal.visible && portal.status == pg_sys::PortalStatus::PORTAL_DEFINED,
    })
}

/// Whether the active portal runs a query, EXECUTE, CALL or DO.
pub fn runs_query_or_call() -> bool {
    use pg_sys::CommandTag::*;
    let tags = [
        CMDTAG_SELECT,
        CMDTAG_INSERT,
        CMDTAG_UPDATE,
        CMDTAG_DELETE,
        CMDTAG_MERGE,
        CMDTAG_EXECUTE,
        CMDTAG_CALL,
        CMDTAG_DO,
    ];
    // SAFETY: the pointer is null or a portal in use, which cannot be dropped.
    unsafe { pg_sys::ActivePortal.as_ref() }.is_some_and(|portal| tags.contains(&portal.commandTag))
}

/// Does what the protocol's Close message does, which libpq cannot send before version 17.
pub fn close_unnamed_portal() {
    // SAFETY: the portal is used only right after its lookup, and PostgreSQL refuses to drop one that is running.
    unsafe {
        let portal = pg_sys::GetPortalByName(c"".as_ptr());
        if !portal.is_null() {
            pg_sys::PortalDrop(portal, false);
        }
    }
}

// PRIVATE: [session] Recognizes the client's own plan by the active portal's name, visibility and last statement.
// Check: `exec_simple_query`, `ExecuteQuery`.
/// Whether a plan is that of a query which the client has sent, and no part of another statement. Raises nothing.
pub fn is_client_plan(plan: *const pg_sys::PlannedStmt) -> bool {
    if active_portal().is_none_or(|portal| portal.is_cursor || portal.is_from_function) {
        return false;
    }
    // SAFETY: a portal is active, and its list of plans is null or has at least one member.
    unsafe {
        let portal = &*pg_sys::ActivePortal;
        // EXECUTE runs its plan in a hidden portal with a name.
        let is_nested = !portal.visible && *portal.name != 0;
        let last = portal.stmts.as_ref().map(|plans| (*plans.elements.add(plans.length as usize - 1)).ptr_value);
        !is_nested && last == Some(plan.cast_mut().cast())
    }
}
