//! Recognizes pg_dump, which has no interface for extensions.

use super::settings::PG_DUMP;
use crate::pg::server::session_settings;
use crate::pg::transaction::state;

/// How the query that resolves `--table` and similar options begins in all supported versions, apart from whitespace.
const PATTERN_QUERY: &str = "SELECT c.oid FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_namespace n
    ON n.oid OPERATOR(pg_catalog.=) c.relnamespace WHERE c.relkind OPERATOR(pg_catalog.=) ANY";

/// The same for `--schema` and `--exclude-schema`.
const SCHEMA_PATTERN_QUERY: &str = "SELECT oid FROM pg_catalog.pg_namespace n\n";

fn is_read_only_snapshot() -> bool {
    state::is_read_only() && state::uses_transaction_snapshot()
}

/// Those after `Tables` are distinctive only in a transaction that has listed the tables.
#[derive(Clone, Copy, PartialEq)]
pub enum DumpQuery {
    Pattern,
    SchemaPattern,
    Schemas,
    Tables,
    Indexes,
    Labels,
    Sequences,
    OneSequence,
    SequencePosition,
    BinaryUpgrade,
}

/// Identifies a catalog query by the names of its result columns.
pub fn classify(names: &[&str], text: &str) -> Option<DumpQuery> {
    let has = |wanted: &[&str]| wanted.iter().all(|name| names.contains(name));
    let mut words = text.split_whitespace();
    Some(match names {
        _ if !PG_DUMP.get() => return None,
        ["oid"] if PATTERN_QUERY.split_whitespace().all(|word| words.next() == Some(word)) => DumpQuery::Pattern,
        ["oid"] if text.starts_with(SCHEMA_PATTERN_QUERY) && is_read_only_snapshot() => DumpQuery::SchemaPattern,
        ["tableoid", "oid", "nspname", "nspowner", "nspacl", "acldefault"] => DumpQuery::Schemas,
        ["last_value", "is_called"] => DumpQuery::SequencePosition,
        _ if has(&["is_identity_sequence", "owning_tab", "relkind", "amname", "toast_reloptions"]) => DumpQuery::Tables,
        _ if has(&["indexdef", "indexname", "indrelid"]) => DumpQuery::Indexes,
        _ if has(&["label", "provider", "classoid", "objoid", "objsubid"]) => DumpQuery::Labels,
        _ if has(&["seqrelid", "seqstart", "seqincrement"]) => DumpQuery::Sequences,
        _ if has(&["seqstart", "seqincrement"]) => DumpQuery::OneSequence,
        _ if has(&["relfilenode"]) => DumpQuery::BinaryUpgrade,
        _ => return None,
    })
}

/// Ignores the setting, because it serves to refuse a partial dump whose queries were not recognized.
pub fn has_application_name() -> bool {
    session_settings::equals(c"application_name", c"pg_dump")
}

/// Whether this is a connection of `--jobs`, which sends no catalog queries.
pub fn is_worker(has_imported_snapshot: bool) -> bool {
    PG_DUMP.get() && has_imported_snapshot && has_application_name()
}
