//! An audit event and its JSON form, which the table, the spool and the server log share.

use super::{backend, settings};
use crate::pg::server;
use crate::pg::types::encoding::database_is_utf8;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::SystemTime;

const MAX_TEXT_BYTES: usize = 500;
const MAX_LIST_ITEMS: usize = 100;
/// A reader holds at most this many events: the newest.
const MAX_READ_EVENTS: usize = 200_000;

/// Of two servers' versions of an event, the greater is the better informed.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    #[serde(rename = "in progress")]
    InProgress,
    /// The process ended before it could record a result.
    #[default]
    Interrupted,
    #[serde(rename = "rolled back")]
    RolledBack,
    Cancelled,
    Failed,
    Succeeded,
}

/// The columns of `orochi.audit_log`. Times are microseconds since 1970.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    pub event_id: String,
    pub started_at: i64,
    pub finished_at: Option<i64>,
    /// `None` stands for the node that stores the event: a server's number changes when it joins a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    pub database: String,
    pub action: String,
    pub object: Option<String>,
    pub result: Outcome,
    pub user_name: Option<String>,
    pub role_name: Option<String>,
    pub backend_type: String,
    pub application_name: Option<String>,
    pub details: Map<String, Value>,
    pub sqlstate: Option<String>,
    pub error: Option<String>,
}

pub fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64
}

/// Events that started before this time have expired.
pub fn retention_cutoff() -> i64 {
    now() - settings::retention().as_micros() as i64
}

/// JSON in printable ASCII: valid in every server encoding, and always one line.
pub fn to_json(value: &impl Serialize) -> String {
    let mut json = String::new();
    for unit in serde_json::to_string(value).unwrap_or_default().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => json.push(byte.into()),
            _ => json.push_str(&format!("\\u{unit:04x}")),
        }
    }
    json
}

pub fn truncated(text: &str) -> String {
    // jsonb has no zero character.
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace('\0', "")
}

impl Event {
    /// Adds the members of a JSON object, whose values are scalars or lists of names.
    pub fn add_details(&mut self, details: Value) {
        let Value::Object(details) = details else { return };
        for (name, mut value) in details {
            let items = match &mut value {
                Value::Array(items) => {
                    items.truncate(MAX_LIST_ITEMS);
                    items.as_mut_slice()
                }
                scalar => std::slice::from_mut(scalar),
            };
            for item in items {
                if let Value::String(text) = item {
                    *text = truncated(text);
                }
            }
            self.details.insert(name, value);
        }
    }

    pub fn set_error(&mut self, code: &str, message: Option<&str>) {
        // Data exceptions and errors from PL/pgSQL may quote the values of a row.
        let may_quote_rows = code.starts_with("22") && code != "22023" || code.starts_with("P0");
        self.error = message.filter(|_| !may_quote_rows).map(truncated);
        self.sqlstate = Some(code.to_owned());
    }

    pub fn is_expired(&self) -> bool {
        self.started_at < retention_cutoff()
    }

    /// Goes by the effective role, so that callers learn nothing about the inside of a SECURITY DEFINER function.
    pub fn is_visible(&self) -> bool {
        server::user_is_monitor() || self.role_name.as_deref().is_some_and(backend::has_privileges_of)
    }

    /// JSON that can be cast to `jsonb` in this database.
    pub fn to_sql(&self) -> String {
        let json = serde_json::to_string(self).unwrap_or_default();
        if database_is_utf8() { json } else { json.replace(|character: char| !character.is_ascii(), "?") }
    }

    pub fn log(&self) {
        backend::log(format!("orochi audit: {}", to_json(self)));
    }
}

/// Distinct events, oldest first.
#[derive(Default)]
pub struct Events(BTreeMap<(i64, String), Event>);

impl Events {
    pub(super) fn replace(&mut self, event: Event) {
        self.0.insert((event.started_at, event.event_id.clone()), event);
        if self.0.len() > MAX_READ_EVENTS {
            self.0.pop_first();
        }
    }

    /// Adds another server's version of an event.
    pub fn merge(&mut self, event: Event) {
        if self.0.get(&(event.started_at, event.event_id.clone())).is_none_or(|known| known.result < event.result) {
            self.replace(event);
        }
    }

    pub fn into_values(self) -> impl Iterator<Item = Event> {
        self.0.into_values()
    }
}
