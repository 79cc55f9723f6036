//! VACUUM of a columnar table's indexes and statistics. PostgreSQL vacuums the storage relation itself, and the mover
//! builds stripes.

use super::read::finder::Finder;
use super::read::lookup::{self, Expected};
use super::read::snapshot_stripes::PageRows;
use super::store::bulk_tombstone::rows_of_word;
use super::store::key::{Item, KeyRange, RowNumber, block_start};
use super::store::row_set::RowSet;
use super::store::{Store, metapage, tid, tombstones};
use super::stripe::blob::ReadError;
use crate::pg::access::heap;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::horizon::{self, Horizon, newer};
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts, compat, pg_sys};
use orochi_encoding::Selection;

/// How often VACUUM of a table tells standbys of single transactions.
const TELL_SINGLY: u32 = 16;
/// An index that hopes for dead rows is content with what it hears until so many in a row turn out to live.
const GIVE_UP_AFTER: u32 = 8;
/// It hears of none unless one in so many entries of its page has a key twice. With less the page would be full again soon, and each look takes as long as
/// several splits.
const WORTH_HOPING: usize = 3;

/// The transaction before `xid`, or an older one.
fn before(xid: pg_sys::TransactionId) -> pg_sys::TransactionId {
    let previous = pg_sys::TransactionId::from(u32::from(xid).wrapping_sub(1));
    if pg_sys::TransactionIdIsNormal(previous) { previous } else { pg_sys::TransactionId::from(u32::MAX) }
}

/// Decides for each index entry whether its row is dead to all.
struct DeadEntryFilter {
    store: Store,
    horizon: Horizon,
    /// Newest transaction of which the standbys know that what it removed is going.
    told: pg_sys::TransactionId,
    /// How often they have been told.
    times_told: u32,
    /// Rows that may have come to be in stripes since VACUUM began.
    expected: Expected,
    /// The rows that there were in stripes then, but for those in delete bitmaps. An index has them in an order of its own, so this is asked about one
    /// here and one there: of a table with a billion rows it takes 125 MB.
    held: RowSet,
    /// Tombstones that there were on such rows.
    marked: RowSet,
}

impl DeadEntryFilter {
    fn new(table: Rel, horizon: Horizon) -> Result<Option<Self>, OrochiError> {
        let Some(store) = Store::open(table) else { return Ok(None) };
        let expected = Expected::read(&store);
        let (mut held, mut marked) = (RowSet::default(), RowSet::default());
        let short = |error| ReadError::from(error).at(&table.name(), "row numbers");
        for described in super::stripe::list(&store, Snap::latest())? {
            let stripe = super::stripe::open_described(&store, described)?;
            for vector in 0..stripe.footer().vector_count() {
                check_for_interrupts();
                let (rows, deleted) = (stripe.read_rows(&store, vector)?, stripe.deleted_of(&store, vector as u32)?);
                let there = Selection::first(rows.len()).and_not(&deleted);
                for row in there.iter().filter_map(|index| rows.get(index)) {
                    held.insert(RowNumber(row)).map_err(short)?;
                }
            }
        }
        let mut noted = Ok(());
        tombstones::each(&store, RowNumber(0), last_row(table), Snap::latest(), |_, word| {
            if noted.is_ok() {
                noted = rows_of_word(word).try_for_each(|row| marked.insert(row));
            }
        });
        noted.map_err(short)?;
        let told = pg_sys::InvalidTransactionId;
        Ok(Some(Self { store, horizon, told, times_told: 0, expected, held, marked }))
    }

    fn is_dead(&mut self, row: RowNumber) -> bool {
        if self.held.contains(row) && !self.marked.contains(row) {
            return false;
        }
        // The lock that VACUUM holds keeps the mover away, so no other row can come to be in a stripe.
        let covered = || self.expected.has(row) || self.held.contains(row);
        let Some(removed_by) = lookup::dead_to_all(&self.store, row, self.horizon, covered) else {
            return false;
        };
        self.tell_standbys(removed_by);
        true
    }

    /// The index logs the removal of entries after asking about them, so this comes first in the WAL.
    fn tell_standbys(&mut self, removed_by: pg_sys::TransactionId) {
        if !pg_sys::TransactionIdIsNormal(removed_by) || newer(self.told, removed_by) == self.told {
            return;
        }
        // After a few times all that can follow is told at once.
        self.times_told += 1;
        self.told = match self.horizon {
            Horizon::Oldest(oldest) if self.times_told > TELL_SINGLY => before(oldest),
            _ => removed_by,
        };
        horizon::tell_standbys(self.store.relation(), self.told);
    }
}

