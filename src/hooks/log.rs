//! The hook that edits reports before they are logged and sent.

use super::PREVIOUS;
use crate::cluster::ddl::shard_hiding::error_names;
use crate::cluster::membership::configuration::secrets;
use crate::columnar::foreign_writes;
use crate::monitor::health::pages;
use crate::pg::pg_sys::ErrorData;

pub unsafe extern "C-unwind" fn emit_log(report: *mut ErrorData) {
    // SAFETY: PostgreSQL passes the current report, with its memory context current. This frame owns nothing.
    unsafe {
        secrets::before_log(report);
        error_names::before_report(report);
        foreign_writes::before_log(report);
        pages::before_log(report);
        if let Some(next) = PREVIOUS.get().and_then(|p| p.emit_log) {
            next(report);
        }
    }
}
