//! The source database. It needs no extension: all of this is SQL and the replication protocol.

pub(super) mod catalog;
mod connection;
mod continuity;
mod endpoint;
pub(super) mod pgoutput;
pub(super) mod protection;
pub(super) mod slot;
mod snapshot;
mod stream;

pub use connection::Source;
pub use continuity::LastCommit;
pub use endpoint::{Endpoint, require_privilege, without_secrets};
pub use snapshot::{PendingSnapshot, Snapshot};
pub use stream::Stream;

use std::ffi::CStr;

/// The local `lock_timeout` while the worker holds locks on the source, whose users must not wait for a long local query.
pub const LOCAL_LOCK_TIMEOUT: &CStr = c"5s";

/// Both sides use these, so that a value has the same text on both, whatever their own settings are.
pub const SHARED_SETTINGS: &[(&CStr, &CStr)] = &[
    (c"client_encoding", c"UTF8"),
    (c"datestyle", c"ISO, MDY"),
    (c"intervalstyle", c"postgres"),
    (c"timezone", c"UTC"),
    (c"extra_float_digits", c"3"),
    (c"bytea_output", c"hex"),
    (c"lc_monetary", c"C"),
    (c"xmloption", c"content"),
    (c"array_nulls", c"on"),
    (c"standard_conforming_strings", c"on"),
    (c"quote_all_identifiers", c"off"),
    (c"search_path", c"pg_catalog, pg_temp"),
    (c"row_security", c"off"),
    (c"jit", c"off"),
    (c"statement_timeout", c"0"),
    (c"default_transaction_isolation", c"read committed"),
    (c"default_transaction_read_only", c"off"),
];

/// A position in the source's WAL. A snapshot at it contains the transactions whose commit records begin before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Lsn(pub u64);

impl TryFrom<String> for Lsn {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
        let parsed = text.split_once('/').and_then(|(high, low)| Some(Self(half(high)? << 32 | half(low)?)));
        parsed.ok_or_else(|| format!("\"{text}\" is not a WAL position."))
    }
}

impl serde::Serialize for Lsn {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl std::fmt::Display for Lsn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}
