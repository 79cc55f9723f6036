//! Relation file lifecycle and size estimates.

use super::btree::reader::IndexReader;
use super::foreign_writes;
use super::read::cursor::{All, Cursor, Sequential};
use super::read::sparse_sample;
use super::store::key::ROWS_PER_BLOCK;
use super::store::slot::OwnedColumnarSlot;
use super::store::{Store, metapage};
use super::stripe::summaries::Version;
use super::stripe::{self, StripeDescriptor, summaries};
use super::write::{insert, write_buffer};
use crate::columnar::store::slot::TableSlot;
use crate::pg::access::files;
use crate::pg::access::table_stats::ColumnWidths;
use crate::pg::catalog::{lookup, relations};
use crate::pg::commands::progress;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::storage::locks::lock_relation;
use crate::pg::storage::prewarm;
use crate::pg::transaction::ids::{Cid, current_full_xid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OidExt, OpenRel, Rel, check_for_interrupts, compat, pg_sys};
use std::rc::Rc;

/// Bytes of a fork as the rest of PostgreSQL should see it: the main fork has virtual blocks.
pub fn relation_size(table: Rel, fork: pg_sys::ForkNumber::Type) -> u64 {
    if fork == pg_sys::ForkNumber::MAIN_FORKNUM {
        prewarm::refuse(table);
        // ANALYZE divides a parent's sample among its children by size, so unused row numbers must not count.
        let sampled = progress::is_sampling_children().then(|| Store::open(table)).flatten();
        let compact = sampled.and_then(|store| sparse_sample::compact_blocks(&store).or_raise());
        let blocks = compact.unwrap_or_else(|| metapage::next_block(table));
        compat::avoid_analyze_prefetch(blocks);
        return u64::from(foreign_writes::guarded_size(table, blocks)) * u64::from(pg_sys::BLCKSZ);
    }
    files::fork_bytes(table, fork)
}

/// The size of a columnar table's virtual blocks. `None` for another relation, or one that this session cannot read.
pub fn virtual_bytes(relation: Oid) -> Option<i64> {
    let class = relations::class(relation)?;
    let is_readable = match class.relpersistence as u8 {
        pg_sys::RELPERSISTENCE_TEMP => lookup::is_own_temporary_schema(class.relnamespace),
        pg_sys::RELPERSISTENCE_UNLOGGED => !crate::pg::server::in_recovery(),
        _ => true,
    };
    let has_files = [pg_sys::RELKIND_RELATION, pg_sys::RELKIND_MATVIEW].contains(&(class.relkind as u8));
    if !is_readable || !has_files || class.relam == pg_sys::HEAP_TABLE_AM_OID {
        return None;
    }
    lock_relation(relation, LockMode::AccessShare);
    let table = OpenRel::locked(relation)?;
    let blocks = super::am::is_columnar(table.rel()).then(|| metapage::next_block(table.rel()));
    table.unlock(LockMode::AccessShare);
    Some(i64::from(blocks?) * i64::from(pg_sys::BLCKSZ))
}

/// As on a heap, a small table without statistics is assumed to have this many pages, so that cached plans survive its growth.
const NEW_TABLE_PAGES: u32 = 10;

/// A size estimate for the planner.
pub struct Estimate {
    /// Pages that a scan of all columns reads.
    pub pages: u32,
    pub tuples: f64,
    /// How many of them are in the row store.
    pub row_store: f64,
}

/// The pages and rows of [`estimate`]. An analyzed table that has not changed, such as an old chunk, needs no search for its stripes.
pub fn planner_size(table: Rel, widths: ColumnWidths) -> (u32, f64) {
    let meta = metapage::read(table);
    let measured = table.measured_rows().zip(meta).filter(|((blocks, _), meta)| *blocks == meta.next_block);
    let version = measured.map(|(_, meta)| Version {
        file: table.file(),
        next_stripe: meta.next_stripe,
        next_block: meta.next_block,
    });
    if let Some((((_, tuples), _), version)) = measured.zip(version)
        && let Some(pages) = summaries::unchanged_pages(table.oid(), version)
    {
        return (pages, tuples.round());
    }
    let Estimate { pages, tuples, .. } = estimate(table, widths);
    summaries::record_pages(table.oid(), version, pages);
    (pages, tuples)
}

