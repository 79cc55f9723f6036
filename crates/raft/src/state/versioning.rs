//! The cluster version, and the gate that keeps newer commands out of the log until it is raised.
//!
//! An older member fails on an unknown command, and silently drops an unknown field. So a new field is skipped in
//! serialization while it has its default, and [`Command::version`] returns the new version when it is set.

use super::replicas::{Relocation, Restored, Stamp};
use super::{Command, MemberId, Outcome, Refusal, State, moves, replicas};
use crate::map::moves::{Ending, Move, MoveResult};
use crate::version::{Range, Version};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

impl Command {
    /// The protocol version that a member needs to apply this command. The patterns name every variant and field, so
    /// that a new one does not compile until it is listed here.
    pub fn version(&self) -> Version {
        match self {
            Self::Found { database: _, host: _, port: _ }
            | Self::AddNode { host: _, port: _ }
            | Self::Activate { member: _ }
            | Self::RemoveNode { node: _ }
            | Self::CreateShards { group: _, shards: _ }
            | Self::DropShards { group: _ } => Version::V1,
            Self::Moves(change) => change.version(),
            Self::Replicas(change) => change.version(),
            Self::RaiseVersion { to, last_member: _ } => Version::V2.max(*to),
            Self::Once { ticket: _, after: _, command } => command.version(),
        }
    }
}

impl replicas::Change {
    fn version(&self) -> Version {
        match self {
            Self::Add { node: _, address: _ }
            | Self::Remove { member: _ }
            | Self::SetInSync { stamp: Stamp { node: _, epoch: _, sequence: _ }, standby: _ }
            | Self::Promote { stamp: _, is_planned: _ }
            | Self::Replace { node: _, epoch: _, standby: _, address: _ }
            | Self::Relocate(Relocation { member: _, address: _, at: _ })
            | Self::SetMachine { member: _, machine: _ } => Version::V1,
            Self::SetPaused(_) => Version::V2,
            Self::Restore(restored) => {
                let Restored {
                    database: _,
                    version: _,
                    last_node: _,
                    nodes: _,
                    groups: _,
                    retired: _,
                    cluster_version,
                } = restored;
                *cluster_version
            }
        }
    }
}

impl moves::Change {
    fn version(&self) -> Version {
        match self {
            Self::Enqueue { moves, at: _ } => moves.iter().map(Move::version).max().unwrap_or_default(),
            Self::Finish { id: _, epoch: _, ending } => ending.version(),
            Self::Cancel { at: _ } | Self::SetDrained { node: _, is_drained: _ } => Version::V1,
        }
    }
}

impl Move {
    fn version(&self) -> Version {
        let Self {
            id: _,
            batch: _,
            group: _,
            shard: _,
            source: _,
            target: _,
            bytes: _,
            timeout: _,
            started_at: _,
            is_cancelled: _,
            user: _,
            role: _,
            resharding,
        } = self;
        if resharding.is_some() { Version::V3 } else { Version::V1 }
    }
}

impl Ending {
    fn version(&self) -> Version {
        let Self { at: _, result } = self;
        match result {
            MoveResult::Done { rows: _, pause_ms: _ }
            | MoveResult::Cancelled
            | MoveResult::Failed { sqlstate: _, message: _ } => Version::V1,
        }
    }
}

/// Why a command must not enter the log.
#[derive(Debug, PartialEq, Eq)]
pub enum Withheld {
    NotFinalized,
    /// It raises the cluster version, and this member is not known to support that.
    Unsupported(MemberId),
}

impl State {
    /// The gate that every command passes before it is forwarded or logged.
    pub(crate) fn admit(&self, command: &Command, protocol_of: &dyn Fn(MemberId) -> Range) -> Result<(), Withheld> {
        let required = command.version();
        match command {
            _ if required <= self.cluster_version => Ok(()),
            Command::Once { command, .. } => self.admit(command, protocol_of),
            // It founds the cluster at its version.
            Command::Replicas(replicas::Change::Restore(_)) if self.nodes.is_empty() => Ok(()),
            Command::RaiseVersion { .. } => {
                let mut members = self.peers(0).members.into_iter().map(|peer| peer.member);
                let older = members.find(|member| !protocol_of(*member).contains(required));
                older.map_or(Ok(()), |member| Err(Withheld::Unsupported(member)))
            }
            _ => Err(Withheld::NotFinalized),
        }
    }

