//! Collects the findings of other servers.
//!
//! The coordinator calls `health()` there with a [`Request`] in a superuser-only setting, which works before ALTER EXTENSION has run and
//! without preloading. A server that has a request runs its own checks as the caller's role, and sends no query to any other server.

use super::probe::{self, Failure};
use super::{Membership, Session, label, login, managed_settings, tablespaces};
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::membership::directory::Directory;
use crate::cluster::transport::credentials;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::{pg_sys, server};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use pgrx::spi::quote_literal;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::ffi::CString;
use std::time::Duration;

const CHECK: &str = "node report";
/// Longer than the object store's self-test.
const TIMEOUT: Duration = Duration::from_secs(8);
const MAX_ROWS: usize = 1000;
const MAX_CHECK_NAMES: usize = 100;
/// Each server tests logins to so many others, which keeps the number of connections linear in the cluster's size.
const LOGIN_FANOUT: usize = 2;
/// Checks whose objects are cluster-wide, so that several servers report the same one.
const SHARED_CHECKS: [&str; 3] = ["cluster", "replication", "shard move"];
/// Checks of replicated data, which a standby would only repeat.
const DATA_CHECKS: [&str; 9] = [
    "job",
    "compression",
    "publication",
    "row store",
    "next chunk",
    "continuous aggregate",
    "restore points",
    "distributed tables",
    "distributed transactions",
];

static REQUEST: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

#[derive(Serialize, Deserialize)]
struct Request {
    /// Fingerprints of the cluster ID and the cluster secret.
    cluster: Option<String>,
    secret: Option<String>,
    /// The member that should be at the address.
    member: u64,
    coordinator: String,
    role: String,
    is_superuser: bool,
    /// The members that are worth a login test.
    reachable: Vec<u64>,
    /// Asks for the rows of [`tablespaces::describe`], which a coordinator of version 0.3.0 would show as findings.
    #[serde(default)]
    wants_tablespaces: bool,
    /// The same for [`managed_settings::describe`].
    #[serde(default)]
    wants_settings: bool,
}

pub fn define_setting() {
    GucRegistry::define_string_guc(
        c"orochi.health_request",
        c"Internal: marks a call of orochi.health() by another server.",
        c"",
        &REQUEST,
        GucContext::Suset,
        GucFlags::NO_SHOW_ALL | GucFlags::DISALLOW_IN_FILE,
    );
}

/// No node has the ID 0, so this answers no challenge.
fn secret_fingerprint() -> Option<String> {
    credentials::proof(0, "health").ok()
}

/// Adds the other servers' warnings and failures, and drops the sessions of servers that cannot report.
pub fn collect(cluster: &Membership, sessions: &mut Vec<Session>, rows: &mut Vec<HealthRow>) {
    let mut request = Request {
        cluster: credentials::cluster_fingerprint().ok(),
        secret: secret_fingerprint(),
        member: 0,
        coordinator: label(&cluster.me),
        role: server::identity::role_name(server::current_user()).unwrap_or_default(),
        is_superuser: server::is_superuser(),
        reachable: sessions.iter().map(|session| session.peer.member).chain([cluster.me.member]).collect(),
        wants_tablespaces: true,
        wants_settings: true,
    };
    let mut directories = tablespaces::Directories::default();
    directories.take(&cluster.me, &mut tablespaces::describe());
    let mut settings = managed_settings::Digests::default();
    settings.take(&cluster.me, &mut managed_settings::describe(), request.secret.is_some());
    for Session { peer, probe } in sessions.iter_mut() {
        request.member = peer.member;
        probe.send(&format!(
            "SET orochi.health_request = {}; SELECT * FROM orochi.health() WHERE status <> 'ok' ORDER BY status LIMIT {MAX_ROWS}",
            quote_literal(serde_json::to_string(&request).unwrap_or_default())
        ));
    }
    probe::wait(sessions.iter_mut().map(|session| &mut session.probe), TIMEOUT);
    sessions.retain_mut(|Session { peer, probe }| {
        let mut found = match probe.take_rows() {
            Ok(found) => found.into_iter().filter_map(parse).collect(),
            Err(failure) => vec![missing_report(&failure)],
        };
        directories.take(peer, &mut found);
        let has_reported = found.iter().all(|row| row.check != CHECK);
        let has_same_secret = found.iter().all(|row| row.check != "cluster secret");
        settings.take(peer, &mut found, has_reported && has_same_secret);
        let new = Vec::from_iter(found.into_iter().filter_map(|row| attribute(row, peer, rows)));
        rows.extend(new);
        has_reported
    });
    rows.extend(directories.shared());
    rows.extend(settings.differences());
}

