//! View propagation: a view exists on all nodes unless it depends on a local relation.

use crate::cluster::map;
use crate::cluster::settings;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server;
use pgrx::prelude::*;

/// What the view `$1` reads, through other views: the name of a relation that this node has for itself, and whether there is one that all nodes have.
const READS: &str = include_str!("views.sql");

/// What a view reads besides other views.
pub struct Reads {
    /// A relation that this node has for itself, the view among them if it is temporary.
    pub own: Option<String>,
    /// Whether it reads a table of the cluster.
    pub shared: bool,
}

impl Reads {
    pub fn of(view: Oid) -> Self {
        done(server::with_system_names(|| {
            let (own, shared) = Spi::get_two_with_args::<String, bool>(READS, &[view.into()])?;
            Ok(Self { own, shared: shared == Some(true) })
        }))
    }
}

/// Whether all nodes have a relation because it is a view of what all have, and statements about such are for all.
pub fn is_shared(relation: Oid) -> bool {
    // SAFETY: a look into the catalog, within a transaction.
    let kind = unsafe { pg_sys::get_rel_relkind(relation) } as u8;
    kind == pg_sys::RELKIND_VIEW
        && settings::ddl_propagation()
        // SAFETY: reads a variable of this process. Each node runs the script of an extension itself.
        && !unsafe { pg_sys::creating_extension }
        && matches!(map::current(), Ok(Some(_)))
        && Reads::of(relation).own.is_none()
}
