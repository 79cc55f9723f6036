//! Makes `--schema` and `--exclude-schema` cover the parts that a table keeps in another schema, and no other table's.
//!
//! pg_dump selects a table by the OID of its schema, and resolves both options with the same query. A companion serves one schema,
//! and simply matches with it. A schema that a user has chosen for parts can serve several, so it
//! gets a *twin*, with the same name and another OID. The twin matches whenever a table's own schema does, and is shown
//! as the schema of that table's parts. A schema of parts that a pattern matches itself is taken whole.

use super::guards;
use crate::partitioning::parts::companion;
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::PerTransaction;
use crate::pg::{server, spi};

/// Each table with a schema of parts: its OID, its own schema, that of its parts, and the twin's OID.
const CHOICES: &str = "(SELECT c.oid AS relation, c.relnamespace AS own, n.oid AS parts,
        (4294967295 - n.oid::int8)::oid AS twin
    FROM pg_seclabel l JOIN pg_class c ON c.oid = l.objoid JOIN pg_namespace n ON n.nspname = l.label
    WHERE l.provider = 'orochi_part_schema' AND n.oid <> c.relnamespace)";

thread_local! {
    /// The schemas that the dump's patterns have matched.
    static MATCHED: PerTransaction<Vec<Oid>> = PerTransaction::default();
}

fn matched() -> Vec<Oid> {
    PerTransaction::get(&MATCHED)
}

fn array(schemas: &[Oid]) -> String {
    let numbers = Vec::from_iter(schemas.iter().map(|schema| schema.to_u32().to_string()));
    format!("'{{{}}}'::oid[]", numbers.join(","))
}

/// Their names as a JSON array; `None` if there are none.
pub fn matched_names() -> Option<String> {
    let matched = Some(matched()).filter(|matched| !matched.is_empty())?;
    let query = format!("SELECT json_agg(nspname)::text FROM pg_namespace WHERE oid = ANY ({})", array(&matched));
    server::with_system_names(|| spi::one(&query, &[]))
}

/// The rows of [`CHOICES`] that need a twin; `None` without patterns or choices.
fn with_twins() -> Option<String> {
    let matched = matched();
    if matched.is_empty() || label::relations(label::PART_SCHEMA).is_empty() {
        return None;
    }
    let matched = array(&matched);
    Some(format!("(SELECT * FROM {CHOICES} c WHERE own = ANY ({matched}) AND parts <> ALL ({matched}))"))
}

/// The replacement for the query that resolves a pattern, if it needs one.
pub fn pattern_query(original: &str) -> Option<String> {
    if !server::database::has_extension(crate::workers::EXTENSION) {
        return None;
    }
    // Under its own name, the column would make this query count as pg_dump's.
    let mut found = spi::column::<Oid>(&format!("SELECT oid AS found FROM ({original}) q"), &[]);
    let companions = found.iter().copied().filter_map(companion::by_name);
    found.extend(Vec::from_iter(companions.filter(|companion| !found.contains(companion))));
    let schemas = array(&found);
    PerTransaction::with(&MATCHED, |matched| matched.extend(found));
    Some(format!("SELECT unnest({schemas}) AS oid UNION SELECT twin FROM {CHOICES} c WHERE own = ANY ({schemas})"))
}

/// The same for the query that lists all schemas.
pub fn schemas_query(original: &str) -> Result<Option<String>, OrochiError> {
    let Some(twins) = with_twins() else { return Ok(None) };
    // One twin cannot be both included and excluded, which takes a schema that two patterns match.
    let ambiguous = format!(
        "SELECT parts::regnamespace::text FROM {twins} t GROUP BY parts
        HAVING count(DISTINCT own) > 1 AND max(cardinality(array_positions({}, own))) > 1",
        array(&matched())
    );
    if let Some(name) = server::with_system_names(|| spi::one::<String>(&ambiguous, &[])) {
        return Err(guards::unsupported(
            format!("cannot tell which chunks and shards of schema {name} to dump"),
            "Several patterns match a schema whose tables keep their parts there.",
            "Name each schema only once, with --schema or --exclude-schema.",
        ));
    }
    Ok(Some(format!(
        "WITH q AS ({original}) TABLE q UNION ALL SELECT q.tableoid, t.twin, nspname, nspowner, nspacl, acldefault
        FROM q JOIN (SELECT DISTINCT parts, twin FROM {twins} t) t ON t.parts = q.oid"
    )))
}

/// An expression for the schema in which table `q` is shown, if that can differ from its own.
pub fn schema_of_table() -> Option<String> {
    let twins = with_twins()?;
    Some(format!(
        "CASE WHEN q.oid IN (WITH RECURSIVE below (oid, parts) AS (SELECT relation, parts FROM {twins} t
                UNION SELECT inhrelid, parts FROM pg_inherits JOIN below ON inhparent = below.oid)
            SELECT oid FROM below JOIN pg_class c USING (oid) WHERE c.relnamespace = parts)
        THEN (4294967295 - q.relnamespace::int8)::oid ELSE q.relnamespace END"
    ))
}
