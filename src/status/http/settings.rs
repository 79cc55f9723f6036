//! Settings of the HTTP endpoint.

use crate::cluster::metadata::map;
use crate::pg::server::{self, guc};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use std::ffi::CString;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

type Text = GucSetting<Option<CString>>;

static PORT: GucSetting<i32> = GucSetting::<i32>::new(0);
static ADDRESS: Text = Text::new(Some(c"127.0.0.1"));
static TOKEN_FILE: Text = Text::new(None);
static DATABASES: Text = Text::new(None);
static TENANT_ROLE: Text = Text::new(Some(c"pg_monitor"));
/// Below Prometheus's default scrape timeout of 10 seconds.
static TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(8_000);

const TOKEN_LENGTH: RangeInclusive<usize> = 16..=1024;

pub fn define() {
    GucRegistry::define_int_guc(
        c"orochi.http_port",
        c"TCP port of the HTTP endpoint for metrics, load balancer checks and the status page.",
        c"0 disables the endpoint.",
        &PORT,
        0,
        u16::MAX.into(),
        // PostgreSQL refuses to define a postmaster setting after startup.
        if server::preloading() { GucContext::Postmaster } else { GucContext::Sighup },
        GucFlags::default(),
    );
    for (name, short, long, setting, flags) in [
        (
            c"orochi.http_address",
            c"IP address that the HTTP endpoint listens on.",
            c"Any address but loopback requires orochi.http_token_file.",
            &ADDRESS,
            GucFlags::default(),
        ),
        (
            c"orochi.http_token_file",
            c"File with the token that HTTP clients must send.",
            c"Changes to the file apply without a reload.",
            &TOKEN_FILE,
            GucFlags::SUPERUSER_ONLY,
        ),
        (
            c"orochi.http_databases",
            c"Comma-separated databases that the HTTP endpoint reports on.",
            c"Empty means the distributed database, or postgres outside a cluster.",
            &DATABASES,
            GucFlags::default(),
        ),
        (
            c"orochi.http_tenant_role",
            c"Role whose privileges decide which distribution keys the status page shows.",
            c"It needs SELECT on the distribution column, and must not be subject to row security.",
            &TENANT_ROLE,
            GucFlags::default(),
        ),
    ] {
        GucRegistry::define_string_guc(name, short, long, setting, GucContext::Sighup, flags);
    }
    GucRegistry::define_int_guc(
        c"orochi.http_timeout",
        c"Time limit for collecting metrics over HTTP.",
        c"The status page gets three times as long. After the limit, the response is partial.",
        &TIMEOUT_MS,
        100,
        600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
}

/// What the HTTP thread needs of the settings, which it must not read itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Config {
    pub address: SocketAddr,
    pub token: Option<String>,
    pub timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("orochi.http_address \"{0}\" is not an IP address.")]
    InvalidAddress(String),
    #[error("Address {0} is not a loopback address, and orochi.http_token_file is not set.")]
    TokenRequired(IpAddr),
    #[error("Could not read token file \"{0}\": {1}.")]
    UnreadableToken(String, io::Error),
    #[error("The token in \"{0}\" must be 16 to 1024 printable ASCII characters without spaces.")]
    InvalidToken(String),
    #[error("Could not listen on {0}: {1}.")]
    Listen(SocketAddr, io::Error),
}

impl ConfigError {
    pub fn hint(&self) -> &'static str {
        match self {
            Self::InvalidAddress(_) => "Use one IPv4 or IPv6 address, such as 127.0.0.1.",
            Self::Listen(..) => {
                "Check orochi.http_address, and give each server on this machine its own orochi.http_port."
            }
            _ => "Write a random token to a file that the server can read, and name it in orochi.http_token_file.",
        }
    }
}

impl Config {
    pub fn read() -> Result<Self, ConfigError> {
        let ip: IpAddr = text(&ADDRESS).parse().map_err(|_| ConfigError::InvalidAddress(text(&ADDRESS)))?;
        let token = Some(text(&TOKEN_FILE)).filter(|path| !path.is_empty()).map(read_token).transpose()?;
        if token.is_none() && !ip.is_loopback() {
            return Err(ConfigError::TokenRequired(ip));
        }
        Ok(Self { address: SocketAddr::new(ip, port()), token, timeout: timeout() })
    }
}

fn read_token(path: String) -> Result<String, ConfigError> {
    let content = std::fs::File::open(&path)
        .and_then(|file| io::read_to_string(file.take(2 * *TOKEN_LENGTH.end() as u64)))
        .map_err(|error| ConfigError::UnreadableToken(path.clone(), error))?;
    let token = content.trim();
    let is_valid = TOKEN_LENGTH.contains(&token.len()) && token.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| token.to_owned()).ok_or(ConfigError::InvalidToken(path))
}

fn text(setting: &Text) -> String {
    setting.get().unwrap_or_default().to_string_lossy().into_owned()
}

pub fn port() -> u16 {
    PORT.get() as u16
}

pub fn timeout() -> Duration {
    guc::milliseconds(&TIMEOUT_MS)
}

pub fn tenant_role() -> CString {
    TENANT_ROLE.get().unwrap_or_default()
}

/// Never empty.
pub fn databases() -> Vec<String> {
    let mut names =
        Vec::from_iter(text(&DATABASES).split(',').map(str::trim).filter(|name| !name.is_empty()).map(String::from));
    if names.is_empty() {
        names.push(map::of_server().ok().flatten().map_or("postgres".into(), |map| map.database.clone()));
    }
    names
}
