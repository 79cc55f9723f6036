//! Reasons why the target of a change stream may differ from its source although no message was rejected.
//!
//! `orochi.pipeline_status()` and `orochi.health()` show them until the cause is gone or the pipeline is altered.

use super::catalog;
use crate::pg::server::session_settings;
use std::collections::BTreeMap;

/// Per pipeline, since field names may be data.
pub const MAX_WARNINGS: usize = 100;

/// Messages by subject. `None` withdraws a warning.
pub type Warnings = BTreeMap<String, Option<String>>;

/// Replaces the characters that the database may be unable to store.
pub fn printable(text: &str) -> String {
    let is_storable = text.is_ascii() || session_settings::equals(c"server_encoding", c"UTF8");
    text.replace(|c: char| c == '\0' || !is_storable && !c.is_ascii(), "?")
}

pub fn store(pipeline: i64, warnings: &Warnings) {
    if warnings.is_empty() || !catalog::has_change_state() {
        return;
    }
    let statement = "WITH given AS (SELECT * FROM unnest($2, $3) g (subject, message)),
            known AS (SELECT subject FROM orochi_internal.pipeline_warning WHERE pipeline_id = $1 AND NOT starts_with(subject, 'match ')),
            withdrawn AS (DELETE FROM orochi_internal.pipeline_warning WHERE pipeline_id = $1 AND subject IN (SELECT subject FROM given WHERE message IS NULL))
        INSERT INTO orochi_internal.pipeline_warning SELECT $1, * FROM given WHERE message IS NOT NULL AND subject NOT IN (TABLE known)
            LIMIT (SELECT greatest($4 - count(*), 0) FROM known) ON CONFLICT DO NOTHING RETURNING message";
    let (subjects, messages): (Vec<_>, Vec<_>) =
        warnings.iter().map(|(subject, message)| (printable(subject), message.as_deref().map(printable))).unzip();
    let arguments = [pipeline.into(), subjects.into(), messages.into(), (MAX_WARNINGS as i64).into()];
    crate::pg::server::begin_writing();
    for message in catalog::query(statement, &arguments, |row| row.get::<String>(1)).into_iter().flatten() {
        pgrx::warning!("pipeline {pipeline}: {message}");
    }
}

pub fn clear(pipeline: i64) {
    if catalog::has_change_state() {
        catalog::execute("DELETE FROM orochi_internal.pipeline_warning WHERE pipeline_id = $1", &[pipeline.into()]);
    }
}
