//! Makes features that PostgreSQL scopes to one server work across the cluster.
//!
//! - [`redirect`]: replaces calls of the built-in functions concerned.
//! - [`notifications`]: LISTEN and NOTIFY.

mod notifications;
pub mod redirect;

use super::map::{self, ClusterMap};
use crate::pg::pg_sys::XactEvent;
use std::rc::Rc;

/// The map, if this database is distributed over several nodes. An unreadable map must not affect local work.
fn multi_node_map() -> Option<Rc<ClusterMap>> {
    map::current().ok().flatten().filter(|map| map.nodes.len() > 1)
}

/// Called on cluster members before other nodes learn of a transaction event. Unguarded: it owns nothing.
pub fn before_event(event: XactEvent::Type) {
    if event == XactEvent::XACT_EVENT_PRE_COMMIT {
        redirect::guard::install();
    }
}
