//! Keeps secret values of settings out of results, heartbeats, the server log and `pg_stat_activity`.
//!
//! PostgreSQL logs a statement before it is analyzed, so the log hook can go only by its text. It withholds only the
//! statements of superusers, who can turn logging off anyway. Other roles must not evade the log by adding a comment.

use crate::clients;
use crate::cluster::participant;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, ErrorData};
use crate::pg::server::{authentication, replication, worker};
use pgrx::{PgLogLevel, PgSqlErrorCode, pg_guard};
use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;

const MASK: &str = "********";
const SECRET_SUFFIXES: [&str; 6] = ["secret", "_key", "token", "password", "passphrase_command", "external_id"];
const WITHHELD: &CStr = c"<statement withheld: it may contain the value of a secret setting>";
/// The postmaster's message at a reload, before translation.
const CHANGED: &CStr = c"parameter \"%s\" changed to \"%s\"";

/// Goes by the name, so that it also covers the settings of other extensions and of applications.
pub fn is_secret(name: &str) -> bool {
    SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

pub fn masked(name: &str, value: &str) -> String {
    if is_secret(name) && !value.is_empty() { MASK } else { value }.into()
}

/// The first 32 bits of an HMAC. Within a transaction.
pub fn digest(key: &str, name: &str, value: &str) -> Result<u32, OrochiError> {
    let code = authentication::hmac(key, &format!("setting {name} {value}"))?;
    Ok(code.chars().take(8).filter_map(|digit| digit.to_digit(16)).fold(0, |digest, digit| digest << 4 | digit))
}

/// Replaces the current statement in `pg_stat_activity`.
pub fn hide_activity() {
    worker::report_activity(Some(WITHHELD));
}

/// Whether a string in a control message's JSON may be the name of a secret custom setting.
fn names_secret(message: &CStr) -> bool {
    message
        .to_bytes()
        .split(|byte| matches!(byte, b'"' | b'\\'))
        .any(|word| word.contains(&b'.') && str::from_utf8(word).is_ok_and(is_secret))
}

/// Unguarded, and allocates nothing for other reports: it also sees those about a lack of memory.
///
/// # Safety
/// `report` must be the argument of `emit_log_hook`.
pub unsafe fn before_log(report: *mut ErrorData) {
    // SAFETY: PostgreSQL passes the current report. Its strings and the statement are null or terminated.
    unsafe {
        let has_secret =
            |text: *const c_char| !text.is_null() && clients::may_set_secret(CStr::from_ptr(text).to_bytes());
        let ErrorData { message_id, message, detail, context, internalquery, hide_stmt, .. } = *report;
        // Reports set `hide_stmt` if they quote the statement themselves.
        let quotes_statement = hide_stmt && (has_secret(message) || has_secret(detail));
        if !message_id.is_null() && CStr::from_ptr(message_id) == CHANGED {
            mask_new_value(report);
        } else if participant::is_receiving(names_secret) {
            withhold_statement(report, hide_stmt, true);
        } else if quotes_statement
            || has_secret(pg_sys::debug_query_string)
            || has_secret(context)
            || has_secret(internalquery)
        {
            withhold_statement(report, quotes_statement, false);
        }
    }
}

/// # Safety
/// `field` must be a string of the current report, whose memory context is current.
unsafe fn replace(field: &mut *mut c_char, text: Option<&CStr>) {
    // SAFETY: a report owns its strings, and frees those that are not null.
    unsafe {
        let old = std::mem::replace(field, text.map_or(null_mut(), |text| Context::current().copy_string(text)));
        if !old.is_null() {
            pg_sys::pfree(old.cast());
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn mask_new_value(report: *mut ErrorData) {
    // SAFETY: `before_log` passes the current report, which has a message.
    let message = unsafe { CStr::from_ptr((*report).message) }.to_string_lossy().to_ascii_lowercase();
    // Quotation marks depend on `lc_messages`.
    let mut words = message.split(|it: char| !it.is_ascii_alphanumeric() && !matches!(it, '_' | '.'));
    if let Some(name) = words.find(|word| word.contains(['_', '.'])).filter(|name| is_secret(name)) {
        let masked = CString::new(format!("parameter \"{name}\" changed to \"{MASK}\"")).unwrap_or_default();
        // SAFETY: the hook runs in the report's memory context.
        unsafe { replace(&mut (*report).message, Some(&masked)) };
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn withhold_statement(
    report: *mut ErrorData,
    quotes_statement: bool,
    is_control_message: bool,
) {
    if !is_control_message && replication::setting(c"is_superuser") != "on" {
        return;
    }
    // SAFETY: `before_log` passes the current report, in its memory context.
    unsafe {
        let report = &mut *report;
        (report.hide_stmt, report.hide_ctx) = (true, true);
        replace(&mut report.internalquery, None);
        if quotes_statement {
            replace(&mut report.message, Some(WITHHELD));
            replace(&mut report.detail, None);
        }
        if report.elevel == PgLogLevel::ERROR as i32 {
            // A syntax error quotes a token.
            report.output_to_server &= report.sqlerrcode != PgSqlErrorCode::ERRCODE_SYNTAX_ERROR as i32;
            hide_activity();
        }
    }
}
