//! Tests logins to other servers. Only a new connection reveals a rotated password or a change to `pg_hba.conf`.

use super::probe::{self, Failure, Probe};
use super::{Membership, Session, label};
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::transport::credentials;
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::server;
use pgrx::spi::quote_identifier;
use std::time::Duration;

pub const CHECK: &str = "node login";
const TIMEOUT: Duration = Duration::from_secs(3);
const NO_HBA_ENTRY: &str = "no pg_hba.conf entry";
/// The roles that sessions fall back to, starting with the caller.
const CLIENT_ROLES: &str = "SELECT true, rolname::text FROM pg_roles
    WHERE rolcanlogin AND NOT rolsuper AND rolname <> 'orochi_node' AND has_database_privilege(oid, current_database(), 'CONNECT')
    ORDER BY rolname <> current_user, oid LIMIT 4";

struct Login<'a> {
    peer: &'a Peer,
    role: String,
    probe: Probe,
}

/// Logs in as Raft does and as sessions do, and returns the connections of the first kind.
pub fn check<'a>(cluster: &Membership, peers: &'a [Peer], rows: &mut Vec<HealthRow>) -> Vec<Session<'a>> {
    let mut logins = Vec::from_iter(peers.iter().map(|peer| Login::start(cluster, peer, &cluster.identity.user, "")));
    // The node check reports an unreadable secret.
    if let Some(password) = credentials::password().ok().filter(|_| cluster.me.role != Role::Witness) {
        let (role, password) = (credentials::ROLE.to_string_lossy(), password.to_string_lossy());
        let primaries = peers.iter().filter(|peer| peer.role == Role::Primary);
        logins.extend(primaries.map(|peer| Login::start(cluster, peer, &role, &password)));
    }
    probe::wait(logins.iter_mut().map(|login| &mut login.probe), TIMEOUT);
    check_fallback(cluster, &mut logins);
    for row in logins.iter().filter_map(|login| login.finding(cluster)) {
        if !rows.iter().any(|known| is_duplicate(known, &row)) {
            rows.push(row);
        }
    }
    let accepted = logins.into_iter().take(peers.len()).filter(|login| login.probe.failure().is_none());
    accepted.map(|Login { peer, probe, .. }| Session { peer, probe }).collect()
}

/// Whether two failed logins have the same repair.
pub fn is_duplicate(one: &HealthRow, other: &HealthRow) -> bool {
    (one.check, &one.object, &one.hint) == (other.check, &other.object, &other.hint)
}

/// A `pg_hba.conf` that omits the cluster role is a supported setup, provided that the clients' roles can log in.
fn check_fallback(cluster: &Membership, logins: &mut Vec<Login>) {
    if !logins.iter().any(Login::needs_fallback) {
        return;
    }
    let (roles, mut clients) = (health::query::<bool>(CLIENT_ROLES), Vec::new());
    for login in logins.iter().filter(|login| login.needs_fallback()) {
        clients.extend(roles.iter().map(|(_, role)| Login::start(cluster, login.peer, role, "")));
    }
    probe::wait(clients.iter_mut().map(|login| &mut login.probe), TIMEOUT);
    clients.retain(|client| client.probe.failure().is_some());
    logins.retain(|login| !login.needs_fallback() || clients.iter().any(|client| client.peer == login.peer));
    logins.append(&mut clients);
}

/// The error text as a sentence to append, for members of `pg_monitor`.
pub fn error_text(failure: &Failure) -> String {
    match failure {
        Failure::Error(text) if server::user_is_monitor() => {
            format!(" Error: {}", Vec::from_iter(text.split_whitespace()).join(" "))
        }
        _ => String::new(),
    }
}

impl<'a> Login<'a> {
    fn start(cluster: &Membership, peer: &'a Peer, role: &str, password: &str) -> Self {
        let probe = Probe::log_in(peer, &cluster.identity.database, role, password);
        Self { peer, role: role.into(), probe }
    }

    fn is_cluster_role(&self) -> bool {
        self.role.as_bytes() == credentials::ROLE.to_bytes()
    }

    fn needs_fallback(&self) -> bool {
        self.is_cluster_role()
            && matches!(self.probe.failure(), Some(Failure::Error(text)) if text.contains(NO_HBA_ENTRY))
    }