/// The last number that a row of the table can have.
fn last_row(table: Rel) -> RowNumber {
    RowNumber(block_start(metapage::next_block(table)).0.saturating_sub(1))
}

/// Rows of a table.
#[derive(Default)]
struct Rows {
    living: u64,
    /// Dead ones that somebody may still see.
    kept: u64,
}

impl Rows {
    /// `held` has the rows that are in stripes, if that is known.
    fn count(store: &Store, horizon: Horizon, held: Option<&RowSet>) -> Result<Self, OrochiError> {
        let last = last_row(store.table());
        let (mut rows, mut dead, mut finder) = (Self::default(), 0, Finder::default());
        for described in super::stripe::list(store, Snap::latest())? {
            rows.living += u64::from(described.meta.row_count - described.meta.deleted_count);
        }
        tombstones::each(store, RowNumber(0), last, Snap::latest(), |seen, word| {
            // A bulk tombstone stays whole until the last of its rows has left its stripe.
            let is_single = matches!(seen.item, Item::Tombstone(_));
            let is_there = |row: &RowNumber| is_single || finder.find(store, *row).or_raise().is_some();
            let count = rows_of_word(word).filter(is_there).count() as u64;
            dead += count;
            rows.kept += if horizon.passed(heap::xmin(seen.tuple.header())) { 0 } else { count };
        });
        rows.living = rows.living.saturating_sub(dead);
        let now = LatestMvcc::take();
        store.for_each_visible(KeyRange::rows(RowNumber(0), last), now.snap(), |seen| {
            rows.living += u64::from(matches!(seen.item, Item::Row { part: 0, .. }));
        });
        // SAFETY: a plain read of shared memory.
        if !matches!(horizon, Horizon::Oldest(oldest) if oldest == unsafe { pg_sys::ReadNextTransactionId() }) {
            rows.kept += kept_in_row_store(store, horizon, last, held);
        }
        Ok(rows)
    }
}

