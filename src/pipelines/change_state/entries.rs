//! The stored entries. Their fields are encoded in order, so a change needs a new format number.

use super::Entry;
use orochi_formats::change::Version;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The changes that a row's values come from.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RowVersions {
    pub latest: Option<Version>,
    /// The columns for which that change had a placeholder, each with the last change known to have had its value.
    pub inherited: Vec<(String, Option<Version>)>,
}

impl RowVersions {
    pub fn of_column(&self, name: &str) -> Option<&Version> {
        self.inherited.iter().find(|column| column.0 == name).map_or(&self.latest, |column| &column.1).as_ref()
    }
}

/// One key of the target, whether or not its row still exists.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct KeyState {
    pub versions: RowVersions,
    /// The last delete that handed the row over to another key, and the row's versions at that time.
    pub moved: Option<Box<(Version, RowVersions)>>,
    /// The columns that the last change set to a NULL which may have been a placeholder.
    pub nulled: Vec<String>,
    /// Partitions whose next tombstone only repeats a delete event.
    pub tombstones: Vec<i32>,
    /// Whether a change that should have created the row is a dead letter.
    pub is_deferred: bool,
    /// The positions of dead letters to replay after the next change.
    pub waiting: Vec<i64>,
}

impl Entry for KeyState {
    const PREFIX: u8 = b'k';

    fn origin(&self) -> Option<i32> {
        self.versions.latest.as_ref().map(|version| version.origin)
    }
}

/// The old row of a key change, between its delete event and its create event.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct Handover {
    /// The delete's [`Version::pair_id`].
    pub pair_id: Vec<u8>,
    /// By column name, as text.
    pub values: Vec<(String, Option<String>)>,
    /// The columns that the new row has taken.
    pub taken: Vec<String>,
    /// The positions of dead letters to replay once there are values.
    pub waiting: Vec<i64>,
}

impl Entry for Handover {
    const PREFIX: u8 = b'h';
}

/// The only entry of a Debezium stream that never expires. Its key is empty.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct StreamState {
    /// The first change that was tracked.
    pub first: Option<Version>,
    /// The newest change whose entry has expired.
    pub horizon: Option<Version>,
    pub truncated: Option<Version>,
    /// The source tables seen, up to two.
    pub tables: Vec<u32>,
}

impl Entry for StreamState {
    const PREFIX: u8 = b's';
}

/// Without source positions: the stamps of a key's last changes, while the pipeline has dead letters.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub struct KeyHistory {
    pub deleted: Option<i64>,
    /// Since that delete, by the hash of the column's name.
    pub assigned: BTreeMap<u32, i64>,
}

impl Entry for KeyHistory {
    const PREFIX: u8 = b't';
}

/// Issues those stamps. Its key is empty.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ArrivalClock {
    /// Every change from this stamp on is in a [`KeyHistory`].
    pub since: Option<i64>,
    pub next: i64,
    /// The hashes of the key's column names.
    pub key: Option<Vec<u32>>,
    /// Whether the pipeline was in insert mode before `since`.
    pub follows_inserts: bool,
}

impl Entry for ArrivalClock {
    const PREFIX: u8 = b'u';
}
