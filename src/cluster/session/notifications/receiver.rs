//! Issues the notifications that another node forwards, each once.

use super::{Notification, listeners};
use crate::cluster::participant::{self, notify};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use pgrx::prelude::*;

/// Returns the ids that are new. The sender has deleted all rows before `$2`.
const ADD_RECEIPTS: &str = "WITH old AS (DELETE FROM orochi_internal.notification_receipt WHERE node = $1 AND id < $2),
    new AS (INSERT INTO orochi_internal.notification_receipt SELECT $1, unnest($3) ON CONFLICT DO NOTHING RETURNING id)
    SELECT array_agg(id) FROM new";

/// Takes outbox rows as JSON, and returns the channels that have listeners here.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.receive_notifications(sender int, oldest bigint, batch text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi_internal.receive_notifications(int, bigint, text) FROM PUBLIC;
"#)]
fn receive_notifications(sender: i32, oldest: i64, batch: &str) -> i64 {
    participant::require_coordinator("function receive_notifications").or_raise();
    let invalid = |error| OrochiError::InvalidOption {
        what: format!("invalid batch of notifications: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    };
    let rows: Vec<(i64, Vec<Notification>)> = serde_json::from_str(batch).map_err(invalid).or_raise();
    // A crash that loses the receipts also ends the listeners.
    server::set_for_transaction(c"synchronous_commit", c"off");
    let ids: Vec<i64> = rows.iter().map(|(id, _)| *id).collect();
    let add = || spi::execute_one(ADD_RECEIPTS, &[sender.into(), oldest.into(), ids.into()]);
    let new: Vec<i64> = server::with_system_names(add).unwrap_or_default();
    for (channel, payload) in rows.iter().filter(|(id, _)| new.contains(id)).flat_map(|(_, row)| row) {
        notify::issue_here(channel, payload);
    }
    listeners::channels().0.cast_signed()
}
