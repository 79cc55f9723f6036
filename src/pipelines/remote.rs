//! The pipelines of other nodes.

use super::{as_superuser, catalog, target_ddl};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::session::hosted::directory::Directory;
use crate::cluster::session::hosted::{self, forward, rows};
use crate::cluster::transport::node_query;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use const_format::formatcp;
use pgrx::datum::DatumWithOid;
use pgrx::prelude::*;
use std::collections::BTreeSet;

pub const PIPELINES: Directory = Directory {
    noun: "pipeline",
    sequence: "orochi_internal.pipeline_pipeline_id_seq",
    lookup: "SELECT '' FROM orochi_internal.pipeline WHERE pipeline_id = $1::bigint AND pg_table_is_visible(target) IS NOT NULL",
};

/// A local table gets no name, because the reader's node may have an unrelated table with that name.
const LIST: &str = formatcp!("SELECT to_json(p) FROM (SELECT p.*, pg_get_userbyid(p.owner) AS owner_name, n.nspname, c.relname FROM orochi.pipelines p
    LEFT JOIN pg_class c ON c.oid = p.target AND EXISTS (SELECT FROM {CLUSTER_TABLES} d WHERE objoid = c.oid)
    LEFT JOIN pg_namespace n ON n.oid = c.relnamespace) p");

/// `None` unless another node has the pipeline.
pub fn host(id: i64) -> Option<NodeId> {
    PIPELINES.remote_host(id).map(|host| host.node)
}

/// If another node has the pipeline, calls the function there and returns true. `arguments` follow the ID.
pub fn forwarded<const N: usize>(function: &str, id: i64, arguments: [DatumWithOid; N]) -> bool {
    let Some(node) = host(id) else { return false };
    forward::call(node, function, &Vec::from_iter([id.into()].into_iter().chain(arguments)));
    true
}

/// Fails if any node has a pipeline with this name, and blocks its creation until the transaction ends.
///
/// An unreachable node cannot load a local table of this one, so it matters only if the target `is_shared`.
pub fn reserve_name(name: &str, is_shared: bool) {
    let Some(map) = hosted::in_scope() else { return };
    // In the order of IDs, so that concurrent calls do not deadlock.
    for node in BTreeSet::from_iter(map.nodes.iter().map(|node| node.id)) {
        let is_unreachable =
            || rows::read(node, "SELECT 1", &[]).map(Iterator::count).is_err_and(|error| rows::is_unreachable(&error));
        if !is_shared && node != map.me && as_superuser(is_unreachable) {
            continue;
        }
        let statement = "SELECT '' WHERE orochi_internal.reserve_pipeline_name($1)";
        if as_superuser(|| node_query::run(&map, node, statement, &[name])).or_raise().is_empty() {
            duplicate_name(name, node).raise();
        }
    }
}

pub fn duplicate_name(name: &str, node: NodeId) -> OrochiError {
    OrochiError::DuplicateObject { what: format!("pipeline \"{name}\" already exists on node {node}") }
}

/// Inserts and deletes a row. Unlike a query, the unique index sees uncommitted pipelines, and those newer than the snapshot.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.reserve_pipeline_name(name text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.reserve_pipeline_name(text) FROM PUBLIC;
"#)]
fn reserve_pipeline_name(name: &str) -> bool {
    server::forbid_if_read_only(c"orochi_internal.reserve_pipeline_name()");
    target_ddl::drop_orphan(name, None);
    let insert =
        "INSERT INTO orochi_internal.pipeline (pipeline_id, name, owner, source_type, target, format, options, missing)
        VALUES (-txid_current(), $1, 0, '', 0, '', '{}', '{}') ON CONFLICT (name) DO NOTHING";
    catalog::execute(insert, &[name.into()]);
    catalog::execute("DELETE FROM orochi_internal.pipeline WHERE pipeline_id = -txid_current()", &[]) > 0
}

/// The rows that other nodes add to a view, or to a function of one pipeline, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.remote_pipeline_rows(view_name text, pipeline_id bigint) RETURNS SETOF json
    LANGUAGE c STABLE ROWS 10 AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn remote_pipeline_rows(view_name: NotNull<&str>, pipeline_id: Option<i64>) -> SetOfIterator<'static, String> {
    let view =
        |name, query: &'static str| SetOfIterator::new(rows::of_view(name, move |node| rows::read(node, query, &[])));
    match view_name.0 {
        "pipelines" => view("pipelines", LIST),
        "pipeline_dead_letters" => {
            view("pipeline_dead_letters", "SELECT to_json(d) FROM orochi.pipeline_dead_letters d")
        }
        function @ ("pipeline_checkpoints" | "pipeline_stats" | "pipeline_lag" | "pipeline_unmatched") => {
            let query = format!("SELECT to_json(r) FROM orochi.{function}($1) r");
            let found = pipeline_id.and_then(|id| Some(rows::read(host(id)?, &query, &[&id.to_string()]).or_raise()));
            SetOfIterator::new(found.into_iter().flatten())
        }
        other => rows::unknown_view(other).raise(),
    }
}
