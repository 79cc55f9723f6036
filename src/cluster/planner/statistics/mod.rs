//! Copies the planner statistics of unsharded tables from their owners to the other nodes, whose own ANALYZE finds no rows.
//!
//! - [`table`]: what is copied. [`worker`]: follows autovacuum.

mod table;
pub(in crate::cluster) mod worker;

use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::transport;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use pgrx::prelude::*;
use table::TableStatistics;

extension_sql!(
    r#"
CREATE FUNCTION orochi_internal.read_statistics(table_name text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'read_statistics_wrapper';
CREATE FUNCTION orochi_internal.write_statistics(content text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'write_statistics_wrapper';
"#,
    name = "statistics_transfer",
    requires = ["internal_schema"]
);

/// The node that has the rows of an unsharded table.
pub fn owner(map: &ClusterMap, table: Oid) -> Option<NodeId> {
    map.groups.get(Distribution::of(table)?.group()?)?.first().copied()
}

/// Gives `targets` the statistics that the table has on `source`. A node that has joined the transaction stores them within it.
pub fn copy(map: &ClusterMap, name: &str, source: NodeId, targets: &[NodeId]) -> Result<(), OrochiError> {
    server::as_superuser(|| {
        let content = match source == map.me {
            true => read_statistics(name),
            false => transport::node_query::scalar(source, "SELECT orochi_internal.read_statistics($1)", &[name])?,
        };
        let Some(content) = content else { return Ok(()) };
        for &node in targets.iter().filter(|node| **node != source) {
            if node == map.me {
                write_statistics(&content);
            } else {
                transport::node_query::scalar(node, "SELECT orochi_internal.write_statistics($1)", &[&content])?;
            }
        }
        Ok(())
    })
}

/// Statistics contain the table's values, and the planner trusts them.
fn for_superusers<R>(body: impl FnOnce() -> R) -> R {
    if !server::is_superuser() {
        OrochiError::Forbidden { what: "must be superuser to copy statistics".into() }.raise();
    }
    server::with_portable_settings(body)
}

#[pg_extern(sql = false)]
fn read_statistics(table_name: &str) -> Option<String> {
    for_superusers(|| serde_json::to_string(&TableStatistics::read(table_name.into())?).ok())
}

#[pg_extern(sql = false)]
fn write_statistics(content: &str) {
    server::forbid_in_recovery(c"orochi_internal.write_statistics()");
    let invalid = |error| OrochiError::InvalidOption {
        what: format!("invalid table statistics: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    };
    for_superusers(|| serde_json::from_str::<TableStatistics>(content).map_err(invalid).or_raise().write());
}
