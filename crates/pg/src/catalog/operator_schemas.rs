//! The `search_path` under which the deparsed definition of an object keeps its meaning.
//!
//! `pg_get_constraintdef` and its siblings qualify every name except the operators of IS DISTINCT FROM, NULLIF, simple CASE,
//! JOIN USING and row comparisons, for which SQL has no syntax. With only `pg_catalog` on the path, `citext` would compare as `text`.

use crate::pg_sys::Oid;
use crate::{server, spi};

/// The schemas of the comparison operators used by an object or by its constraints, defaults, indexes, policies, rules and triggers.
const SCHEMAS: &str = "SELECT string_agg(DISTINCT o.oprnamespace::regnamespace::text, ', ')
    FROM pg_depend d JOIN pg_operator o ON o.oid = d.refobjid
    WHERE d.refclassid = 'pg_operator'::regclass AND d.deptype = 'n' AND o.oprname IN ('=', '<>', '<', '<=', '>', '>=')
        AND (d.objid = $1 OR (d.classid, d.objid) IN (SELECT p.classid, p.objid FROM pg_depend p
            WHERE p.refclassid IN ('pg_class'::regclass, 'pg_type'::regclass) AND p.refobjid = $1 AND p.deptype IN ('a', 'i')))";

/// The path for a relation, type or function; `None` if `pg_catalog` is enough.
pub fn search_path(object: Oid) -> Option<String> {
    let schemas = server::with_system_names(|| spi::one::<String>(SCHEMAS, &[object.into()]))?;
    Some(format!("pg_catalog, {schemas}, pg_temp"))
}

/// Wraps `statements`, which define `object` and are run with only `pg_catalog` on the path, so that they find its operators.
pub fn wrap(object: Oid, statements: String) -> String {
    match search_path(object) {
        Some(path) => {
            format!("SET LOCAL search_path = {path};\n{statements};\nSET LOCAL search_path = pg_catalog, pg_temp;\n")
        }
        None => statements,
    }
}
