//! Safe access to the backend's state: transaction status, roles and the server log.

use crate::pg::catalog::lookup;
use crate::pg::error::report::Report;
use crate::pg::server;
use crate::pg::server::backend;
use crate::pg::transaction::ids;
use pgrx::PgLogLevel;
use serde::{Deserialize, Serialize};
use std::ffi::CString;

/// The id of a transaction or subtransaction, with its epoch.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Xid(u64);

impl Xid {
    /// Assigns one if necessary.
    pub fn current() -> Self {
        Self(ids::current_full_xid())
    }

    /// Prepared transactions count. After a crash or a rewind, the id may be one that has not been assigned yet.
    pub fn is_in_progress(self) -> bool {
        let age = server::next_transaction_id().saturating_sub(self.0);
        // Only within this range do 32-bit ids compare correctly.
        (1..1 << 31).contains(&age) && ids::Xid::from(self.0 as u32).is_in_progress()
    }

    /// For this backend's transaction, while it ends.
    pub fn has_committed(self) -> bool {
        ids::Xid::from(self.0 as u32).did_commit()
    }
}

/// Whether the current user has the privileges of a role, which need not exist.
pub fn has_privileges_of(role: &str) -> bool {
    lookup::role(&CString::new(role).unwrap_or_default()).is_some_and(server::has_privileges_of)
}

/// Logs without STATEMENT and CONTEXT, which may contain passwords. Raises nothing, so it works while a transaction ends.
pub fn log(message: String) {
    let report = Report { sqlstate: "00000".into(), message, ..Report::default() };
    backend::without_log_context(|| report.emit(PgLogLevel::LOG_SERVER_ONLY));
}
