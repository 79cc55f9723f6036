//! Raft transport over PostgreSQL connections, so that pg_hba.conf, TLS and password files apply.

use super::directory::Identity;
use super::types::Address;
use crate::cluster::sys::client::remote::{Failure, Remote, Rows};
use orochi_raft::server::Connection;
use std::ffi::CStr;
use std::io;
use std::time::{Duration, Instant};

/// The timeout for connecting, and for a reply. If a caller gives up earlier, the next message waits for the connection.
pub const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Hands a message to the worker there. Bytes are written as hexadecimal digits.
const STATEMENT: &CStr =
    c"SELECT pg_catalog.encode(orochi_internal.cluster_message(pg_catalog.decode($1, 'hex')), 'hex')";

/// Disables statement logging, because there are several messages a second.
const OPTIONS: &str = "-c search_path=pg_catalog -c statement_timeout=60s -c default_transaction_read_only=off -c log_statement=none \
    -c log_min_duration_statement=-1 -c log_duration=off -c default_transaction_isolation=read\\ committed -c idle_session_timeout=0";

/// The connection parameters of members.
pub fn parameters<'a>(
    address: &'a Address,
    port: &'a str,
    database: &'a str,
    user: &'a str,
) -> [(&'a CStr, &'a str); 8] {
    [
        (c"host", &address.host),
        (c"port", port),
        (c"dbname", database),
        (c"user", user),
        (c"connect_timeout", "5"),
        (c"application_name", "orochi cluster"),
        (c"client_encoding", "UTF8"),
        (c"options", OPTIONS),
    ]
}

/// A connection to a member, opened on demand.
pub struct Link {
    address: Address,
    database: String,
    user: String,
    remote: Option<Remote>,
}

impl Link {
    pub fn new(address: Address, identity: &Identity) -> Self {
        let (database, user) = (identity.database.clone(), identity.user.clone());
        Self { address, database, user, remote: None }
    }

    fn query(&mut self, message: &str) -> Result<Rows, Failure> {
        let until = Instant::now() + RPC_TIMEOUT;
        if let Some(kept) = self.remote.as_ref().filter(|kept| kept.is_usable()) {
            let rows = kept.query(STATEMENT, &[message], until);
            // Followers do not talk between elections, and the other may have restarted since the last: a vote would be lost. Messages may come twice.
            if rows.is_ok() || kept.is_usable() || Instant::now() >= until {
                return rows;
            }
        }
        self.remote = None;
        self.remote.insert(self.connect(until)?).query(STATEMENT, &[message], Instant::now() + RPC_TIMEOUT)
    }

    fn connect(&self, until: Instant) -> Result<Remote, Failure> {
        let port = self.address.port.to_string();
        Remote::connect(&parameters(&self.address, &port, &self.database, &self.user), until, || {})
    }
}

impl Connection for Link {
    fn exchange(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        let rows = self.query(&to_hex(message)).map_err(|failure| io::Error::other(failure.message))?;
        let answer = rows.first().and_then(|row| row.first()?.as_deref()).and_then(from_hex);
        answer.ok_or_else(|| io::Error::other("empty or malformed Raft reply"))
    }
}

fn to_hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value & 15)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(*byte)]).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |value: u8| char::from(value).to_digit(16).map(|value| value as u8);
    let pairs = text.as_bytes().chunks(2);
    pairs.map(|pair| Some(digit(pair[0])? << 4 | digit(*pair.get(1)?)?)).collect()
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn bytes_survive_as_digits() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(from_hex(&to_hex(&bytes)), Some(bytes));
        assert_eq!((from_hex("0"), from_hex("0g"), from_hex("")), (None, None, Some(vec![])));
    }
}
