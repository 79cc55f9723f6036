//! Control messages from a coordinator to the backend that serves it on another node, the participant.
//!
//! A message is written as `SET orochi.coordinator TO E'<JSON>'`, which needs no catalog object and takes no snapshot. The participant acts on it during parse
//! analysis, so in a pipeline a Parse message is enough. It counts only at the very start of the text that came over the connection: functions cannot send one, and
//! the coordinator never puts user text there.

use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::sequences::values::Changes;
use crate::cluster::transaction::commit_order::Timestamp;
use crate::pg::executor::output_styles::Styles;
use crate::pg::server::client_info::{ClientInfo, Property};
use crate::pg::server::timestamps::Timestamps;
use orochi_raft::version::Range;
use serde::{Deserialize, Serialize};
use std::ffi::CStr;

pub const PREFIX: &str = "SET orochi.coordinator TO E'";
/// The parameter in which a participant reports its challenge.
pub const CHALLENGE: &CStr = c"orochi.challenge";
/// The same for how many connections from other nodes its server has room for. Versions before 0.4.0 do not report it.
pub const SPARE_SLOTS: &CStr = c"orochi.spare_slots";
/// The names of the coordinator's prepared statements begin with this.
pub const STATEMENT_PREFIX: &str = "orochi_";
/// The SQLSTATE of an INFO message that carries a [`Notification`].
pub const NOTIFICATION_SQLSTATE: &str = "00OR1";
/// The same for a [`Callback`].
pub const CALLBACK_SQLSTATE: &str = "00OR2";
/// The same for changed settings.
pub const SETTINGS_SQLSTATE: &str = "00ORS";
/// The same for the steps of a nested statement.
pub const RELAY_SQLSTATE: &str = "00OR9";
/// The parameter in which a participant reports the result of a [`Message::Request`].
pub const RESULT: &CStr = c"orochi.result";
/// The same for its clock. Since 0.5.0.
pub const CLOCK: &CStr = c"orochi.clock";
/// A participant does not commit a statement that returns more rows, because the coordinator may fail to store or deliver them.
pub const MAX_AUTOCOMMIT_ROWS: u64 = 100;
/// The parameter in which a participant reports [`Resumed`].
pub const RESUMED: &CStr = c"orochi.resumed";

pub type Properties = Vec<(Property, Option<String>)>;

#[derive(Serialize, Deserialize)]
pub enum Message {
    /// Another message, with the sender's clock. Since 0.5.0.
    At(Timestamp, Box<Message>),
    /// A context, with properties of the client's backend. Since cluster version 3.
    With(Properties, Box<Message>),
    /// States who the two ends should be.
    Identify(Handshake),
    /// Asks for a challenge.
    Hello,
    /// Answers it. All further messages require this one.
    Proof(String),
    /// Precedes a statement: its origin, its transaction nesting level, its timestamps, and the session and its sequence values if those have changed.
    Context(
        Origin,
        i32,
        Timestamps,
        Option<Box<Session>>,
        #[serde(default, skip_serializing_if = "Option::is_none")] Option<Box<Changes>>,
    ),
    /// Prepares a deparsed statement.
    Prepare {
        name: String,
        text: String,
        target_role: Option<String>,
        source_role: Option<String>,
        drop_others: bool,
        /// A last parameter has `statement_timestamp()`, so that an unchanged context can be omitted. Since cluster version 3.
        #[serde(default)]
        has_timestamp: bool,
    },
    /// Certifies this node's part of a serializable transaction.
    Certify,
    /// Fails unless the synchronous standby soon has all of this node's WAL.
    StandbyBarrier,
    /// A request on a side link. Since cluster version 2.
    Request(serde_json::Value),
    /// The answer to the [`Callback`] of another participant on this node. Since cluster version 2.
    Answer { process: i32, answer: u64 },
    /// Steps of a nested statement, for a suspended participant on this node. Since cluster version 2.
    Deliver { process: i32, token: u32, steps: String },
    /// Fires the deferred triggers, as a commit would. Since cluster version 2.
    FireDeferred,
    /// Follows a statement that is a whole transaction. Keeps that open if it needs the coordinator. Since cluster version 3.
    Finish,
    /// Closes the portal of the preceding statement, and so releases its snapshot. Since cluster version 4.
    ClosePortal,
    /// Requests that make the next statement part of a statement scope. Since cluster version 3.
    Scope(serde_json::Value),
    /// Gives a standby's transaction a snapshot of its primary. Since cluster version 3.
    ImportSnapshot(String),
    /// Resets the participant, which then waits for another session on the same socket. Since cluster version 2.
    Release { nonce: String, uses_tls: bool },
}

