//! Provides `max_prepared_transactions` to the nodes of a cluster, which need it for two-phase commit, and to no other server.
//!
//! A physical standby stops replaying when its primary's value exceeds its own, so preloading never raises the value of
//! a standalone server. `add_node` configures it, and asks for a restart. Versions before 0.7.0 raised the default on
//! every server, so their clusters have no configured value, and [`default_limit`] supplies it.

use super::changes::{RPC_TIMEOUT, not_written, refuse};
use super::directory::Directory;
use super::types::Address;
use crate::cluster::sys::client::remote::Remote;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, control_file, durable, parameter};
use crate::pg::spi;
use pgrx::PgSqlErrorCode;
use std::ffi::{CStr, CString};
use std::fs;
use std::path::Path;
use std::time::Instant;

pub const SETTING: &str = "max_prepared_transactions";

/// Marks the data directory of a server that is, or is about to become, a member. `orochi_ctl` writes it too.
const MARKER: &str = "orochi_cluster.expected";

/// Whether the setting is in effect, its configured value, whether ALTER SYSTEM is safe and effective, and `max_connections`.
const SURVEY: &CStr = c"SELECT (s.setting <> '0')::text,
        CASE s.source WHEN 'command line' THEN s.setting
            ELSE (SELECT f.setting FROM pg_catalog.pg_file_settings f WHERE pg_catalog.lower(f.name) = s.name ORDER BY f.seqno DESC LIMIT 1) END,
        (pg_catalog.current_setting('allow_alter_system', true) IS DISTINCT FROM 'off'
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walsender' AND datid IS NULL)
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_type = 'physical'))::text,
        pg_catalog.current_setting('max_connections')
    FROM pg_catalog.pg_settings s WHERE s.name = 'max_prepared_transactions'";

/// Once, in `_PG_init`.
pub fn register() {
    if !server::preloading() {
        return;
    }
    let limit = default_limit(server::max_connections());
    // PRIVATE: [session] Sets the default of `max_prepared_transactions` on the servers of a cluster.
    // Check: `CheckRequiredParameterValues`.
    if limit > 0 {
        // `monitor::health::standby_limit` reports this.
        server::set_default(c"max_prepared_transactions", limit);
    }
}

/// The value with which this server starts if none is configured.
pub fn default_limit(max_connections: i32) -> i32 {
    let directory = Directory::default();
    if Path::new(MARKER).exists() || directory.saved_map().is_some_and(|map| map.nodes.len() > 1) {
        return max_connections;
    }
    let recorded = control_file::recorded_limits();
    let previous = recorded.max_prepared_transactions;
    // Equal values are the trace of a default that was raised before, on this server or on its primary.
    if previous > 0 && (directory.is_in_use() || previous == recorded.max_connections) {
        return max_connections;
    }
    // With a lower value, these servers would not start.
    let will_recover = ["standby.signal", "recovery.signal"].iter().any(|file| Path::new(file).exists());
    let has_prepared = fs::read_dir("pg_twophase").is_ok_and(|mut files| files.next().is_some());
    if will_recover || has_prepared { previous } else { 0 }
}

/// Raises the default from the next start on.
pub fn expect_cluster() -> Result<(), OrochiError> {
    durable::replace(MARKER, |_| Ok(Vec::new())).map_err(not_written)
}

/// What a server needs before it can prepare transactions.
enum Need {
    Nothing,
    Restart {
        value: String,
    },
    /// The administrator has chosen 0, or has standbys that need the new value first.
    Configuration {
        value: String,
    },
}

impl Need {
    /// Takes a row of [`SURVEY`], and calls `configure` with the new value if nothing speaks against it.
    fn prepare(
        survey: &[Option<String>],
        configure: impl FnOnce(&str) -> Result<(), OrochiError>,
    ) -> Result<Self, OrochiError> {
        let [Some(is_running), configured, Some(may_configure), Some(max_connections)] = survey else {
            return Err(OrochiError::Internal(format!("could not read {SETTING}")));
        };
        match configured {
            _ if is_running == "true" => Ok(Self::Nothing),
            Some(value) if value != "0" => Ok(Self::Restart { value: value.clone() }),
            None if may_configure == "true" => {
                configure(max_connections)?;
                Ok(Self::Restart { value: max_connections.clone() })
            }
            _ => Ok(Self::Configuration { value: max_connections.clone() }),
        }
    }

    fn describe(&self, server: &str) -> Option<String> {
        match self {
            Self::Nothing => None,
            Self::Restart { value } => Some(format!("On {server}, it is now set to {value}, which needs a restart.")),
            Self::Configuration { value } => Some(format!("On {server}, it must be raised from 0 to {value}.")),
        }
    }
}

/// Refuses to add a node until it and this server can prepare transactions, and configures them where that is safe.
pub fn require(remote: &Remote, address: &Address) -> Result<(), OrochiError> {
    let not_added = |detail: String, hint| {
        let what = format!("could not add the server at {address}");
        refuse(what, PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint)
    };
    let run_remotely = |statement: &CStr| {
        remote
            .query(statement, &[], Instant::now() + RPC_TIMEOUT)
            .map_err(|failure| not_added(format!("The remote server reported: {}.", failure.message), None))
    };
    let theirs = Need::prepare(&run_remotely(SURVEY)?.concat(), |value| {
        let statement = CString::new(format!("ALTER SYSTEM SET {SETTING} = {value}")).unwrap_or_default();
        run_remotely(&statement).map(drop)
    })?;
    let survey = server::with_system_names(|| {
        spi::first(SURVEY, &[], |row| Some(Vec::from_iter((1..=row.columns()).map(|column| row.get::<String>(column)))))
    });
    let own = Need::prepare(&survey.unwrap_or_default(), |value| {
        parameter::alter_system(SETTING, Some(value));
        Ok(())
    })?;
    let steps = [own.describe("this server"), theirs.describe("the new server")];
    let steps = Vec::from_iter(steps.into_iter().flatten());
    if steps.is_empty() {
        return Ok(());
    }
    let hint = if [own, theirs].iter().any(|need| matches!(need, Need::Configuration { .. })) {
        "Set max_prepared_transactions and restart, first on physical standbys, which stop replaying with a lower value than their primary's. Then call add_node() again."
    } else {
        "Restart, then call add_node() again. Physical standbys need the same value first, or they stop replaying."
    };
    Err(not_added(format!("Two-phase commit needs {SETTING}. {}", steps.join(" ")), Some(hint)))
}
