//! Connection strings, and who may use which. As for subscriptions, only superusers may log in with the server's own credentials.

use crate::cluster::sys::client::libpq;
use crate::mirror::local;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, identity, session_settings};
use pgrx::PgSqlErrorCode;

/// What any owner may set. The others name the server's files or credentials.
const UNPRIVILEGED: &str = "host hostaddr port dbname user password connect_timeout application_name options keepalives \
    keepalives_idle keepalives_interval keepalives_count tcp_user_timeout sslmode sslrootcert sslsni sslnegotiation \
    ssl_min_protocol_version ssl_max_protocol_version channel_binding require_auth target_session_attrs";
/// A source that vanishes is noticed within 30 seconds.
const DEFAULTS: [(&str, &str); 5] = [
    ("application_name", "orochi mirror"),
    ("connect_timeout", "10"),
    ("keepalives_idle", "10"),
    ("keepalives_interval", "5"),
    ("tcp_user_timeout", "30000"),
];

#[derive(Clone)]
pub struct Endpoint {
    pub(super) parameters: Vec<(String, String)>,
    pub(super) needs_password: bool,
}

impl Endpoint {
    /// Checks the owner's privileges. Needs a transaction.
    pub fn new(connection: &str, owner: Oid) -> Self {
        require_privilege(owner);
        let needs_password = !server::as_user(owner, server::is_superuser);
        let mut endpoint = Self { parameters: parse(connection), needs_password };
        if needs_password {
            let is_privileged = |name: &str| !UNPRIVILEGED.split_whitespace().any(|allowed| allowed == name);
            if let Some((name, _)) = endpoint.parameters.iter().find(|(name, _)| is_privileged(name)) {
                let what = format!("only a superuser's mirror can use connection option \"{name}\"");
                OrochiError::Forbidden { what }.raise();
            }
            if endpoint.get("password").is_none() {
                password_required().raise();
            }
        }
        if ["host", "hostaddr", "service"].iter().all(|name| endpoint.get(name).is_none()) {
            let directories = session_settings::get(c"unix_socket_directories");
            let first = directories.split(',').map(|path| path.trim().trim_matches('"')).find(|path| !path.is_empty());
            endpoint.set_default("host", first.unwrap_or("localhost"));
            endpoint.set_default("port", &server::port().to_string());
        }
        if endpoint.get("service").is_none() {
            endpoint.set_default("user", &identity::role_name(owner).unwrap_or_default());
        }
        DEFAULTS.iter().for_each(|(name, value)| endpoint.set_default(name, value));
        endpoint
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn set_default(&mut self, name: &str, value: &str) {
        if self.get(name).is_none() {
            self.parameters.push((name.into(), value.into()));
        }
    }
}

/// The privilege to call `create_mirror` is the privilege to connect to other servers.
pub fn require_privilege(role: Oid) {
    let is_granted =
        || local::holds("has_function_privilege($1, 'orochi.create_mirror'::regproc, 'EXECUTE')", &[role.into()]);
    if !server::as_superuser(is_granted) || !server::can_log_in(role) {
        OrochiError::OperationFailed {
            what: format!("role \"{}\" cannot run mirrors", identity::role_name(role).unwrap_or_default()),
            sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: "The owner of a mirror needs LOGIN, and EXECUTE on function orochi.create_mirror.".into(),
            hint: None,
        }
        .raise();
    }
}

pub(super) fn password_required() -> OrochiError {
    OrochiError::OperationFailed {
        what: "password is required".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_S_R_E_PROHIBITED_SQL_STATEMENT_ATTEMPTED,
        detail: "Unless its owner is a superuser, a mirror must log in with a password from its connection string."
            .into(),
        hint: Some("Add the password, and make the source's pg_hba.conf ask for it."),
    }
}

/// libpq's own message would quote the string.
fn parse(connection: &str) -> Vec<(String, String)> {
    libpq::parse_options(connection).or_raise().unwrap_or_else(|| {
        let hint = "Use libpq's syntax, such as 'host=db.example.com dbname=shop user=mirror'.".into();
        OrochiError::InvalidOption { what: "invalid connection string".into(), hint }.raise()
    })
}

/// The connection string for views and dumps.
pub fn without_secrets(connection: &str) -> String {
    let is_secret = |name: &str| ["password", "_secret", "_key"].iter().any(|suffix| name.ends_with(suffix));
    let format =
        |(name, value): (String, String)| match value.contains(|c: char| c.is_whitespace() || "'\\".contains(c)) {
            true => format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'")),
            false => format!("{name}={value}"),
        };
    local::join(parse(connection).into_iter().filter(|(name, _)| !is_secret(name)).map(format), " ")
}
