//! Orders change events.
//!
//! Log positions alone would drop valid changes: they start over when a source is rebuilt, and a transaction that commits
//! after a snapshot may have written before it. So a position counts only if the events' times do not contradict it.

use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// When a change was made and how it was delivered. It is stored, so the fields keep their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Identifies the log that `position` refers to.
    server: u32,
    /// Empty if unknown.
    position: Vec<u64>,
    /// PostgreSQL: the transaction ID, and the LSN of the commit before that transaction's.
    transaction: Option<(u64, u64)>,
    is_snapshot: bool,
    /// Microseconds on the source's clock, and on the connector's.
    committed: Option<u64>,
    captured: Option<u64>,
    /// The Kafka timestamp.
    sent: Option<i64>,
    pub origin: i32,
    pub offset: i64,
}

/// Identifies a file or partition.
pub fn origin_id(name: &str) -> i32 {
    xxh3_64(name.as_bytes()) as i32
}

fn compare<T: Ord>(a: Option<T>, b: Option<T>) -> Option<Ordering> {
    Some(a?.cmp(&b?))
}

impl Version {
    pub fn delivered(self, origin: &str, offset: i64, sent: Option<i64>) -> Self {
        Self { origin: origin_id(origin), offset, sent, ..self }
    }

    pub fn has_position(&self) -> bool {
        !self.position.is_empty()
    }

    /// Whether there is a position, but no commit time to confirm it.
    pub fn lacks_time(&self) -> bool {
        self.has_position() && self.committed.is_none()
    }

    pub fn has_position_of(&self, other: &Self) -> bool {
        self.has_position()
            && (self.server, &self.position, self.committed) == (other.server, &other.position, other.committed)
    }

    /// What the two halves of a key change have in common.
    pub fn pair_id(&self) -> Vec<u8> {
        let (scope, place) = match self.has_position() {
            true => (self.server, &self.position[..]),
            false => (self.origin as u32, &[self.offset as u64][..]),
        };
        scope.to_be_bytes().into_iter().chain(place.iter().flat_map(|part| part.to_be_bytes())).collect()
    }

    /// A total order that approximates the source's.
    pub fn sort_key(&self) -> (Option<u64>, Vec<u64>) {
        (self.committed.or(self.captured), self.position.clone())
    }

    /// Whether this change, which is arriving, was made before one that has been applied.
    pub fn precedes(&self, applied: &Self, is_replay: bool) -> bool {
        let has_snapshot = self.is_snapshot || applied.is_snapshot;
        let (committed, captured) =
            (compare(self.committed, applied.committed), compare(self.captured, applied.captured));
        let time = if has_snapshot { captured.or(committed.filter(|order| order.is_gt())) } else { committed };
        let is_same_origin = self.origin == applied.origin;
        let may_span_snapshot =
            applied.is_snapshot && !self.is_snapshot && (is_same_origin || time == Some(Ordering::Equal));
        match self.compare_positions(applied) {
            Some(Ordering::Less) if time != Some(Ordering::Greater) && !may_span_snapshot => true,
            Some(Ordering::Greater) if time != Some(Ordering::Less) => false,
            _ if is_same_origin => is_replay && self.offset < applied.offset,
            _ => {
                let mut times = [time, captured, compare(self.sent, applied.sent)].into_iter().flatten();
                times.find(|order| order.is_ne()) == Some(Ordering::Less)
            }
        }
    }

    fn compare_positions(&self, other: &Self) -> Option<Ordering> {
        // An INSERT that waits for a concurrent DELETE of its key can have the lower LSN.
        let commits = self.transaction.zip(other.transaction).filter(|(own, other)| own.0 != other.0);
        let by_commit = commits.map_or(Ordering::Equal, |(own, other)| own.1.cmp(&other.1));
        (self.server == other.server && self.has_position() && other.has_position())
            .then(|| by_commit.then_with(|| self.position.cmp(&other.position)))
    }
}

/// Collects the members of an event's `source`, for PostgreSQL, MySQL, MariaDB, SQL Server, Db2 and Oracle.
#[derive(Default)]
pub struct SourceFields<'a> {
    /// The most significant first.
    position: [&'a str; 3],
    connector: &'a str,
    sequence: &'a str,
    transaction: &'a str,
    server: [&'a str; 2],
    table: [&'a str; 3],
    committed: Option<u64>,
    captured: Option<u64>,
}

/// The value of a `ts_ms` or `ts_us` member.
fn microseconds(name: &str, raw: &str) -> Option<u64> {
    match name {
        "ts_ms" => raw.parse::<u64>().ok()?.checked_mul(1000),
        "ts_us" => raw.parse().ok(),
        _ => None,
    }
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a str>) -> u32 {
    parts.into_iter().fold(0, |seed, part| xxh3_64_with_seed(part.as_bytes(), seed)) as u32
}

impl<'a> SourceFields<'a> {
    pub fn add(&mut self, name: &str, raw: &'a str) {
        let text = if raw == "null" { "" } else { raw.trim_matches('"') };
        match name {
            "lsn" | "commit_lsn" | "commit_scn" => self.position[0] = text,
            "file" => self.position[0] = text.rsplit('.').next().unwrap_or_default(),
            "pos" | "change_lsn" | "scn" => self.position[1] = text,
            "row" | "event_serial_no" => self.position[2] = text,
            "connector" => self.connector = text,
            "sequence" => self.sequence = text,
            "txId" => self.transaction = text,
            "name" => self.server[0] = text,
            "server_id" => self.server[1] = text,
            "db" => self.table[0] = text,
            "schema" => self.table[1] = text,
            "table" => self.table[2] = text,
            _ => self.committed = self.committed.max(microseconds(name, text)),
        }
    }

    /// Takes the connector's time from a member of the event itself.
    pub fn add_outer(&mut self, name: &str, raw: &str) {
        self.captured = self.captured.max(microseconds(name, raw));
    }

    pub fn may_be_postgres(&self) -> bool {
        matches!(self.connector, "" | "postgresql")
    }

    /// Identifies the source table.
    pub fn table_id(&self) -> u32 {
        hash(self.table.into_iter().chain([self.server[0]]))
    }

    pub fn version(&self, is_snapshot: bool) -> Version {
        let numbers = |text: &'a str| {
            let radix = if text.contains([':', '/']) { 16 } else { 10 };
            text.split([':', '/']).map(move |part| u64::from_str_radix(part, radix).ok())
        };
        let position: Option<_> =
            self.position.into_iter().take_while(|text| !text.is_empty()).flat_map(numbers).collect();
        let last_commit = self.sequence.split(',').next().unwrap_or_default().trim_matches(['[', '\\', '"']);
        Version {
            server: hash(self.server),
            position: position.unwrap_or_default(),
            transaction: self.transaction.parse().ok().zip(last_commit.parse().ok()).filter(|_| !is_snapshot),
            is_snapshot,
            committed: self.committed,
            captured: self.captured,
            ..Version::default()
        }
    }
}
