//! The heuristics that infer a client's purpose from its statements or settings, for tools that cannot be taught about Orochi.
//!
//! Each has a setting that disables it, and a row in `docs/reference/clients.md`. See also [`report_omission`].

pub mod pg_dump;
pub mod postgres;
pub mod settings;

use crate::pg::catalog::{constraints, lookup};
use crate::pg::compat::selected_columns::is_selected;
use crate::pg::error::report::Report;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{Query, RangeTblEntry};
use crate::pg::server::{guc, restored, session_settings};
use pgrx::PgLogLevel;

/// Reports that a heuristic removes rows from the query that is being planned. The plan is not reused, because the next
/// execution may have other settings, and has to be reported too.
pub fn report_omission(level: PgLogLevel, message: String, hint: &str) {
    Report { message, hint: Some(hint.into()), ..Report::default() }.emit(level);
    guc::reset_plans(0, std::ptr::null_mut());
}

/// Whether a query reads `pg_constraint` by type, and cannot tell a foreign key from its copies for partitions.
pub fn lists_constraints(query: Ref<Query>, entry: Ref<RangeTblEntry>) -> bool {
    let reads = |name| lookup::column(entry.relid, name).is_some_and(|column| is_selected(query, entry, column));
    let is_catalog = entry.relid.to_u32() == constraints::CATALOG;
    settings::CONSTRAINT_LISTS.get() && is_catalog && reads(c"contype") && !reads(c"conparentid")
}

/// Whether this is the ordinary connection through which Debezium reads its snapshots.
pub fn is_debezium() -> bool {
    settings::DEBEZIUM.get() && session_settings::equals(c"application_name", c"Debezium General")
}

/// Whether this session is restoring a dump. Raises nothing.
pub fn is_restore() -> bool {
    settings::RESTORE.get() && restored::has_dump_settings()
}

/// Whether a text, which need not be valid SQL, may set a secret. Allocates and raises nothing.
pub fn may_set_secret(text: &[u8]) -> bool {
    let is = |word: &[u8], names: &[&str]| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
    let (mut before, mut alters_system, mut end): ([&[u8]; 2], _, _) = ([b"", b""], false, 0);
    settings::SECRETS.get()
        && text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').any(|word| {
            let mut rest = text[end + word.len()..].iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != b'"');
            end += word.len() + 1;
            let is_qualified = is(before[1], &["orochi", "orochi_internal"]);
            let is_read = is(before[0], &["show", "reset", "current_setting"]);
            // A misspelled prefix makes ALTER SYSTEM fail, which logs the statement.
            alters_system |= is(before[1], &["alter"]) && is(word, &["system"]);
            if !word.is_empty() {
                before = [before[1], word];
            }
            is(word, &["s3_secret_key", "s3_session_token"]) && (is_qualified || alters_system) && !is_read
                || is(word, &["set_cluster_setting", "cluster_setting_request"])
                    && (is_qualified || matches!(rest.next(), Some(b'(' | b'/' | b'-')))
        })
}
