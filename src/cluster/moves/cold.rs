//! Cold and frozen chunks. Their objects stay where they are, and the cutover makes the target responsible for deleting them.

use super::catalog;
use crate::objects::client::Objects;
use crate::objects::fault::{Fault, FaultExt};
use crate::objects::settings;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;

/// Stripes store values in binary by column number. This is NULL if a column's values are not in them, or may contain this server's OIDs.
const LAYOUT: &str = "SELECT CASE WHEN bool_and(coalesce(NOT a.atthasmissing AND t.typname !~ '^_?(reg|aclitem)' AND (t.oid < 16384 OR t.typtype = 'b' AND t.typelem = 0), false))
        THEN string_agg(format_type(t.oid, NULL), ',' ORDER BY a.attnum) END
    FROM pg_attribute a LEFT JOIN pg_type d ON d.oid = a.atttypid LEFT JOIN pg_type t ON t.oid = coalesce(nullif(d.typbasetype, 0), d.oid)
    WHERE a.attrelid = $1 AND a.attnum > 0";

pub fn layout(relation: Oid) -> Option<String> {
    catalog::query::<(Option<String>,)>(LAYOUT, &[relation.into()]).pop()?.0
}

/// Whether this node has the source's column layout and bucket.
pub fn can_import(relation: Oid, source_layout: Option<&str>, object: &str) -> Result<bool, OrochiError> {
    let found = if settings::are_complete() { Objects::default().list(object, None) } else { Err(Fault::NotSet) };
    let found = found.map_err(|fault| {
        fault.at(format!("could not import cold chunk {} on the target node", catalog::name(relation)))
    })?;
    Ok(!found.is_empty() && source_layout.is_some() && source_layout == layout(relation).as_deref())
}

pub fn upload(relation: Oid, is_frozen: bool) {
    let tier = if is_frozen { "frozen" } else { "cold" };
    spi::run_with("SELECT orochi.move_chunk_to_tier($1::regclass, $2)", &[relation.into(), tier.into()]);
}

/// Gives up a relation's object groups, and returns each with whether this database owned it. As in a copy of a database, they stay on
/// the holder list for as long as this node's backups need them.
pub fn release(relation: Oid) -> Vec<(i64, bool)> {
    let sql = "SELECT group_id, database = (SELECT oid FROM pg_database WHERE datname = current_database()) FROM orochi_internal.object_group WHERE chunk = $1";
    let groups = catalog::query(sql, &[relation.into()]);
    spi::run_with("UPDATE orochi_internal.object_group SET database = 0 WHERE chunk = $1", &[relation.into()]);
    groups
}

pub fn adopt(relation: Oid, groups: &[(i64, bool)]) {
    let sql = "INSERT INTO orochi_internal.object_group (group_id, database, chunk)
        SELECT $1, CASE WHEN $2 THEN oid ELSE 0 END, $3 FROM pg_database WHERE datname = current_database()
        ON CONFLICT (group_id) DO UPDATE SET database = excluded.database, chunk = excluded.chunk, live = NULL, unused_at = NULL";
    for (group, is_owned) in groups {
        spi::run_with(sql, &[(*group).into(), (*is_owned).into(), relation.into()]);
    }
}
