//! LISTEN and NOTIFY on a cluster.

use super::redirect::builtins::{Builtin, Family};
use crate::cluster::connection::participant::notify;
use crate::pg::error::{OrRaise, error_fields};
use crate::pg::server;
use pgrx::prelude::*;
use std::ffi::CStr;

/// Replaces `pg_notify`.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.redirected_notify(builtin cstring, channel text, payload text) RETURNS void
    PARALLEL RESTRICTED LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn redirected_notify(builtin: Option<&CStr>, channel: Option<&str>, payload: Option<&str>) {
    error_fields::keep(|| {
        Builtin::authorize(Family::Notify, builtin.unwrap_or_default()).or_raise();
        server::forbid_in_recovery(c"NOTIFY");
        notify::issue(channel.unwrap_or_default(), payload.unwrap_or_default());
    });
}
