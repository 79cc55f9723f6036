//! What ties a function to the backend or the node of its caller.

use super::Settings;
use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::{self, RelKind, label, lookup, relations};
use crate::pg::pg_sys::Oid;
use std::ffi::{CStr, CString};

/// State that only the client's backend has.
const SESSION_NAMES: [&CStr; 8] = [
    c"pg_temp",
    c"pg_current_xact_id",
    c"pg_current_xact_id_if_assigned",
    c"pg_current_snapshot",
    c"txid_current",
    c"txid_current_if_assigned",
    c"txid_current_snapshot",
    c"setseed",
];
const NODE_PREFIXES: [&str; 6] = ["pg_", "orochi", "inet_", "txid_", "to_reg", "query_to_"];
const NODE_NAMES: [&CStr; 9] = [
    c"information_schema",
    c"oid",
    c"tableoid",
    c"regclass",
    c"regtype",
    c"regproc",
    c"nextval",
    c"random",
    c"version",
];
/// They decide the text in which a participant returns values, or belong to its own connection.
const CONNECTION_SETTINGS: [&str; 7] = [
    "datestyle",
    "intervalstyle",
    "extra_float_digits",
    "bytea_output",
    "lc_monetary",
    "client_encoding",
    "session_authorization",
];

/// The conditions that match 57014. A cancellation or a timeout interrupts the client's backend, wherever the code runs.
const CANCELLATIONS: [&CStr; 4] = [c"query_canceled", c"57014", c"operator_intervention", c"57000"];
/// Those that match 40P01. The victim of a distributed deadlock is a client's backend too.
const DEADLOCKS: [&CStr; 5] = [c"deadlock_detected", c"40P01", c"transaction_rollback", c"40000", c"others"];

/// Each description completes the sentence "It uses ...".
#[derive(Default)]
pub struct SessionUse {
    /// The first thing that only the caller's backend has or can do.
    pub obstacle: Option<String>,
    /// The first reason why its outcome in another backend may differ.
    pub doubt: Option<String>,
    pub ends_transactions: bool,
    /// It may use catalogs, OIDs, sequences or PostgreSQL's settings, which differ between nodes.
    pub depends_on_node: bool,
}

impl SessionUse {
    pub(super) fn add_obstacle(&mut self, description: String) {
        self.obstacle.get_or_insert(description);
    }

    pub(super) fn add_doubt(&mut self, description: String) {
        self.doubt.get_or_insert(description);
    }

    /// `may_wait` says that the code may wait for a row lock or an advisory lock.
    pub(super) fn check_handlers(&mut self, conditions: &[CString], may_wait: impl Fn() -> bool) {
        if conditions.iter().any(|condition| CANCELLATIONS.contains(&condition.as_c_str())) {
            self.add_doubt("an exception handler that catches cancellations".into());
        }
        if conditions.iter().any(|condition| DEADLOCKS.contains(&condition.as_c_str())) && may_wait() {
            self.add_doubt("an exception handler that catches deadlocks".into());
        }
    }

    pub(super) fn check_changed_settings(&mut self, changed: &Settings) {
        for name in &changed.0 {
            match name {
                None => self.add_doubt("a setting whose name is computed".into()),
                // SET TRANSACTION and SET SESSION CHARACTERISTICS have such names too.
                Some(name) if CONNECTION_SETTINGS.contains(&name.as_str()) || is_characteristic(name) => {
                    self.add_doubt(format!("SET {name}"));
                }
                Some(_) => {}
            }
        }
    }
}

fn is_characteristic(setting: &str) -> bool {
    ["transaction", "default_transaction", "session characteristics"].iter().any(|prefix| setting.starts_with(prefix))
}

pub(super) fn is_session_name(name: &CStr) -> bool {
    SESSION_NAMES.contains(&name)
}

pub(super) fn is_node_name(name: &CStr) -> bool {
    NODE_NAMES.contains(&name) || NODE_PREFIXES.iter().any(|prefix| name.to_bytes().starts_with(prefix.as_bytes()))
}

/// Whether a relation has rows or a counter that only this node can reach.
pub(super) fn is_local(relation: Oid) -> bool {
    let Some(class) = relations::class(relation) else { return false };
    // Orochi's own relations have common names, and a session with temporary tables delegates nothing.
    let is_ours = [c"orochi", c"orochi_internal"].iter().any(|name| lookup::schema(name) == Some(class.relnamespace));
    if is_ours || catalog::is_temporary_schema(class.relnamespace) {
        return false;
    }
    match RelKind::new(class.relkind) {
        RelKind::VIEW | RelKind::COMPOSITE_TYPE | RelKind::INDEX | RelKind::PARTITIONED_INDEX => false,
        RelKind::SEQUENCE => label::get(relation, 0, c"orochi_sequence").is_none(),
        _ => Distribution::of(relation).is_none(),
    }
}
