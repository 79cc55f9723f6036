//! The health check `cold data`: whether the objects of cold chunks can be read.
//!
//! Queries and the [`survey`] record failures. The check retries them, and reports those that remain.

mod held;
mod survey;

use crate::columnar::am;
use crate::columnar::store::Store;
use crate::columnar::stripe::cold::failures::{self, Access, FAILURES};
use crate::columnar::stripe::{self, cold};
use crate::monitor::health::{self, HealthRow, Status};
use crate::objects::blob::{self, BlobId, PART};
use crate::objects::client::Objects;
use crate::objects::{fault::Fault, settings, state};
use crate::pg::catalog::{self, relations};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, server};
use orochi_encoding::ColdRef;
use pgrx::spi::quote_literal;
use std::time::{Duration, Instant};

const CHECK: &str = "cold data";
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RETRIES: usize = 32;

/// The settings that differ from those with which a group was stored. `location` is missing before ALTER EXTENSION UPDATE.
const CHANGED_SETTINGS: &str = "SELECT key, format('%s has changed from %L to %L', key, value, current_setting(key))
    FROM orochi_internal.object_group g, jsonb_each_text(to_jsonb(g) -> 'location')
    WHERE rtrim(value, '/') <> rtrim(current_setting(key), '/') AND group_id =";

/// Once, in `_PG_init`, after the object store's check.
pub fn register() {
    FAILURES.register();
    health::register(check);
}

fn check(rows: &mut Vec<HealthRow>) {
    if !catalog::relation_exists(Some("orochi_internal"), "object_group") {
        return;
    }
    let coverage = if state::was_unreachable() { None } else { survey::run() };
    if !state::was_unreachable() {
        let bucket = Objects::until(Instant::now() + RETRY_TIMEOUT);
        for failure in FAILURES.list().into_iter().take(MAX_RETRIES) {
            let (blob, access) = failure.target;
            match read(&bucket, blob, access) {
                Ok(()) => FAILURES.clear(failure.relation),
                Err(fault) if fault.is_transient() => {
                    // The next call begins with the others.
                    FAILURES.record(failure.relation, failure.target, &failure.message());
                    break;
                }
                Err(fault) => failures::record(failure.relation, blob, access, &fault),
            }
        }
    }
    let (before, snapshot) = (rows.len(), LatestMvcc::take());
    for failure in FAILURES.list() {
        let (table, (blob, _)) = (failure.relation, failure.target);
        match cold_stripes(table, &snapshot) {
            Some((name, stripes)) if stripes.iter().any(|stripe| cold::blob_id(stripe) == blob) => {
                rows.push(finding(&name, blob, &failure.message()));
            }
            None if relations::class(table).is_some() => {}
            _ => FAILURES.clear(table),
        }
    }
    rows.extend(coverage.filter(|_| rows.len() == before).map(|detail| HealthRow::new(CHECK, Status::Ok, detail)));
    rows.extend(held::check());
}

/// A table's name and cold stripes. `None` if it is locked or dropped, or has damage that the check `columnar table` reports.
fn cold_stripes(table: Oid, snapshot: &LatestMvcc) -> Option<(String, Vec<ColdRef>)> {
    let list = || {
        let open = OpenRel::try_table(table, LockMode::AccessShare)?;
        let store = am::is_columnar(open.rel()).then(|| Store::open(open.rel())).flatten();
        let stripes = store.map(|store| stripe::list(&store, snapshot.snap()).or_raise()).unwrap_or_default();
        Some((relations::sql_name(table), stripes.iter().filter_map(|described| described.meta.cold).collect()))
    };
    subtransaction::probe(list).ok()?
}

fn full_key(blob: BlobId, offset: u64) -> String {
    settings::prefix() + &blob.key(offset / PART)
}

/// Downloads a block, or the last byte of an object, bypassing the caches.
fn read(bucket: &Objects, blob: BlobId, access: Access) -> Result<(), Fault> {
    let get = |offset: u64, len: u64| bucket.get(&blob.key(offset / PART), Some(offset % PART..offset % PART + len));
    let (offset, is_intact) = match access {
        // A second byte reveals an object that is too long.
        Access::List(end) | Access::Object(end) => (end - 1, get(end - 1, 2)?.len() == 1),
        Access::Block(block) => {
            let mut bytes = Vec::new();
            for range in blob::parts(block.range()) {
                bytes.append(&mut get(range.start, range.end - range.start)?);
            }
            (block.offset, block.is_intact(block.offset, &bytes))
        }
    };
    if is_intact { Ok(()) } else { Err(Fault::ChecksumMismatch { key: full_key(blob, offset) }) }
}

fn finding(table: &str, blob: BlobId, cause: &str) -> HealthRow {
    let (mut detail, mut hint) = (format!("The table's cold stripes cannot be read. {cause}"), String::new());
    for (name, change) in
        super::as_catalog_owner(|| health::query::<String>(&format!("{CHANGED_SETTINGS} {}", blob.group as i64)))
    {
        let change = if server::user_is_monitor() { change } else { format!("{name} has changed") };
        detail += &format!(" Since they were stored, {change}.");
        hint += &format!("Change {name} back, or copy everything under orochi/ to the new location. ");
    }
    hint += "Restore deleted, archived or damaged objects, and check the bucket's lifecycle rules and permissions. ";
    hint += &format!("Run: SELECT * FROM orochi.verify_objects({}) WHERE status <> 'ok';", quote_literal(table));
    HealthRow::new(CHECK, Status::Fail, detail).object(format!("table {table}")).hint(hint)
}
