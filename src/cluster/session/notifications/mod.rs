//! LISTEN and NOTIFY on a cluster. PostgreSQL serves the listeners of the sender's own node.
//!
//! A transaction that notifies cannot be prepared, so other nodes get their notifications afterwards, from a transactional outbox.
//!
//! - [`listeners`]: the channels of this node's sessions. [`subscribers`]: those of other nodes. [`channels`]: how both are stored.
//! - [`outbox`]: the sender's transaction. [`forwarder`]: the worker that delivers. [`receiver`]: its counterpart.

mod channels;
pub(super) mod forwarder;
pub(super) mod listeners;
pub(super) mod outbox;
mod receiver;
pub(super) mod subscribers;

pub use channels::Channels;

use super::redirect::builtins::{Builtin, Family};
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::metadata::settings;
use crate::cluster::participant::notify;
use crate::pg::error::OrRaise;
use crate::pg::server::{self, shmem};
use pgrx::prelude::*;
use std::ffi::CStr;
use std::rc::Rc;

extension_sql_file!("schema.sql", name = "notifications", requires = ["internal_schema"]);

/// A channel and a payload.
type Notification = (String, String);

/// Once, in `_PG_init`.
pub fn register() {
    shmem::register(&listeners::AREA);
    shmem::register(&subscribers::AREA);
    shmem::register(&forwarder::AREA);
    notify::ON_ISSUE.get_or_init(|| outbox::record);
}

/// The map, if this session's notifications are cluster-wide.
pub fn cluster() -> Option<Rc<ClusterMap>> {
    super::cluster_for(settings::notify_scope())
}

/// Replaces `pg_notify`.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_notify(builtin cstring, channel text, payload text) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn redirected_notify(builtin: Option<&CStr>, channel: Option<&str>, payload: Option<&str>) {
    Builtin::authorize(Family::Notify, builtin.unwrap_or_default()).or_raise();
    server::forbid_in_recovery(c"NOTIFY");
    notify::issue(channel.unwrap_or_default(), payload.unwrap_or_default());
}
