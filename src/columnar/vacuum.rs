//! VACUUM of a columnar table's indexes and statistics. PostgreSQL vacuums the storage relation itself, and the mover
//! builds stripes.

use super::read::finder::Finder;
use super::read::lookup::{self, PendingRows};
use super::read::snapshot_stripes::PageRows;
use super::store::bulk_tombstone::rows_of_word;
use super::store::key::{Item, RowNumber, block_start, ranges};
use super::store::row_set::RowSet;
use super::store::{Store, metapage, tid, tombstones};
use super::stripe::blob::ReadError;
use crate::pg::access::index_cleanup::{DeletionRequest, VacuumOptions};
use crate::pg::access::table_stats::VacuumReport;
use crate::pg::access::tuple::VacuumState;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::horizon::{self, Horizon};
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use orochi_encoding::Selection;

/// The number of exact recovery conflicts that VACUUM logs before it logs one for the whole horizon.
const MAX_EXACT_CONFLICTS: u32 = 16;
/// Bottom-up deletion stops after this many consecutive live rows.
const MAX_MISSES: u32 = 8;
/// Bottom-up deletion requires one in this many entries to be a duplicate. Otherwise the page would soon fill again,
/// and an attempt costs as much as several splits.
const PROMISING_DIVISOR: usize = 3;

/// Decides for each index entry whether its row is dead to all.
struct DeadEntryFilter<'r> {
    store: Store<'r>,
    horizon: Horizon,
    /// The newest conflict horizon that has been logged for standbys.
    logged_xid: Xid,
    /// The number of logged conflicts.
    conflicts_logged: u32,
    /// Rows that may have appeared in stripes since VACUUM began.
    expected: PendingRows,
    /// The rows in stripes at that time, except those in delete bitmaps. Indexes probe it in random order. It takes 125
    /// MB per billion rows.
    in_stripes: RowSet,
    /// The rows that had tombstones.
    marked: RowSet,
}