    pub(super) fn raise_version(&mut self, to: Version, last_member: MemberId) -> Outcome {
        if to > self.cluster_version {
            if last_member != self.last_member {
                let detail = "A server joined the cluster while the upgrade was being finalized.".into();
                return Outcome::Refused(Refusal::Conflict { detail });
            }
            self.cluster_version = to;
            self.note_addition();
        }
        Outcome::Done
    }
}

/// The serialized state after version 1. An older library fails to read it, instead of dropping unknown fields.
#[derive(Serialize)]
struct Envelope<'a> {
    cluster_version: Version,
    #[serde(serialize_with = "State::serialize")]
    state: &'a State,
}

// `State::serialize` and `State::deserialize` are the inherent functions that `remote = "Self"` derives.
impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.cluster_version {
            Version::V1 => State::serialize(self, serializer),
            cluster_version => Envelope { cluster_version, state: self }.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for State {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let (cluster_version, fields) = match value.get("cluster_version") {
            Some(version) => (Version::deserialize(version).map_err(de::Error::custom)?, &value["state"]),
            None => (Version::V1, &value),
        };
        if !Range::SUPPORTED.contains(cluster_version) {
            let supported = Range::SUPPORTED;
            return Err(de::Error::custom(format!(
                "the cluster version is {cluster_version}, but this library supports {supported}"
            )));
        }
        Ok(Self { cluster_version, ..State::deserialize(fields).map_err(de::Error::custom)? })
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    /// A node with a standby and a witness, in the format of version 0.3.0.
    const RELEASED: &str = r#"{"version":5,"additions":5,"database":"d",
        "nodes":[{"node":{"id":1,"host":"a","port":1,"epoch":0},"member":1,"active":true}],"groups":{"g":[1]},
        "replicas":{"members":[{"member":2,"node":1,"address":{"host":"b","port":1}},
        {"member":3,"node":null,"address":{"host":"c","port":1}}],
        "sync":{"1":{"sequence":1,"in_sync":2,"has_failed_over":false}},"retired":[],"machines":{"1":"a"},
        "relocated_at":{}},"moves":{"queue":[],"history":[],"drained":[],"moved_at":{},"joined_at":0},
        "last_node":1,"last_member":3,"tickets":1,"recent":[[[1,1,1],"Done"]]}"#;

    fn released() -> State {
        serde_json::from_str(RELEASED).unwrap()
    }

    fn raise(last_member: MemberId) -> Command {
        Command::RaiseVersion { to: Version::V2, last_member }
    }

    #[test]
    fn the_format_changes_only_with_the_cluster_version() {
        let mut state = released();
        assert_eq!(serde_json::to_string(&state).unwrap(), RELEASED.split_whitespace().collect::<String>());
        assert!(matches!(state.apply(&raise(2)), Outcome::Refused(Refusal::Conflict { .. })));
        assert_eq!(state.apply(&raise(3)), Outcome::Done);
        state.apply(&Command::RaiseVersion { to: Version::V1, last_member: 3 });
        assert_eq!(state.map(1).unwrap().cluster_version, Version::V2);
        let mut stored = serde_json::to_value(&state).unwrap();
        assert_eq!(serde_json::from_value::<State>(stored.clone()).unwrap(), state);
        assert!(State::deserialize(&stored).is_err(), "version 0.3.0 would read it");
        stored["cluster_version"] = 99.into();
        assert!(serde_json::from_value::<State>(stored).unwrap_err().to_string().contains("cluster version is 99"));
    }

    #[test]
    fn newer_commands_are_withheld() {
        let once = Command::Once { ticket: (1, 1, 2), after: 0, command: Box::new(raise(3)) };
        for older in 1..=3 {
            let protocol_of = |member| if member == older { Range::default() } else { Range::SUPPORTED };
            assert_eq!(released().admit(&once, &protocol_of), Err(Withheld::Unsupported(older)));
            assert_eq!(released().admit(&Command::RemoveNode { node: 1 }, &protocol_of), Ok(()));
        }
        assert_eq!(released().admit(&once, &|_| Range::SUPPORTED), Ok(()));
        let with_new_field = r#"{"Replicas":{"Restore":{"database":"d","version":1,"last_node":1,"nodes":[],
            "groups":{},"retired":[],"cluster_version":2}}}"#;
        let command = serde_json::from_str(with_new_field).unwrap();
        assert_eq!(released().admit(&command, &|_| Range::SUPPORTED), Err(Withheld::NotFinalized));
    }
}
