//! Makes the scripts of Orochi and its alias extensions independent of the session's settings.
//!
//! A script cannot do that with SET: it is parsed as a whole before its first statement runs, and SET LOCAL would outlast it.

use super::session_settings;
use crate::node::parse_tree::Utility;
use crate::node::{NodeRef, c_string};
use std::ffi::CStr;

const EXTENSIONS: [&CStr; 4] = [c"orochi", c"timescaledb", c"timescaledb_toolkit", c"vector"];

/// The settings that change how SQL is parsed or generated, or where objects are stored. PostgreSQL sets `search_path` itself.
/// `session_replication_role` is left alone: no script relies on a trigger, and the user may want to silence event triggers.
const SETTINGS: [(&CStr, &CStr); 11] = [
    (c"array_nulls", c"on"),
    (c"backslash_quote", c"safe_encoding"),
    (c"datestyle", c"ISO, MDY"),
    (c"default_table_access_method", c"heap"),
    (c"default_tablespace", c""),
    (c"extra_float_digits", c"1"),
    (c"intervalstyle", c"postgres"),
    (c"quote_all_identifiers", c"off"),
    (c"standard_conforming_strings", c"on"),
    (c"timezone", c"GMT"),
    (c"transform_null_equals", c"off"),
];

/// Whether a utility statement creates or updates one of these extensions. Raises nothing.
pub fn is_run_by(statement: NodeRef) -> bool {
    match statement.utility() {
        Utility::CreateExtension(create) => c_string!(create.extname).is_some_and(|name| EXTENSIONS.contains(&name)),
        Utility::AlterExtension(alter) => c_string!(alter.extname).is_some_and(|name| EXTENSIONS.contains(&name)),
        _ => false,
    }
}

/// Runs such a statement.
pub fn with_settings(body: &dyn Fn()) {
    session_settings::scoped(true, || {
        fix_settings();
        body();
    });
}

/// Applies the settings until the end of the enclosing script or [`session_settings::scoped`].
pub fn fix_settings() {
    for (name, value) in SETTINGS {
        session_settings::set_scoped(name, Some(value), false);
    }
}
