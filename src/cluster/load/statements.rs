//! `pg_stat_statements` of all servers, with each client's statement once.
//!
//! A coordinator's entry has the whole time and all rows of its statement, so the entries of fragments are left out. Their
//! query IDs are marked (`participant/monitoring.rs`). The other IDs contain OIDs, so entries are matched by their text.

use super::gather::{Gathered, Request};
use super::statement_text;
use crate::cluster::participant::monitoring::{INTERNAL_MARK, MARK_SHIFT};
use crate::monitor::json_query;
use crate::pg::error::OrochiError;
use crate::pg::{pg_sys, server, spi};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// Longer texts are cut off, after they have been matched.
const MAX_TEXT_BYTES: usize = 10_000;
const MAX_REDACTED_BYTES: usize = 300;
const HIDDEN_TEXT: &str = "<insufficient privilege>";
const THIS_DATABASE: &str = "(SELECT oid FROM pg_database WHERE datname = current_database())";

pub(super) const REQUEST: Request<Vec<LocalStatement>> = Request { name: "statements", execute: read_locally };

/// The columns that all versions since 1.8 have, and that cover a statement's work on all nodes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Statistics {
    plans: u64,
    total_plan_time: f64,
    calls: u64,
    pub total_exec_time: f64,
    min_exec_time: f64,
    max_exec_time: f64,
    mean_exec_time: f64,
    stddev_exec_time: f64,
    rows: u64,
}

impl Statistics {
    fn merge(&mut self, other: Self) {
        let squares = |part: &Self| part.stddev_exec_time.powi(2) * part.calls as f64;
        let calls = (self.calls + other.calls).max(1) as f64;
        let distance = other.mean_exec_time - self.mean_exec_time;
        let between = distance.powi(2) * self.calls as f64 * other.calls as f64 / calls;
        self.stddev_exec_time = ((squares(self) + squares(&other) + between) / calls).sqrt();
        // An entry that has only been planned has no minimum.
        if self.calls == 0 {
            self.min_exec_time = other.min_exec_time;
        } else if other.calls > 0 {
            self.min_exec_time = self.min_exec_time.min(other.min_exec_time);
        }
        self.max_exec_time = self.max_exec_time.max(other.max_exec_time);
        self.plans += other.plans;
        self.total_plan_time += other.total_plan_time;
        self.calls += other.calls;
        self.total_exec_time += other.total_exec_time;
        self.mean_exec_time = self.total_exec_time / calls;
        self.rows += other.rows;
    }
}

#[derive(Deserialize)]
struct ViewRow {
    role_name: Option<String>,
    /// Since version 1.9.
    toplevel: Option<bool>,
    query: String,
    #[serde(flatten)]
    statistics: Statistics,
}

#[derive(Serialize, Deserialize)]
pub(super) struct LocalStatement {
    /// `None` if the role has been dropped.
    role_name: Option<String>,
    toplevel: Option<bool>,
    fingerprint: u128,
    query: String,
    redacted: String,
    statistics: Statistics,
}

/// A row of `orochi.stat_statements`.
#[derive(Serialize)]
pub struct StatementLoad {
    pub role_name: Option<String>,
    pub toplevel: Option<bool>,
    pub query: String,
    /// The beginning of the text, without constants and comments.
    pub redacted: String,
    #[serde(flatten)]
    pub statistics: Statistics,
}

/// The quoted schema of the extension.
fn schema() -> Result<String, OrochiError> {
    const SCHEMA: &str =
        "SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'pg_stat_statements'";
    server::with_system_names(|| spi::one(SCHEMA, &[])).ok_or_else(|| OrochiError::OperationFailed {
        what: "extension \"pg_stat_statements\" is not installed in this database".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Statement statistics come from that extension on each server.".into(),
        hint: Some("Add it to shared_preload_libraries on all servers, and run CREATE EXTENSION pg_stat_statements."),
    })
}

fn read_locally() -> Vec<LocalStatement> {
    let schema = schema().unwrap_or_else(|error| error.raise());
    let rows: Vec<ViewRow> = json_query::rows(&format!(
        "SELECT r.rolname AS role_name, s.* FROM {schema}.pg_stat_statements s LEFT JOIN pg_roles r ON r.oid = s.userid
        WHERE s.dbid = {THIS_DATABASE} AND s.query IS NOT NULL AND s.queryid >> {MARK_SHIFT} <> {INTERNAL_MARK}"
    ));
    let convert = |ViewRow { role_name, toplevel, query, statistics }| {
        let analysis = statement_text::analyze(&query);
        LocalStatement {
            role_name,
            toplevel,
            fingerprint: analysis.fingerprint,
            query: shorten(query, MAX_TEXT_BYTES),
            redacted: shorten(analysis.redacted, MAX_REDACTED_BYTES),
            statistics,
        }
    };
    // The lexer's notice about a long identifier would quote another role's statement.
    server::with_setting(c"client_min_messages", Some(c"error"), || rows.into_iter().map(convert).collect())
}

fn shorten(mut text: String, limit: usize) -> String {
    if text.len() > limit {
        text.truncate(text.floor_char_boundary(limit));
        text += "...";
    }
    text
}

/// Discards this server's entries for this database.
pub(super) fn reset_locally() {
    let schema = schema().unwrap_or_else(|error| error.raise());
    let reset = format!("SELECT FROM {schema}.pg_stat_statements_reset(0::oid, {THIS_DATABASE}, 0::bigint)");
    server::with_system_names(|| spi::rows(reset.as_str(), &[], |_| Some(())));
}

pub(super) fn require_extension() -> Result<(), OrochiError> {
    schema().map(drop)
}

/// The slowest in total first. The error means that the extension is not installed.
///
/// As in the extension's view, which the user must be allowed to read, the texts of other roles need `pg_read_all_stats`.
pub fn gather() -> Result<Gathered<StatementLoad>, OrochiError> {
    let privilege_check = format!("SELECT FROM {}.pg_stat_statements LIMIT 0", schema()?);
    server::with_system_names(|| spi::rows(privilege_check.as_str(), &[], |_| Some(())));
    let Gathered { rows: answers, missing } = REQUEST.ask_all();
    let sees_all_texts = server::has_privileges_of(pg_sys::ROLE_PG_READ_ALL_STATS.into());
    let user = server::user_name();
    let mut merged = HashMap::<_, StatementLoad>::new();
    for local in answers.into_iter().flatten() {
        let LocalStatement { role_name, toplevel, fingerprint, mut query, mut redacted, statistics } = local;
        if !sees_all_texts && role_name.as_ref() != Some(&user) {
            query = HIDDEN_TEXT.into();
            redacted = HIDDEN_TEXT.into();
        }
        match merged.entry((role_name.clone(), toplevel, fingerprint)) {
            Entry::Occupied(mut known) => known.get_mut().statistics.merge(statistics),
            Entry::Vacant(new) => {
                new.insert(StatementLoad { role_name, toplevel, query, redacted, statistics });
            }
        }
    }
    let mut rows = Vec::from_iter(merged.into_values());
    rows.sort_by(|one, other| other.statistics.total_exec_time.total_cmp(&one.statistics.total_exec_time));
    Ok(Gathered { rows, missing })
}