/// What a released participant tells its next session.
#[derive(Serialize, Deserialize)]
pub struct Resumed {
    pub cancel_packet: u128,
    pub spare_slots: u32,
    /// The custom settings that earlier sessions have defined.
    pub placeholders: Vec<String>,
    pub has_reset_plans: bool,
}

/// A node between two failovers.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incarnation {
    pub node: NodeId,
    pub epoch: u64,
}

impl Incarnation {
    pub fn of(map: &ClusterMap, node: NodeId) -> Option<Self> {
        map.node(node).map(|found| Self { node, epoch: found.epoch })
    }
}

#[derive(Serialize, Deserialize)]
pub struct Handshake {
    /// A fingerprint of the cluster id.
    pub cluster: String,
    pub map_version: u64,
    pub coordinator: Incarnation,
    pub participant: Incarnation,
    #[serde(default)]
    pub protocol: Range,
    /// The coordinator sends [`Session::defaults`], which replace the participant's. Since 0.5.0.
    #[serde(default)]
    pub sends_defaults: bool,
    /// The participant must be a standby of its node. Since cluster version 3.
    #[serde(default)]
    pub expects_standby: bool,
}

/// Who wrote a statement, and for whom it runs.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Orochi, for itself: `search_path` is `pg_catalog`, and notices are dropped.
    Internal,
    /// Orochi, on behalf of the client: deparsed statements, COPY, and whatever fires deferred triggers.
    Client,
    /// The same, and the coordinator relays nested statements. Since cluster version 2.
    Relaying(Caller),
    /// The user.
    User,
}

/// The state of the client's session. Roles go by name, because OIDs differ between nodes.
#[derive(Serialize, Deserialize)]
pub struct Session {
    pub session_user: Option<String>,
    pub role: Option<String>,
    pub current_user: Option<String>,
    pub security_context: i32,
    pub search_path: String,
    pub settings: Vec<Setting>,
    /// Further settings, only for statements on behalf of the client. Versions before 0.5.0 ignore them.
    #[serde(default)]
    pub client_settings: Vec<(String, String)>,
    /// The custom settings that are defined, even without a value. Versions before 0.5.0 ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placeholders: Vec<String>,
    /// What the client's login got from ALTER DATABASE and ALTER ROLE. Versions before 0.5.0 ignore it.
    #[serde(default)]
    pub defaults: Vec<(String, String)>,
    /// The name of the coordinator's bootstrap superuser, if Orochi itself acts as that role. It stands for the participant's, which may have another name.
    #[serde(default)]
    pub system_role: Option<String>,
    /// The client's `orochi.consistent_reads`.
    #[serde(default)]
    pub consistent_reads: bool,
    /// The role to which a conversion confines user-defined code. Versions before 0.4.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code_owner: Option<String>,
    /// The client's output formats, unless they are the portable ones. Versions before 0.4.0 ignore them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub styles: Option<Styles>,
    /// Versions before 0.4.0 ignore it.
    #[serde(default)]
    pub client: Option<Box<ClientInfo>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub name: String,
    pub value: String,
    /// A superuser has set it, so it applies whatever the current user may set.
    pub is_privileged: bool,
}

/// A NOTIFY on its way to the coordinator.
#[derive(Serialize, Deserialize)]
pub struct Notification {
    /// The transaction nesting level that it belongs to.
    pub level: i32,
    pub channel: String,
    pub payload: String,
}

/// A participant's request to its coordinator. Since cluster version 2.
#[derive(Clone, Serialize, Deserialize)]
pub struct Callback {
    /// The transaction nesting level of the coordinator's statement.
    pub level: i32,
    pub node: NodeId,
    pub process: i32,
    pub token: u64,
    pub request: serde_json::Value,
    /// Replaces the request, and is answered with [`Message::Deliver`]. Since cluster version 3.
    pub property: Option<Property>,
}

impl Message {
    pub fn to_sql(&self) -> String {
        let mut json = serde_json::to_string(self).unwrap_or_default();
        if memchr::memchr2(b'\\', b'\'', json.as_bytes()).is_some() {
            json = json.replace('\\', "\\\\").replace('\'', "''");
        }
        [PREFIX, &json, "'"].concat()
    }
}

/// Identifies a statement scope among all backends of a transaction.
pub type ScopeId = i64;

/// What a statement inherits from the code that sends it: the scope as of which it reads, and `pg_trigger_depth()`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller(pub Option<ScopeId>, pub u32);