fn missing_report(failure: &Failure) -> HealthRow {
    let detail = match failure {
        Failure::Timeout => format!("The server's health checks did not finish within {} s.", TIMEOUT.as_secs()),
        Failure::Error(_) => format!("The server could not run its health checks.{}", login::error_text(failure)),
    };
    HealthRow::new(CHECK, Status::Warn, detail)
        .hint("Call orochi.health() there. Check the server's load, and that the same version of Orochi is installed and preloaded.")
}

fn parse(values: Vec<Option<String>>) -> Option<HealthRow> {
    let [check, status, object, detail, hint] = <[_; 5]>::try_from(values).ok()?;
    let status = if status? == Status::Fail.name() { Status::Fail } else { Status::Warn };
    Some(HealthRow { check: intern(check?), status, object, detail: detail?, hint })
}

/// A newer server may have checks that this one does not know.
fn intern(name: String) -> &'static str {
    thread_local!(static NAMES: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) });
    NAMES.with_borrow_mut(|names| {
        if names.len() < MAX_CHECK_NAMES && !names.contains(&name.as_str()) {
            names.push(name.clone().leak());
        }
        names.iter().copied().find(|known| *known == name).unwrap_or(CHECK)
    })
}

/// Makes a row name the server that it comes from. `None` if it repeats a known one.
fn attribute(mut row: HealthRow, peer: &Peer, known: &[HealthRow]) -> Option<HealthRow> {
    let server = label(peer);
    if row.check == login::CHECK {
        return (!known.iter().any(|known| login::is_duplicate(known, &row))).then_some(row);
    }
    if SHARED_CHECKS.contains(&row.check) && row.object.is_some() {
        row.detail = format!("Reported by {server}: {}", row.detail);
        return (!known.iter().any(|known| known.check == row.check && known.object == row.object)).then_some(row);
    }
    row.hint = row.hint.map(|hint| format!("On {server}: {hint}"));
    row.object = Some(row.object.map_or_else(|| server.clone(), |object| format!("{object} on {server}")));
    (peer.role == Role::Primary || !DATA_CHECKS.contains(&row.check)).then_some(row)
}

/// This server's findings, if another server is asking for them.
pub fn serve() -> Option<Vec<HealthRow>> {
    let request = REQUEST.get().filter(|request| !request.is_empty() && server::is_superuser())?;
    let Ok(request) = serde_json::from_slice::<Request>(request.as_bytes()) else {
        return Some(vec![missing_report(&Failure::Error("invalid orochi.health_request".into()))]);
    };
    let member = Directory::default().saved_identity().map(|identity| identity.member);
    if member != Some(request.member) || credentials::cluster_fingerprint().ok() != request.cluster {
        let row = HealthRow::new(CHECK, Status::Fail, "The server at this address is not the expected cluster member.");
        return Some(vec![row.hint("Start the right server, or call orochi.resume_node() if this one was restored. If the node has moved, call orochi.update_node() on another node.")]);
    }
    let mut rows = server::as_user(local_role(&request), || {
        let mut rows = health::run_local();
        if let Some(cluster) = Membership::current() {
            let reachable = cluster.others.iter().filter(|peer| request.reachable.contains(&peer.member));
            login::check(&cluster, &Vec::from_iter(reachable.take(LOGIN_FANOUT).cloned()), &mut rows);
        }
        rows
    });
    if secret_fingerprint().zip(request.secret).is_some_and(|(own, theirs)| own != theirs) {
        let detail = format!("The cluster secret differs from that of {}.", request.coordinator);
        let hint = "Make the file orochi_cluster/secret in the data directory identical on all servers.";
        rows.push(HealthRow::new("cluster secret", Status::Fail, detail).hint(hint));
    }
    if request.wants_tablespaces {
        rows.extend(tablespaces::describe());
    }
    if request.wants_settings {
        rows.extend(managed_settings::describe());
    }
    Some(rows)
}

/// A caller who is unknown here, or is a superuser only here, gets a predefined role that can read nothing beyond PUBLIC.
fn local_role(request: &Request) -> pg_sys::Oid {
    if request.is_superuser {
        return server::current_user();
    }
    let query =
        format!("SELECT oid, '' FROM pg_roles WHERE rolname = {} AND NOT rolsuper", quote_literal(&request.role));
    health::query(&query).pop().map_or(pg_sys::ROLE_PG_CHECKPOINT.into(), |(role, _)| role)
}
