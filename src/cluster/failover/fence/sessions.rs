//! Keeps the sessions of other members from competing with clients and administrators.

use super::peers::Peers;
use crate::pg::compat::workers::Port;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server::{self, clients, postmaster, replication, worker};
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::ffi::CStr;

pub const RAFT_APPLICATION: &CStr = c"orochi cluster";
pub const PARTICIPANT_APPLICATION: &CStr = c"orochi";
pub const PARTICIPANT_ROLE: &CStr = c"orochi_node";
/// Besides one for the heartbeats of each other member: the leader's, and a candidate's, a proposal's or the probe's.
const FURTHER_RAFT_SESSIONS: usize = 2;

/// Refuses a login that would leave Raft only the slots that are reserved for superusers, or none.
pub(super) fn reserve_slots(port: &Port) {
    let reserved: i32 = replication::setting(c"superuser_reserved_connections").parse().unwrap_or(0);
    let limit = server::max_connections() / 4;
    if port.application_name() == RAFT_APPLICATION || clients::has_free_slots(reserved + limit) {
        return;
    }
    let Some(others) = Peers::read().map(|peers| peers.members.len().saturating_sub(1)).filter(|count| *count > 0)
    else {
        return;
    };
    let open = clients::list().iter().filter(|client| *client.application == *RAFT_APPLICATION).count();
    let needed = limit.min((others + FURTHER_RAFT_SESSIONS).saturating_sub(open).max(1) as i32);
    if !clients::has_free_slots(needed + if clients::is_superuser(port.user_name()) { 0 } else { reserved }) {
        let message = "remaining connection slots are reserved for superusers and the servers of the cluster";
        ErrorReport::new(PgSqlErrorCode::ERRCODE_TOO_MANY_CONNECTIONS, message, "orochi")
            .set_hint("Close idle sessions, or raise max_connections.")
            .report(PgLogLevel::FATAL);
    }
}

/// A smart shutdown would wait forever for other members. For the Raft worker, between transactions.
pub fn complete_smart_shutdown() {
    let is_ours = |client: &clients::Client| {
        *client.application == *RAFT_APPLICATION || client.is_idle && *client.application == *PARTICIPANT_APPLICATION
    };
    if postmaster::is_shutting_down() && worker::in_transaction(clients::list).iter().all(is_ours) {
        replication::shut_down();
    }
}
