//! The sizes of a distributed table's shards on other nodes.

use crate::cluster::metadata::definition::Distribution;
use crate::cluster::session::hosted::{self, rows};
use crate::pg::catalog::{RelKind, relations, unsharded};
use crate::pg::error::OrRaise;
use crate::pg::server;
use crate::pg::types::regclass::RegClass;
use pgrx::prelude::*;
use std::collections::BTreeSet;

const BYTES: &str = "SELECT to_json(s) FROM orochi.hypertable_detailed_size($1) s";
const ROWS: &str = "SELECT orochi.approximate_row_count($1)";

/// One value for each other node that has shards. Sizes are public, so the lookup by name must not require USAGE on the schema.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_sizes(relation regclass, in_bytes boolean) RETURNS SETOF json
    LANGUAGE c STABLE STRICT ROWS 3 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_sizes(relation: RegClass, in_bytes: bool) -> SetOfIterator<'static, String> {
    let mut sizes = Vec::new();
    // The caller adds this node's figures, which already are the owner's. Only for the rows of a plain table does it prefer the result.
    let is_known = unsharded::is(relation.0) && (in_bytes || RelKind::of(relation.0) != RelKind::TABLE);
    if let Some(map) = hosted::coordinated()
        && let Some(Distribution::Hash { group, .. }) = Distribution::of(relation.0)
        && !is_known
    {
        let (query, name) = (if in_bytes { BYTES } else { ROWS }, relations::sql_name(relation.0));
        for node in BTreeSet::from_iter(map.groups.get(&group).into_iter().flatten().filter(|node| **node != map.me)) {
            server::as_superuser(|| sizes.extend(rows::read(*node, query, &[&name]).or_raise()));
        }
    }
    SetOfIterator::new(sizes)
}
