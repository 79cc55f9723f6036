//! The built-in functions whose result depends on the backend that calls them. A test checks that all others are classified too.

use crate::pg::pg_sys::*;
use std::ffi::CStr;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    ProcessId,
    Query,
    ServerAddress,
    ServerPort,
    Encoding,
    HasReplicationOrigin,
    /// Only for the settings that are not forwarded.
    Setting,
    /// It takes a process ID, which means nothing on another node.
    Signal,
    /// It is refused on other nodes.
    ClientOnly,
    TransactionId,
    AssignedTransactionId,
    Snapshot,
    /// It takes a transaction ID.
    Status,
    /// Only for system columns.
    Age,
}

impl Kind {
    pub fn concerns_transaction(self) -> bool {
        self.is_id() || matches!(self, Self::Snapshot | Self::Status | Self::Age)
    }

    /// Whether the client's own backend may give a wrong result too. A nested statement replaces its query.
    pub fn concerns_coordinator(self) -> bool {
        self == Self::Query || self.concerns_transaction()
    }

    pub fn is_id(self) -> bool {
        matches!(self, Self::TransactionId | Self::AssignedTransactionId)
    }

    /// Whether the planner hook leaves no call that may be right, so that the remaining ones can be refused.
    pub fn is_guarded(self) -> bool {
        !matches!(self, Self::Setting | Self::Signal | Self::Age | Self::AssignedTransactionId)
    }
}

pub struct StateFunction {
    pub oid: u32,
    pub label: &'static CStr,
    pub kind: Kind,
}

impl StateFunction {
    pub fn name(&self) -> &'static str {
        self.label.to_str().unwrap_or_default()
    }
}

macro_rules! functions {
    ($($oid:ident $label:literal $kind:ident,)*) => {
        pub const ALL: &[StateFunction] = &[$(StateFunction { oid: $oid, label: $label, kind: Kind::$kind },)*];

        /// Raises nothing.
        #[inline]
        pub fn find(function: Oid) -> Option<&'static StateFunction> {
            match function.to_u32() {
                $($oid => Some(&StateFunction { oid: $oid, label: $label, kind: Kind::$kind }),)*
                _ => None,
            }
        }
    };
}

functions! {
    F_PG_BACKEND_PID c"pg_backend_pid" ProcessId,
    F_CURRENT_QUERY c"current_query" Query,
    F_INET_SERVER_ADDR c"inet_server_addr" ServerAddress,
    F_INET_SERVER_PORT c"inet_server_port" ServerPort,
    F_PG_CLIENT_ENCODING c"pg_client_encoding" Encoding,
    F_PG_REPLICATION_ORIGIN_SESSION_IS_SETUP c"pg_replication_origin_session_is_setup" HasReplicationOrigin,
    F_CURRENT_SETTING_TEXT c"current_setting" Setting,
    F_CURRENT_SETTING_TEXT_BOOL c"current_setting(text,boolean)" Setting,
    F_PG_CANCEL_BACKEND c"pg_cancel_backend" Signal,
    F_PG_TERMINATE_BACKEND c"pg_terminate_backend" Signal,
    F_PG_BACKUP_START c"pg_backup_start" ClientOnly,
    F_PG_BACKUP_STOP c"pg_backup_stop" ClientOnly,
    F_PG_CURSOR c"pg_cursor" ClientOnly,
    F_PG_EXPORT_SNAPSHOT c"pg_export_snapshot" ClientOnly,
    F_PG_LISTENING_CHANNELS c"pg_listening_channels" ClientOnly,
    F_PG_REPLICATION_ORIGIN_SESSION_PROGRESS c"pg_replication_origin_session_progress" ClientOnly,
    F_PG_REPLICATION_ORIGIN_SESSION_RESET c"pg_replication_origin_session_reset" ClientOnly,
    F_PG_REPLICATION_ORIGIN_SESSION_SETUP c"pg_replication_origin_session_setup" ClientOnly,
    F_PG_REPLICATION_ORIGIN_XACT_RESET c"pg_replication_origin_xact_reset" ClientOnly,
    F_PG_REPLICATION_ORIGIN_XACT_SETUP c"pg_replication_origin_xact_setup" ClientOnly,
    F_PG_CURRENT_XACT_ID c"pg_current_xact_id" TransactionId,
    F_TXID_CURRENT c"txid_current" TransactionId,
    F_PG_CURRENT_XACT_ID_IF_ASSIGNED c"pg_current_xact_id_if_assigned" AssignedTransactionId,
    F_TXID_CURRENT_IF_ASSIGNED c"txid_current_if_assigned" AssignedTransactionId,
    F_PG_CURRENT_SNAPSHOT c"pg_current_snapshot" Snapshot,
    F_TXID_CURRENT_SNAPSHOT c"txid_current_snapshot" Snapshot,
    F_PG_XACT_STATUS c"pg_xact_status" Status,
    F_TXID_STATUS c"txid_status" Status,
    F_PG_XACT_COMMIT_TIMESTAMP c"pg_xact_commit_timestamp" Status,
    F_AGE_XID c"age" Age,
}

/// Those that an inlined function must not hide from the planner hook.
pub fn hidden_by_inlining(is_participant: bool) -> impl Iterator<Item = &'static StateFunction> + Clone {
    ALL.iter().filter(move |it| {
        !matches!(it.kind, Kind::Setting | Kind::Age) && (is_participant || it.kind.concerns_coordinator())
    })
}
