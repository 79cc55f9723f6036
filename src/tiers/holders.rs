//! Holder lists: track which copies of a database reference which objects.
//!
//! A copy made by CREATE DATABASE or by cloning the server reads the original's objects. Each database therefore keeps
//! a list in the bucket of the object groups that its chunks, backups and standbys need, and nothing on another
//! database's list is deleted. Copies must not share a list. A database starts a new one if its location differs from
//! the writer's, or if the list has contents that it did not write, which indicates a disk clone.

use super::publisher;
use super::retention::{self, EXPIRED};
use crate::objects::client::Objects;
use crate::objects::fault::{Fault, FaultExt};
use crate::objects::{blob, settings};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, random};
use crate::pg::spi;
use crate::workers::EXTENSION;
use orochi_objects::blob::HOLDER_PREFIX as PREFIX;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::fs;
use std::time::{Duration, SystemTime};

/// Maximum interval between rewrites of a list.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// A list this old is assumed to belong to a dropped database.
const ABANDONED_AFTER: Duration = Duration::from_secs(30 * 24 * 3600);

/// A database's list, as stored in the bucket.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct List {
    /// Lets the writer recognize its own list.
    token: u64,
    /// Seconds since 1970.
    written: u64,
    groups: Vec<i64>,
    /// The writer's [`settings::keep`], in seconds: its backups outlive it by that long.
    #[serde(default)]
    keep: u64,
}

impl List {
    fn age(&self) -> Duration {
        Duration::from_secs(now().saturating_sub(self.written))
    }

    fn is_abandoned(&self) -> bool {
        self.age() >= ABANDONED_AFTER.saturating_add(Duration::from_secs(self.keep))
    }
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |time| time.as_secs())
}

fn key(holder: i64) -> String {
    format!("{PREFIX}{holder:016x}")
}

/// The table that identifies this database's list; `None` without the extension, or with a version that has no tiers.
pub fn table() -> Option<Oid> {
    let query = "SELECT pg_catalog.to_regclass('orochi_internal.object_holder')::pg_catalog.oid";
    server::database::has_extension(EXTENSION).then(|| spi::one(query, &[])).flatten()
}

/// A list that has to be written, and its key.
pub struct Renewal(String, List);

impl Renewal {
    /// Uploads the list. The transaction that called [`renewal`] must have committed.
    pub fn write(self) {
        let bytes = serde_json::to_vec(&self.1).unwrap_or_default();
        Objects::default().put(&self.0, &bytes).map_err(fail).or_raise();
    }
}

/// The list to publish, or `None` if the bucket is up to date. Records the pending write locally first.
pub fn renewal() -> Option<Renewal> {
    let needed = format!(
        "SELECT COALESCE(pg_catalog.array_agg(g.group_id ORDER BY g.group_id), '{{}}') FROM orochi_internal.object_group g
        WHERE g.unused_at IS NULL OR pg_catalog.lpad(pg_catalog.to_hex(g.group_id), 16, '0') IN (
            SELECT pg_catalog.split_part(u.key, '/', 3) FROM orochi_internal.unused_object u WHERE NOT {EXPIRED})"
    );
    let mut groups = spi::execute_one::<Vec<i64>>(&needed, &[retention::keep_minutes()]).unwrap_or_default();
    let noted = spi::first("SELECT holder, place, tokens FROM orochi_internal.object_holder", &[], |row| {
        row.get::<i64>(1).zip(row.get::<String>(2)).zip(row.get::<Vec<i64>>(3))
    });
    if noted.is_none() && groups.is_empty() {
        return None;
    }
    let (place, keep) = (place(), settings::keep().as_secs());
    let known = noted.filter(|((_, known), _)| *known == place).and_then(|((holder, _), tokens)| {
        let list = read(&key(holder)).map_err(fail).or_raise();
        let is_own = list.as_ref().is_none_or(|list| tokens.contains(&(list.token as i64)));
        is_own.then_some((holder, list))
    });
    let (holder, list) = known.unwrap_or_else(|| (random::number() as i64, None));
    // A new copy of this database has no list yet. If its groups were released now, a clone of the server could delete them.
    if let Some(list) = list.as_ref().filter(|_| !publisher::unvisited().is_empty()) {
        groups.extend(&list.groups);
        groups.sort_unstable();
        groups.dedup();
    }
    if list.as_ref().is_some_and(|list| list.groups == groups && list.keep == keep && list.age() < RENEWAL_INTERVAL) {
        return None;
    }
    let token = random::number();
    // The server may crash before or after the upload.
    let tokens: Vec<i64> = list.map(|list| list.token as i64).into_iter().chain([token as i64]).collect();
    let note = "WITH old AS (DELETE FROM orochi_internal.object_holder) INSERT INTO orochi_internal.object_holder VALUES ($1, $2, $3)";
    // Losing the token in a crash would orphan the list, which then holds its groups until it is abandoned.
    server::set_for_transaction(c"synchronous_commit", c"local");
    spi::run_with(note, &[holder.into(), place.into(), tokens.into()]);
    Some(Renewal(key(holder), List { token, written: now(), groups, keep }))
}

/// The groups that other databases hold, named as in object keys.
pub fn held_by_others() -> Vec<String> {
    let own = spi::execute_one::<i64>("SELECT (SELECT holder FROM orochi_internal.object_holder)", &[]).map(key);
    let (mut held, mut after) = (HashSet::new(), None::<String>);
    loop {
        let found = Objects::default().list(PREFIX, after.as_deref()).map_err(fail).or_raise();
        let Some(last) = found.last() else { break };
        after = Some(last.key.clone());
        for other in found.into_iter().map(|object| object.key).filter(|key| Some(key) != own.as_ref()) {
            match read(&other).map_err(fail).or_raise() {
                Some(list) if !list.is_abandoned() => held.extend(list.groups),
                Some(_) => Objects::default().delete(&other).map_err(fail).or_raise(),
                // It was listed a moment ago, and the next run lists again.
                None => fail(Fault::Gone { key: other }).raise(),
            }
        }
    }
    held.into_iter().map(|group| blob::group_name(group as u64)).collect()
}

/// Returns `None` if the list does not exist.
fn read(key: &str) -> Result<Option<List>, Fault> {
    let get = || Objects::default().get(key, None);
    match get() {
        // A list has no checksum, and one wrong digit would release a group.
        Ok(bytes) if bytes != get()? => Err(Fault::Other { why: format!("two reads of object \"{key}\" differ") }),
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|error| Fault::Other { why: format!("object \"{key}\" is not a valid holder list: {error}") }),
        Err(Fault::Gone { .. }) => Ok(None),
        Err(fault) => Err(fault),
    }
}

fn fail(fault: Fault) -> crate::pg::error::OrochiError {
    fault.at("could not access the holder lists in the object store".into())
}

/// Identifies this physical copy of the database: inode numbers and file times are stable, but differ in a clone.
fn place() -> String {
    use std::os::unix::fs::MetadataExt;
    let about = fs::metadata("PG_VERSION").ok();
    let made = about.as_ref().and_then(|about| about.created().ok()?.duration_since(SystemTime::UNIX_EPOCH).ok());
    let (file, made) = (about.map_or(0, |about| about.ino()), made.unwrap_or_default().as_nanos());
    format!("{}/{file}/{made}", server::database::current().to_u32())
}
