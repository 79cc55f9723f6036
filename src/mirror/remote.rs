//! The mirrors of other nodes. Like a pipeline, a mirror is stored and runs on one node, and is managed through any.

use super::catalog::Mirror;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::session::hosted::{self, forward, rows};
use crate::pg::error::OrRaise;
use pgrx::datum::DatumWithOid;
use pgrx::prelude::*;
use serde::de::DeserializeOwned;

/// `None` unless another node has the mirror. Fails if an unreachable one may have it.
pub fn host(name: &str) -> Option<NodeId> {
    let map = hosted::in_scope().filter(|_| Mirror::read("name = $1", name.into()).is_none())?;
    let mut outcome = Ok(None);
    for node in map.others() {
        match rows::read(node.id, "SELECT name FROM orochi_internal.local_mirrors WHERE name = $1", &[name])
            .map(Iterator::count)
        {
            Ok(0) => {}
            Ok(_) => return Some(node.id),
            Err(error) => outcome = Err(error),
        }
    }
    outcome.or_raise()
}

/// If another node has the mirror, calls the function there and returns its result. `arguments` follow the name.
pub fn forward<T: DeserializeOwned, const N: usize>(
    function: &str,
    name: &str,
    arguments: [DatumWithOid; N],
) -> Option<T> {
    let arguments = Vec::from_iter([name.into()].into_iter().chain(arguments));
    forward::query(host(name)?, "COALESCE(pg_catalog.to_json(r), 'null')", function, &arguments).pop()
}

/// The rows that other nodes add to a view, as JSON.
#[pg_extern(sql = false)]
fn remote_mirror_rows(view_name: &str) -> SetOfIterator<'static, String> {
    let (view, query) = match view_name {
        "mirrors" => ("mirrors", "SELECT pg_catalog.to_json(r) FROM orochi_internal.local_mirrors r"),
        "mirror_tables" => ("mirror_tables", "SELECT pg_catalog.to_json(r) FROM orochi_internal.local_mirror_tables r"),
        other => rows::unknown_view(other).raise(),
    };
    SetOfIterator::new(rows::of_view(view, move |node| rows::read(node, query, &[])))
}