/// Estimates pages and rows from the stripes' descriptors and the size of the rest.
pub fn estimate(table: Rel, widths: ColumnWidths) -> Estimate {
    let Some(store) = Store::open(table) else { return Estimate { pages: 1, tuples: 0.0, row_store: 0.0 } };
    let never_measured = table.measured_rows().is_none();
    let pages = store.relation().physical_blocks();
    let stripes: Rc<[StripeDescriptor]> = stripe::list(&store, Snap::latest()).or_raise().into();
    // The width estimate below reads this list.
    summaries::record(table.oid(), store.relation().file(), &stripes);
    let width = widths.row_width(table);
    if pages < NEW_TABLE_PAGES && never_measured && stripes.is_empty() && !table.has_children() {
        let per_page = (pg_sys::BLCKSZ as i32 - 24) / (width + 28);
        let tuples = f64::from(per_page * NEW_TABLE_PAGES as i32);
        return Estimate { pages: NEW_TABLE_PAGES, tuples, row_store: tuples };
    }
    let rows: u64 = stripes.iter().map(|s| u64::from(s.meta.row_count - s.meta.deleted_count)).sum();
    let stripe_pages: u64 = stripes.iter().map(|s| stripe::blob::stored_pages(s.meta.blob)).sum();
    let row_pages = u64::from(pages).saturating_sub(stripe_pages) as f64;
    // The row store fills the remaining pages, up to the number of allocated row numbers.
    let row_bytes = f64::from(width.max(1)) + 72.0;
    let blocks = f64::from(metapage::next_block(table));
    let numbers = blocks * ROWS_PER_BLOCK as f64 - rows as f64;
    let loose = (row_pages * 8000.0 / row_bytes).min(numbers.max(0.0)).max(0.0);
    // Prefer the figures of VACUUM and ANALYZE, which count virtual blocks as pages.
    let measured = table.measured_rows().filter(|(at_pages, _)| *at_pages > 0);
    let total = measured.map(|(at_pages, tuples)| {
        let (scaled, new_blocks) = (tuples / f64::from(at_pages) * blocks, blocks - f64::from(at_pages));
        if new_blocks < f64::from(NEW_TABLE_PAGES) {
            return scaled;
        }
        // New blocks can be much denser than the measured ones after a load, or much sparser after updates.
        let loaded = (tuples + new_blocks * ROWS_PER_BLOCK as f64).min(rows as f64 + loose);
        if loaded > 2.0 * scaled { loaded } else { scaled.min(stripe::max_rows(&stripes, pages) as f64) }
    });
    let loose = total.map_or(loose, |total| (total - rows as f64).max(0.0));
    let tuples = total.unwrap_or(rows as f64 + loose);
    Estimate { pages: pages.max(1), tuples: tuples.round(), row_store: loose.round() }
}

/// Empties a table in place. Row numbers are not reset.
///
/// PostgreSQL also truncates the storage relation, but only after rebuilding the table's indexes, which must not find the old rows.
pub fn truncate(table: Rel) {
    write_buffer::discard(table);
    let oid = table.storage_relation();
    if oid.is_valid() {
        files::truncate(oid);
    }
}

/// Copies the live rows into the new table of CLUSTER or VACUUM FULL, in index order if there is an index. Returns their number.
///
/// # Safety
/// Both tables must have the same row type, and `index` must belong to `old`.
pub unsafe fn rewrite(old: Rel, new: Rel, index: Option<Rel>) -> f64 {
    write_buffer::flush_table(old);
    let (cid, xid) = (Cid::for_write(), current_full_xid());
    metapage::set_rewrite_xid(new, xid);
    let Some(store) = Store::open(old) else { return 0.0 };
    // SAFETY: both tables have the same row type, and each row is inserted before the scan moves on.
    let (slot, whole) = unsafe { (OwnedColumnarSlot::new(&store), OwnedColumnarSlot::new(&store)) };
    let mut rows = 0.0;
    let mut take = || {
        check_for_interrupts();
        complete(*slot, *whole);
        insert::insert(new, &[*whole], cid);
        rows += 1.0;
    };
    if let Some(index) = index {
        // SAFETY: the index belongs to the old table, and the slot is a columnar one of its row type.
        unsafe {
            let mut reader = IndexReader::begin(old, index, Snap::latest(), slot.slot(), 0, false);
            reader.rescan(std::ptr::null_mut());
            while reader.advance(true) {
                take();
            }
            reader.end();
        }
    } else {
        let mut cursor = Cursor::new(&store, Snap::latest(), All, metapage::next_block(old)).or_raise();
        while cursor.next(&store, &mut Sequential, true, slot.handle()).or_raise() {
            take();
        }
    }
    write_buffer::flush_table(new);
    rows
}

/// Copies a row with all its columns, and NULL in dropped ones. Rows from before ADD COLUMN rely on a default in the
/// catalog, which the rewrite removes.
fn complete(from: TableSlot, to: TableSlot) {
    let columns = from.slot().values().zip(from.slot().descriptor().attributes());
    // SAFETY: both slots have the table's row type, and `to` is only read while `from` holds the row.
    unsafe { to.slot().store(columns.map(|(value, attribute)| value.filter(|_| !attribute.attisdropped))) };
}

/// Creates the storage relation of a table whose former heap had no TOAST relation.
pub fn ensure_storage(table: Oid) {
    let open = OpenRel::table(table, LockMode::AccessExclusive);
    drop(Store::open_for_write(open.rel()));
}
