//! `verify_objects`: checks that the objects of cold stripes exist and are intact. It bypasses all caches.

use super::tables_of;
use crate::columnar::am;
use crate::columnar::store::Store;
use crate::columnar::stripe::cold::failures::{self, Access};
use crate::columnar::stripe::{self, StripeDescriptor, cold};
use crate::objects::blob::{self, Block, PART};
use crate::objects::client::Objects;
use crate::objects::{fault::Fault, fault::FaultExt, settings};
use crate::pg::catalog::{label, whole_table};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::storage::locks;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::prelude::*;

const OK: &str = "ok";
const MISSING: &str = "missing";
const CORRUPTED: &str = "corrupted";
const ARCHIVED: &str = "archived";

struct Checked {
    key: String,
    bytes: u64,
    status: &'static str,
}

/// One row for each object that a table needs. Without a table, for all that the caller owns.
#[pg_extern(volatile, parallel_unsafe)]
fn verify_objects(
    table_name: default!(Option<RegClass>, "NULL"),
    checksums: default!(Option<bool>, true),
) -> TableIterator<'static, (name!(chunk, RegClass), name!(key, String), name!(bytes, i64), name!(status, &'static str))>
{
    let (mut rows, prefix) = (Vec::new(), settings::prefix());
    for table in table_name.map_or_else(owned_tables, |table| tables_of(table.0, "verify_objects")) {
        for Checked { key, bytes, status } in verify_table(table, checksums.unwrap_or(true)).or_raise() {
            rows.push((RegClass(table), format!("{prefix}{key}"), bytes as i64, status));
        }
    }
    TableIterator::new(rows)
}

fn owned_tables() -> Vec<Oid> {
    for hypertable in label::relations(label::HYPERTABLE).into_iter().filter(|table| server::owns(*table)) {
        whole_table::require(hypertable, "verify_objects");
    }
    let query = "SELECT array_agg(c.oid ORDER BY c.oid) FROM pg_class c JOIN pg_am a ON a.oid = c.relam
        WHERE a.amname = 'columnar' AND c.relkind IN ('r', 'm') AND pg_has_role(c.relowner, 'USAGE')
            AND (c.relpersistence = 'p' OR c.relpersistence = 'u' AND NOT pg_is_in_recovery())";
    server::with_system_names(|| spi::one(query, &[])).unwrap_or_default()
}

fn verify_table(table: Oid, checksums: bool) -> Result<Vec<Checked>, OrochiError> {
    locks::lock_relation(table, LockMode::AccessShare);
    let mut objects = Vec::new();
    let Some(open) = OpenRel::locked(table) else { return Ok(objects) };
    if let Some(store) = am::is_columnar(open.rel()).then(|| Store::open(open.rel())).flatten() {
        // The snapshot keeps the cleaner from deleting the objects.
        let snapshot = LatestMvcc::take();
        for described in stripe::list(&store, snapshot.snap())? {
            let found = verify_stripe(&store, described, checksums)?;
            // The damage may have happened in transit.
            let is_suspect = found.iter().any(|object| object.status == CORRUPTED);
            objects.extend(if is_suspect { verify_stripe(&store, described, checksums)? } else { found });
        }
    }
    open.unlock(LockMode::AccessShare);
    Ok(objects)
}

fn verify_stripe(store: &Store, described: StripeDescriptor, checksums: bool) -> Result<Vec<Checked>, OrochiError> {
    let Some(source) = described.meta.cold else { return Ok(Vec::new()) };
    let fail = |fault: Fault| fault.at(format!("could not verify the objects of table \"{}\"", store.table().name()));
    let mut blocks = if checksums { blocks(store, described)? } else { Vec::new() }.into_iter().peekable();
    // The downloaded bytes from offset `start` on, because a block can span objects.
    let (mut objects, mut pending, mut start) = (Vec::new(), Vec::new(), 0);
    for range in blob::parts(0..source.len) {
        let (key, bytes) = (cold::key(&source, range.start / PART), range.end - range.start);
        let status = inspect(&key, bytes, checksums.then_some(&mut pending)).map_err(fail)?;
        objects.push(Checked { key, bytes, status });
        if status != OK {
            (pending, start) = (Vec::new(), range.end);
        }
        while let Some(block) = blocks.next_if(|block| block.range().end <= range.end) {
            if block.offset >= start && !block.is_intact(start, &pending) {
                let fault =
                    Fault::ChecksumMismatch { key: settings::prefix() + &cold::key(&source, block.offset / PART) };
                failures::record(store.table().oid(), cold::blob_id(&source), Access::Block(block), &fault);
                objects.iter_mut().skip((block.offset / PART) as usize).for_each(|object| object.status = CORRUPTED);
            }
        }
        if let Some(next) = blocks.peek().filter(|next| next.offset > start) {
            pending.drain(..(next.offset - start) as usize);
            start = next.offset;
        }
    }
    Ok(objects)
}

/// Checks an object's size, and appends its bytes to `content` if that is given.
fn inspect(key: &str, bytes: u64, content: Option<&mut Vec<u8>>) -> Result<&'static str, Fault> {
    let bucket = Objects::default();
    let size = match content {
        None => bucket.list(key, None)?.iter().find(|object| object.key == key).map(|object| object.bytes),
        // The extra byte reveals an object that is too long.
        Some(content) => match bucket.get(key, Some(0..bytes + 1)) {
            Ok(found) => {
                content.extend_from_slice(&found);
                Some(found.len() as u64)
            }
            Err(Fault::Gone { .. }) => None,
            Err(Fault::Truncated { .. }) => Some(0),
            Err(Fault::Archived { .. }) => return Ok(ARCHIVED),
            Err(fault) => return Err(fault),
        },
    };
    Ok(size.map_or(MISSING, |size| if size == bytes { OK } else { CORRUPTED }))
}

/// All vectors of a stripe, which follow each other without gaps.
fn blocks(store: &Store, described: StripeDescriptor) -> Result<Vec<Block>, OrochiError> {
    let (open, mut blocks) = (stripe::open_described(store, described)?, Vec::new());
    for column in 0..open.footer().stored_columns().len() {
        blocks.extend(open.directory(store, column)?.entries().iter().map(cold::block));
    }
    Ok(blocks)
}

extension_sql!(
    "COMMENT ON FUNCTION orochi.verify_objects(regclass, boolean) IS 'checks that the S3 objects of cold chunks exist and are intact';",
    name = "verify_objects_comment",
    requires = [verify_objects]
);
