//! IDs and DELETE in `orochi.pipeline_dead_letters`. Each node numbers its own letters, so on a cluster the view adds an offset per node.

use crate::cluster::metadata::map;
use crate::cluster::session::hosted;
use crate::cluster::transport::node_query;
use crate::pg::error::OrRaise;
use crate::pg::server;
use pgrx::prelude::*;

const IDS_PER_NODE: i64 = 1_000_000_000_000;

const DELETE: &str = "DELETE FROM orochi_internal.deletable_dead_letters WHERE letter_id = $1::bigint RETURNING ''";

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.dead_letter_offset() RETURNS bigint
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
pub fn dead_letter_offset() -> i64 {
    hosted::cluster().map_or(0, |map| i64::from(map.me) * IDS_PER_NODE)
}

/// False if the letter is gone, or the current user lacks the privileges of its pipeline's owner.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.delete_dead_letter(node int, letter_id bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn delete_dead_letter(node: i32, letter_id: i64) -> bool {
    server::forbid_if_read_only(c"orochi_internal.delete_dead_letter()");
    let (map, node) = map::with_node(node).or_raise();
    let stored_id = letter_id.saturating_sub(i64::from(node) * IDS_PER_NODE).to_string();
    !node_query::run(&map, node, DELETE, &[&stored_id]).or_raise().is_empty()
}
