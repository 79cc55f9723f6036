//! What is known of compiled functions, whose bodies cannot be read.

use crate::pg::catalog::{self, Catalog, Volatility};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::function_language;

/// The built-in functions that run queries which their arguments choose.
const QUERY_RUNNERS: [u32; 12] = [
    pg_sys::F_QUERY_TO_XML,
    pg_sys::F_QUERY_TO_XML_AND_XMLSCHEMA,
    pg_sys::F_CURSOR_TO_XML,
    pg_sys::F_TABLE_TO_XML,
    pg_sys::F_TABLE_TO_XML_AND_XMLSCHEMA,
    pg_sys::F_SCHEMA_TO_XML,
    pg_sys::F_SCHEMA_TO_XML_AND_XMLSCHEMA,
    pg_sys::F_DATABASE_TO_XML,
    pg_sys::F_DATABASE_TO_XML_AND_XMLSCHEMA,
    pg_sys::F_TS_STAT_TEXT,
    pg_sys::F_TS_STAT_TEXT_TEXT,
    pg_sys::F_TS_REWRITE_TSQUERY_TEXT,
];

/// The extensions that come with PostgreSQL or Orochi, and whose C functions run no query of a user's tables.
const BUNDLED_EXTENSIONS: [&str; 12] = [
    "orochi",
    "citext",
    "cube",
    "hstore",
    "intarray",
    "ltree",
    "moddatetime",
    "pg_stat_statements",
    "pg_trgm",
    "pgcrypto",
    "unaccent",
    "uuid-ossp",
];

pub fn runs_queries(builtin: Oid) -> bool {
    QUERY_RUNNERS.contains(&builtin.to_u32())
}

/// Whether a function that is not built in is compiled, and has no effect that an analysis would have to find.
pub fn is_inert(function: Oid) -> bool {
    let is_bundled = || {
        catalog::extension_of(Catalog::Function.object(function))
            .is_some_and(|name| BUNDLED_EXTENSIONS.contains(&name.as_str()))
    };
    function_language::is_compiled(function) && (Volatility::of(function) == Volatility::Immutable || is_bundled())
}