/// Dead rows of the row store that somebody may still see. Those that have been moved live, so of a table without indexes only those count that have been updated.
fn kept_in_row_store(store: &Store, horizon: Horizon, last: RowNumber, held: Option<&RowSet>) -> u64 {
    let mut kept = 0;
    let mut items = store.scan(KeyRange::rows(RowNumber(0), last), Snap::any());
    while let Some(mut stored) = items.next_any() {
        check_for_interrupts();
        if let Item::Row { row, part: 0 } = stored.item
            && stored.pinned.view().has_deleter()
            && stored.pinned.vacuum_state(horizon) == pg_sys::HTSV_Result::HEAPTUPLE_RECENTLY_DEAD
            && (stored.pinned.never_moved() || held.is_some_and(|held| !held.contains(row)))
        {
            kept += 1;
        }
    }
    kept
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn is_dead(item: pg_sys::ItemPointer, state: *mut std::ffi::c_void) -> bool {
    // SAFETY: the index access method passes a valid TID and the state given to index_bulk_delete.
    unsafe {
        let judge = &mut *state.cast::<DeadEntryFilter>();
        tid::from_tid(*item).is_none_or(|row| judge.is_dead(row))
    }
}

/// Vacuums a table.
///
/// # Safety
/// Arguments as core passes them to `relation_vacuum`.
pub unsafe fn vacuum(table: Rel, params: *mut pg_sys::VacuumParams, strategy: pg_sys::BufferAccessStrategy) {
    let started = crate::workers::now();
    // SAFETY: the relation is open.
    let oldest = unsafe { pg_sys::GetOldestNonRemovableTransactionId(table.raw()) };
    // SAFETY: `params` is core's.
    let clean = unsafe { (*params).index_cleanup != pg_sys::VacOptValue::VACOPTVALUE_DISABLED };
    let horizon = Horizon::Oldest(oldest);
    // An index whose concurrent build has failed may have no first block.
    let opened = table.index_oids().into_iter().map(|oid| OpenRel::index(oid, LockMode::RowExclusive));
    let indexes: Vec<_> = opened.filter(|index| index.rel().is_ready_index()).collect();
    // SAFETY: as above.
    if clean && indexes.len() > 1 && table.is_temporary() && unsafe { (*params).nworkers } > 0 {
        pgrx::warning!(
            "disabling parallel option of vacuum on \"{}\" --- cannot vacuum temporary tables in parallel",
            table.name()
        );
    }
    let judge = if clean && !indexes.is_empty() { DeadEntryFilter::new(table, horizon).or_raise() } else { None };
    let held = judge.as_ref().map(|judge| &judge.held);
    let counted = Store::open(table).map(|store| Rows::count(&store, horizon, held).or_raise());
    let Rows { living, kept } = counted.unwrap_or_default();
    if let Some(mut judge) = judge {
        for index in &indexes {
            // SAFETY: the index and its table are open and the judge outlives the call.
            unsafe { vacuum_index(table, index.rel(), living as f64, strategy, &mut judge) };
        }
    }
    // SAFETY: the relation is open and this transaction may write pg_class; the main fork holds no transaction ids, so the
    // horizon may be as new as the oldest one that anybody needs.
    unsafe {
        let pages = metapage::next_block(table);
        compat::update_relstats(table.raw(), pages, living as f64, !indexes.is_empty(), oldest);
        compat::report_vacuum(table.raw(), living as i64, kept as i64, started);
    }
}

/// # Safety
/// The table and the index must be open.
unsafe fn vacuum_index(
    table: Rel,
    index: Rel,
    tuples: f64,
    strategy: pg_sys::BufferAccessStrategy,
    judge: &mut DeadEntryFilter,
) {
    // SAFETY: the caller's promise.
    unsafe {
        let mut info = compat::index_vacuum_info(table.raw(), index.raw(), tuples, strategy);
        let state = std::ptr::from_mut(judge).cast();
        let stats = pg_sys::index_bulk_delete(&mut info, std::ptr::null_mut(), Some(is_dead), state);
        let stats = pg_sys::index_vacuum_cleanup(&mut info, stats);
        if !stats.is_null() {
            if !(*stats).estimated_count {
                compat::update_relstats(
                    index.raw(),
                    (*stats).num_pages,
                    (*stats).num_index_tuples,
                    false,
                    pg_sys::InvalidTransactionId,
                );
            }
            pg_sys::pfree(stats.cast());
        }
    }
}

/// Tells an index which of the entries it would like to drop are of rows that are dead to all; returns the newest
/// transaction that a standby's snapshots must not be older than.
///
/// # Safety
/// `request` as core passes it to `index_delete_tuples`.
pub unsafe fn index_delete_tuples(table: Rel, request: *mut pg_sys::TM_IndexDeleteOp) -> pg_sys::TransactionId {
    // SAFETY: the caller's promise.
    unsafe {
        let Some(store) = Store::open(table) else { return none_deletable(request) };
        let hoping = (*request).bottomup;
        let horizon = Horizon::recent(table);
        let mut removed_by = pg_sys::InvalidTransactionId;
        let (mut found, mut in_vain, mut freed) = (false, 0, 0);
        let entries = std::slice::from_raw_parts((*request).deltids, (*request).ndeltids as usize).iter();
        let mut entries: Vec<_> = entries
            .filter_map(|entry| Some((tid::from_tid(entry.tid)?, (*request).status.add(entry.id as usize))))
            .filter(|(_, status)| !hoping || (**status).promising)
            .collect();
        if hoping && entries.len() * WORTH_HOPING < (*request).ndeltids as usize {
            return none_deletable(request);
        }
        // Versions that were replaced have the lower numbers, so the living ones are seldom looked at.
        entries.sort_unstable_by_key(|(row, _)| *row);
        let mut rows = PageRows::new(&store, entries.len());
        for (row, status) in entries {
            let status = &mut *status;
            let covered = || rows.is_covered(&store, row).or_raise();
            if let Some(xid) = lookup::dead_to_all(&store, row, horizon, covered) {
                status.knowndeletable = true;
                removed_by = newer(removed_by, xid);
                (found, in_vain, freed) = (true, 0, freed + i32::from(status.freespace));
            } else if status.knowndeletable {
                // What the index takes for dead already goes, though the horizon that said so has gone back since.
                removed_by = before(pg_sys::ReadNextTransactionId());
            } else {
                in_vain += 1;
            }
            if hoping && in_vain >= if freed >= (*request).bottomupfreespace { 1 } else { GIVE_UP_AFTER } {
                break;
            }
        }
        // An index that only hopes to find something to delete wants an empty list if there is nothing.
        if !found && hoping {
            (*request).ndeltids = 0;
        }
        removed_by
    }
}

/// # Safety
/// `request` must be valid.
unsafe fn none_deletable(request: *mut pg_sys::TM_IndexDeleteOp) -> pg_sys::TransactionId {
    // SAFETY: the caller's promise.
    unsafe {
        if (*request).bottomup {
            (*request).ndeltids = 0;
        }
    }
    pg_sys::InvalidTransactionId
}