impl<'r> DeadEntryFilter<'r> {
    fn new(table: Rel<'r>, horizon: Horizon) -> Result<Option<Self>, OrochiError> {
        let Some(store) = Store::open(table) else { return Ok(None) };
        let expected = PendingRows::read(&store);
        let (mut in_stripes, mut marked) = (RowSet::default(), RowSet::default());
        let short = |error| ReadError::from(error).at(&table.name(), "row numbers");
        for described in super::stripe::list(&store, Snap::latest())? {
            let stripe = super::stripe::open_described(&store, described)?;
            for vector in 0..stripe.footer().vector_count() {
                check_for_interrupts();
                let (rows, deleted) = (stripe.read_rows(&store, vector)?, stripe.deleted_of(&store, vector as u32)?);
                let there = Selection::first(rows.len()).and_not(&deleted);
                for row in there.iter().filter_map(|index| rows.get(index)) {
                    in_stripes.insert(RowNumber(row)).map_err(short)?;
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
        let logged_xid = Xid::INVALID;
        Ok(Some(Self { store, horizon, logged_xid, conflicts_logged: 0, expected, in_stripes, marked }))
    }

    fn is_dead(&mut self, row: RowNumber) -> bool {
        if self.in_stripes.contains(row) && !self.marked.contains(row) {
            return false;
        }
        // VACUUM's lock excludes the mover, so no other row can enter a stripe.
        let covered = || self.expected.has(row) || self.in_stripes.contains(row);
        let Some(removed_by) = lookup::dead_to_all(&self.store, row, self.horizon, covered) else {
            return false;
        };
        self.log_recovery_conflict(removed_by);
        true
    }

    /// The index logs the removal of entries after asking about them, so this comes first in the WAL.
    fn log_recovery_conflict(&mut self, removed_by: Xid) {
        if !removed_by.is_normal() || self.logged_xid.newer(removed_by) == self.logged_xid {
            return;
        }
        // After a few conflicts, one record covers all that can follow.
        self.conflicts_logged += 1;
        self.logged_xid = match self.horizon {
            Horizon::Oldest(oldest) if self.conflicts_logged > MAX_EXACT_CONFLICTS => oldest.previous(),
            _ => removed_by,
        };
        horizon::log_recovery_conflict(self.store.relation(), self.logged_xid);
    }
}

/// The last number that a row of the table can have.
fn last_row(table: Rel) -> RowNumber {
    RowNumber(block_start(metapage::next_block(table)).0.saturating_sub(1))
}

/// The row counts of a table.
#[derive(Default)]
struct Rows {
    live: u64,
    /// Dead rows that some snapshot may still see.
    kept: u64,
}

impl Rows {
    /// `in_stripes` is known only if indexes are vacuumed.
    fn count(store: &Store, horizon: Horizon, in_stripes: Option<&RowSet>) -> Result<Self, OrochiError> {
        let last = last_row(store.table());
        let (mut rows, mut dead, mut finder) = (Self::default(), 0, Finder::default());
        for described in super::stripe::list(store, Snap::latest())? {
            rows.live += u64::from(described.meta.row_count - described.meta.deleted_count);
        }
        tombstones::each(store, RowNumber(0), last, Snap::latest(), |seen, word| {
            // A bulk tombstone stays whole until the last of its rows has left its stripe.
            let is_single = matches!(seen.item, Item::Tombstone(_));
            let is_there = |row: &RowNumber| is_single || finder.find(store, *row).or_raise().is_some();
            let count = rows_of_word(word).filter(is_there).count() as u64;
            dead += count;
            rows.kept += if horizon.passed(seen.tuple.xmin()) { 0 } else { count };
        });
        rows.live = rows.live.saturating_sub(dead);
        let now = LatestMvcc::take();
        store.for_each_visible(ranges::rows(RowNumber(0), last), now.snap(), |seen| {
            rows.live += u64::from(matches!(seen.item, Item::Row { part: 0, .. }));
        });
        if !matches!(horizon, Horizon::Oldest(oldest) if oldest == Xid::next_unassigned()) {
            rows.kept += kept_in_row_store(store, horizon, last, in_stripes);
        }
        Ok(rows)
    }
}

/// Counts the recently dead rows of the row store. Moved rows are live, so without `in_stripes` only updated rows count.
fn kept_in_row_store(store: &Store, horizon: Horizon, last: RowNumber, in_stripes: Option<&RowSet>) -> u64 {
    let mut kept = 0;
    let mut items = store.scan(ranges::rows(RowNumber(0), last), Snap::any());
    while let Some(mut stored) = items.next_any() {
        check_for_interrupts();
        if let Item::Row { row, part: 0 } = stored.item
            && stored.pinned.view().has_deleter()
            && stored.pinned.vacuum_state(horizon) == VacuumState::RecentlyDead
            && (stored.pinned.never_moved() || in_stripes.is_some_and(|in_stripes| !in_stripes.contains(row)))
        {
            kept += 1;
        }
    }
    kept
}

/// Vacuums a table.
pub fn vacuum(table: Rel, options: &VacuumOptions) {
    let started = crate::pg::server::backend::clock_timestamp();
    let oldest = horizon::oldest_xid(table);
    let clean = options.cleans_indexes;
    let horizon = Horizon::Oldest(oldest);
    // An index whose concurrent build has failed may have no first block.
    let opened = table.index_oids().into_iter().map(|oid| OpenRel::index(oid, LockMode::RowExclusive));
    let indexes: Vec<_> = opened.filter(|index| index.rel().is_ready_index()).collect();
    if super::btree::may_be_packed(table) {
        // Version 0.5.0 has not listed the indexes that it packed.
        indexes.iter().for_each(|index| super::packed::record(index.rel()));
    }
    if clean && indexes.len() > 1 && table.is_temporary() && options.requests_workers {
        pgrx::warning!(
            "disabling parallel option of vacuum on \"{}\" --- cannot vacuum temporary tables in parallel",
            table.name()
        );
    }
    let dead_entries =
        if clean && !indexes.is_empty() { DeadEntryFilter::new(table, horizon).or_raise() } else { None };
    let in_stripes = dead_entries.as_ref().map(|dead_entries| &dead_entries.in_stripes);
    let counted = Store::open(table).map(|store| Rows::count(&store, horizon, in_stripes).or_raise());
    let Rows { live, kept } = counted.unwrap_or_default();
    if let Some(mut dead_entries) = dead_entries {
        for index in &indexes {
            let is_dead = |entry| tid::from_tid(entry).is_none_or(|row| dead_entries.is_dead(row));
            options.vacuum_index(table, index.rel(), live as f64, is_dead);
        }
    }
    let (pages, has_indexes) = (metapage::next_block(table), !indexes.is_empty());
    // The main fork holds no transaction ids, so relfrozenxid can advance to the horizon.
    VacuumReport { pages, live_rows: live, recently_dead_rows: kept, has_indexes, frozen_xid: oldest, started }
        .record(table);
}

/// Marks the requested entries whose rows are dead to all, and returns the conflict horizon for standbys.
pub fn index_delete_tuples(table: Rel, mut request: DeletionRequest<'_>) -> Xid {
    let Some(store) = Store::open(table) else {
        request.found_nothing();
        return Xid::INVALID;
    };
    let (is_bottom_up, total, space_target) = (request.is_bottom_up(), request.len(), request.space_target());
    let horizon = Horizon::recent(table);
    let mut removed_by = Xid::INVALID;
    let (mut found, mut misses, mut freed) = (false, 0, 0);
    let mut entries: Vec<_> = request
        .entries()
        .filter_map(|(entry, status)| Some((tid::from_tid(entry)?, status)))
        .filter(|(_, status)| !is_bottom_up || status.promising)
        .collect();
    if is_bottom_up && entries.len() * PROMISING_DIVISOR < total {
        request.found_nothing();
        return Xid::INVALID;
    }
    // Superseded versions have lower row numbers, so live ones are rarely examined.
    entries.sort_unstable_by_key(|(row, _)| *row);
    let mut rows = PageRows::new(&store, entries.len());
    for (row, status) in entries {
        let covered = || rows.is_covered(&store, row).or_raise();
        if let Some(xid) = lookup::dead_to_all(&store, row, horizon, covered) {
            status.knowndeletable = true;
            removed_by = removed_by.newer(xid);
            (found, misses, freed) = (true, 0, freed + i32::from(status.freespace));
        } else if status.knowndeletable {
            // An entry that is already marked as dead is deleted, even though the horizon has since moved back.
            removed_by = Xid::next_unassigned().previous();
        } else {
            misses += 1;
        }
        if is_bottom_up && misses >= if freed >= space_target { 1 } else { MAX_MISSES } {
            break;
        }
    }
    if !found {
        request.found_nothing();
    }
    removed_by
}
