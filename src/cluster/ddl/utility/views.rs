//! View propagation: a view exists on all nodes unless it depends on a local relation.

use crate::cluster::metadata::{map, settings};
use crate::pg::catalog::RelKind;
use crate::pg::pg_sys::Oid;
use crate::pg::{server, spi};

/// What view `$1` reads, also through other views: the name of a local relation, and whether there is a shared one.
const READS: &str = include_str!("views.sql");

/// What a view reads besides other views.
pub struct Reads {
    /// A local relation, which is the view itself if it is temporary.
    pub own: Option<String>,
    /// Whether it reads a table of the cluster.
    pub shared: bool,
}

impl Reads {
    pub fn of(view: Oid) -> Self {
        server::with_system_names(|| {
            spi::execute_first(READS, &[view.into()], |row| Self { own: row.get(1), shared: row.value(2) })
        })
    }
}

/// Whether a relation is a view that reads only shared relations, and DDL on it is propagated.
pub fn is_shared(relation: Oid) -> bool {
    RelKind::of(relation) == RelKind::VIEW
        && settings::ddl_propagation()
        // Each node runs the script of an extension itself.
        && !server::in_extension_script()
        && matches!(map::current(), Ok(Some(_)))
        && Reads::of(relation).own.is_none()
}
