//! Finds missing objects before a query does, by comparing cold stripes with a listing of the bucket.
//!
//! Both are read in key order, so one request covers up to 1,000 objects of any number of chunks. The survey starts at a random group,
//! so that repeated calls cover a database that exceeds the limits of one.

use super::{cold_stripes, full_key, read};
use crate::columnar::stripe::cold;
use crate::columnar::stripe::cold::failures::{self, Access, FAILURES};
use crate::monitor::health;
use crate::objects::blob::{self, BlobId, PART};
use crate::objects::client::Objects;
use crate::objects::fault::Fault;
use crate::pg::pg_sys::Oid;
use crate::pg::server::random;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::tiers::as_catalog_owner;
use orochi_objects::Object;
use std::ops::Range;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PAGES: usize = 20;

/// In the order of their keys, which are unsigned. A standby has no files of unlogged tables.
const GROUPS: &str = "SELECT g.chunk, g.group_id FROM orochi_internal.object_group g JOIN pg_class c ON c.oid = g.chunk
    WHERE g.unused_at IS NULL AND (c.relpersistence = 'p' OR NOT pg_is_in_recovery()) ORDER BY g.group_id < 0, g.group_id";

/// Records and clears failures. Returns a sentence on the coverage; `None` without cold chunks.
pub fn run() -> Option<String> {
    let mut groups = as_catalog_owner(|| health::rows(GROUPS, |row| row.get::<Oid>(1).zip(row.get::<i64>(2))));
    let first = (random::number() as usize).checked_rem(groups.len())?;
    groups.rotate_left(first);
    // The snapshot is older than the listing, so the objects of its stripes were uploaded before that.
    let (snapshot, deadline) = (LatestMvcc::take(), Instant::now() + TIMEOUT);
    let mut listing =
        Listing { bucket: Objects::until(deadline), pages: 0, after: String::new(), page: Ok(Vec::new()) };
    let (mut checked, mut found, mut sample) = (0, 0, None);
    for &(table, group) in groups.iter().take_while(|_| Instant::now() < deadline) {
        let Some((_, mut stripes)) = cold_stripes(table, &snapshot) else { continue };
        stripes.retain(|stripe| stripe.group == group as u64);
        stripes.sort_unstable_by_key(|stripe| stripe.number);
        let mut objects =
            stripes.iter().flat_map(|stripe| blob::parts(0..stripe.len).map(|range| (cold::blob_id(stripe), range)));
        let outcome: Result<(), Fault> = objects.try_for_each(|(blob, range)| {
            listing
                .check(blob, &range)
                .inspect_err(|fault| failures::record(table, blob, Access::List(range.end), fault))?;
            found += 1;
            if random::number().is_multiple_of(found) {
                sample = Some((table, blob, Access::Object(range.end)));
            }
            Ok(())
        });
        match outcome {
            Ok(()) => FAILURES
                .clear_if(table, |(blob, access)| blob.group == group as u64 && matches!(access, Access::List(_))),
            Err(fault) if fault.is_transient() => break,
            Err(_) => {}
        }
        checked += 1;
    }
    // A listing also shows objects that are archived, or whose encryption key is disabled.
    if let Some((table, blob, access)) = sample
        && let Err(fault) = read(&Objects::until(Instant::now() + TIMEOUT / 2), blob, access)
    {
        failures::record(table, blob, access, &fault);
    }
    Some(format!("Found {found} objects in {checked} of {} object groups.", groups.len()))
}

/// One page of the bucket's listing. An empty page means that no key follows `after`.
struct Listing {
    bucket: Objects,
    pages: usize,
    after: String,
    page: Result<Vec<Object>, Fault>,
}

impl Listing {
    /// Checks the existence and size of the object that holds a range of a blob. Exceeding the survey's limits is a transient fault.
    fn check(&mut self, blob: BlobId, range: &Range<u64>) -> Result<(), Fault> {
        let key = blob.key(range.start / PART);
        loop {
            let page = self.page.as_ref().map_err(Fault::clone)?;
            let passed = page.last().map(|last| last.key.as_str()).filter(|last| *last < key.as_str());
            if self.pages > 0 && self.after < key && passed.is_none() {
                return match page.iter().find(|object| object.key == key) {
                    Some(object) if object.bytes == range.end - range.start => Ok(()),
                    Some(_) => Err(Fault::ChecksumMismatch { key: full_key(blob, range.start) }),
                    None => Err(Fault::Gone { key: full_key(blob, range.start) }),
                };
            }
            if self.pages == MAX_PAGES {
                return Err(Fault::timeout(TIMEOUT));
            }
            // A prefix of the key sorts just before it, which skips the objects of other databases.
            self.after = passed.unwrap_or_default().max(&key[..key.len() - 1]).to_owned();
            self.page = self.bucket.list(blob::PREFIX, Some(&self.after));
            self.pages += 1;
        }
    }
}