    fn finding(&self, cluster: &Membership) -> Option<HealthRow> {
        let failure = self.probe.failure()?;
        let (source, target) = (label(&cluster.me), label(self.peer));
        let (cause, hint) = match failure {
            Failure::Error(text) => self.diagnose(cluster, text),
            Failure::Timeout => (
                "the connection timed out, so the server is frozen, overloaded or cut off",
                format!(
                    "On {target}: Check the machine, the network and the firewall. Resume stopped processes with kill -CONT, or restart the server."
                ),
            ),
        };
        let detail =
            format!("Role \"{}\" cannot log in from {source} to {target}: {cause}.{}", self.role, error_text(failure));
        // A timeout may be a brief overload.
        let is_outage = self.peer.role == Role::Primary && matches!(failure, Failure::Error(_));
        let status = if is_outage { Status::Fail } else { Status::Warn };
        Some(HealthRow::new(CHECK, status, detail).object(target).hint(hint))
    }

    /// The cause and the hint. libpq exposes no SQLSTATE for a failed login, so this goes by the message.
    fn diagnose(&self, cluster: &Membership, message: &str) -> (&'static str, String) {
        let (role, database) = (quote_identifier(&self.role), quote_identifier(&cluster.identity.database));
        let has = |text: &str| message.contains(text);
        let run = |statement: String| format!("Run: SET orochi.enable_ddl_propagation = off; {statement};");
        let is_password = has("password authentication failed") || has("no password supplied");
        let (cause, repair) = if is_password && !self.is_cluster_role() {
            let hint = format!(
                "On {}: Put the role's current password into the server's password file (PGPASSFILE or ~/.pgpass, mode 0600), replacing the old entry: *:*:*:{}:<password>",
                label(&cluster.me),
                self.role.replace('\\', "\\\\").replace(':', "\\:")
            );
            return ("the password is wrong, missing or expired", hint);
        } else if is_password {
            let statement = run(format!("ALTER ROLE {role} VALID UNTIL 'infinity'"));
            (
                "the password is wrong or expired",
                format!(
                    "The maintenance worker restores this password from the cluster secret within seconds, but does not remove an expiry date. {statement}"
                ),
            )
        } else if has("not permitted to log in") {
            ("the role is NOLOGIN", run(format!("ALTER ROLE {role} LOGIN")))
        } else if has("too many connections for role") {
            ("the role's connection limit is reached", run(format!("ALTER ROLE {role} CONNECTION LIMIT -1")))
        } else if has("too many connections for database") {
            (
                "the database's connection limit is reached",
                run(format!("ALTER DATABASE {database} CONNECTION LIMIT -1")),
            )
        } else if has("too many clients") || has("connection slots") {
            (
                "max_connections is reached",
                "Close idle sessions, or raise max_connections and restart the server.".into(),
            )
        } else if has("permission denied for database") {
            ("the role lacks the CONNECT privilege", run(format!("GRANT CONNECT ON DATABASE {database} TO {role}")))
        } else if has("not currently accepting connections") {
            (
                "the database does not allow connections",
                format!("Connect to another database. Run: ALTER DATABASE {database} ALLOW_CONNECTIONS true;"),
            )
        } else if has("certificate") || has("SSL error") || has("not support SSL") {
            (
                "TLS negotiation failed",
                "Check the ssl settings, and the validity of the certificates on both servers.".into(),
            )
        } else if has("pg_hba.conf") || has("authentication failed") {
            (
                "pg_hba.conf rejects the connection",
                format!(
                    "Admit the role in pg_hba.conf, above any line that rejects it, and reload the configuration. For example: host {database} {role} <address> scram-sha-256"
                ),
            )
        } else if has("does not exist") {
            (
                "the role or the database does not exist",
                format!("Restore role {role} and database {database} under these names."),
            )
        } else if has("the database system is") {
            (
                "the server is starting up or shutting down",
                "Check the server log. A smart shutdown never finishes in a cluster: use pg_ctl restart -m fast."
                    .into(),
            )
        } else if has("Connection refused") {
            (
                "the server is stopped, or listens on another address",
                "Start the server. If it is running, check listen_addresses and port.".into(),
            )
        } else {
            ("the connection failed", "Check the server log, the network, and that the host name resolves.".into())
        };
        (cause, format!("On {}: {repair}", label(self.peer)))
    }
}
