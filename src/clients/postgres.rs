//! Recognizes the queries of PostgreSQL's foreign keys (`ri_triggers.c`). They have no setting, because foreign keys depend on it.
//!
//! The security context alone does not suffice: the triggers that a referential action fires inherit it.

use crate::pg::server::backend;

fn is_generated(text: &[u8], command: &str, condition: &str) -> bool {
    let table = text.strip_prefix(command.as_bytes()).filter(|_| backend::in_foreign_key_query());
    table.map(String::from_utf8_lossy).is_some_and(|rest| {
        rest.trim_start_matches("ONLY ").starts_with('"') && rest.contains(condition) && rest.contains(" OPERATOR(")
    })
}

/// Whether a query looks for the referenced or referencing rows of one row.
pub fn checks_row(text: &[u8]) -> bool {
    text.ends_with(b" FOR KEY SHARE OF x") && is_generated(text, "SELECT 1 FROM ", "\" x WHERE ")
}

/// Whether a query executes CASCADE, SET NULL or SET DEFAULT.
pub fn is_referential_action(text: &[u8]) -> bool {
    is_generated(text, "DELETE FROM ", "\" WHERE $1") || is_generated(text, "UPDATE ", " WHERE $")
}

/// Whether a query within ALTER TABLE validates a foreign key, or looks for the references to a partition.
pub fn checks_table(text: &[u8]) -> bool {
    text.starts_with(b"SELECT fk.\"")
}

/// The latter, for DETACH PARTITION.
pub fn checks_partition(text: &[u8]) -> bool {
    checks_table(text) && String::from_utf8_lossy(text).contains("\" fk JOIN \"")
}
