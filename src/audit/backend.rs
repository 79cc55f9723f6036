//! Safe access to the backend's state: transaction status, roles and the server log.

use crate::pg::error::report::Report;
use crate::pg::{OidExt, pg_sys, server};
use pgrx::PgLogLevel;
use serde::{Deserialize, Serialize};
use std::ffi::CString;

/// The id of a transaction or subtransaction, with its epoch.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Xid(u64);

impl Xid {
    /// Assigns one if necessary.
    pub fn current() -> Self {
        // SAFETY: raises an ERROR where no id can be assigned.
        Self(unsafe { pg_sys::GetCurrentFullTransactionId() }.value)
    }

    /// Prepared transactions count. After a crash or a rewind, the id may be one that has not been assigned yet.
    pub fn is_in_progress(self) -> bool {
        let age = server::next_transaction_id().saturating_sub(self.0);
        // SAFETY: the id is within the range in which 32-bit ids compare correctly.
        (1..1 << 31).contains(&age) && unsafe { pg_sys::TransactionIdIsInProgress((self.0 as u32).into()) }
    }

    /// For this backend's transaction, while it ends.
    pub fn has_committed(self) -> bool {
        // SAFETY: the commit log still has a transaction this recent.
        unsafe { pg_sys::TransactionIdDidCommit((self.0 as u32).into()) }
    }
}

/// Whether the current user has the privileges of a role, which need not exist.
pub fn has_privileges_of(role: &str) -> bool {
    let name = CString::new(role).unwrap_or_default();
    // SAFETY: a catalog lookup by a terminated name.
    let role = unsafe { pg_sys::get_role_oid(name.as_ptr(), true) };
    role.is_valid() && server::has_rights_of(role)
}

pub fn is_utf8() -> bool {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::GetDatabaseEncoding() == pg_sys::pg_enc::PG_UTF8 as i32 }
}

pub fn uses_fsync() -> bool {
    // SAFETY: only the main thread changes settings.
    unsafe { pg_sys::enableFsync }
}

/// Logs without STATEMENT and CONTEXT, which may contain passwords. Raises nothing, so it works while a transaction ends.
pub fn log(message: String) {
    let report = Report { sqlstate: "00000".into(), message, ..Report::default() };
    // SAFETY: both variables may be null. With interrupts held, the report returns and they are restored.
    server::holding_interrupts(|| unsafe {
        let (statement, context) = (pg_sys::debug_query_string, pg_sys::error_context_stack);
        (pg_sys::debug_query_string, pg_sys::error_context_stack) = (std::ptr::null(), std::ptr::null_mut());
        report.emit(PgLogLevel::LOG_SERVER_ONLY);
        (pg_sys::debug_query_string, pg_sys::error_context_stack) = (statement, context);
    });
}
