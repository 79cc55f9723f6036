//! Building and validating indexes.

use super::btree;
use super::packed::{self, Packed};
use super::read::block::BlockRows;
use super::read::cursor::{All, Cursor, Plan, Sequential, Unit, Units};
use super::read::lookup;
use super::read::reader::RowReader;
use super::read::scan::Shared;
use super::store::key::{Item, KeyRange, MAX_BLOCKS, RowNumber, ranges};
use super::store::slot::OwnedColumnarSlot;
use super::store::tombstones::TombstoneSet;
use super::store::{Store, Stored, metapage, row, tid};
use super::stripe;
use super::write::write_buffer;
use crate::pg::access::index_entries::{BuildCallback, IndexEntries, IndexTarget, Validation};
use crate::pg::access::tuple::VacuumState;
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::index::btree::sort::EntrySort;
use crate::pg::transaction::horizon::Horizon;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::transaction::snapshot_guards::RegisteredSnapshot;

/// Passes rows to the index build.
struct Sink<'r> {
    callback: BuildCallback,
    /// Receives the entries instead of the callback if the index is being packed.
    sort: Option<EntrySort<'r>>,
    /// When an index is verified, the entries that its B-tree need not have.
    packed: Option<Packed<'r>>,
    entries: IndexEntries<'r>,
    slot: OwnedColumnarSlot,
    alive: f64,
}

impl Sink<'_> {
    /// Indexes the row in the slot.
    fn take(&mut self, row: RowNumber, alive: bool) {
        if alive {
            self.alive += 1.0;
        }
        if let Some(sort) = &mut self.sort {
            if let Some(entry) = self.entries.form() {
                sort.push(&entry, tid::to_tid(row), alive);
            }
        } else if !is_packed(self.packed.as_ref(), &mut self.entries, row) {
            self.entries.build(&self.callback, tid::to_tid(row), alive);
        }
    }
}

/// Whether the current row has a packed entry.
fn is_packed(packed: Option<&Packed>, entries: &mut IndexEntries, row: RowNumber) -> bool {
    packed.is_some_and(|packed| entries.form().is_some_and(|entry| packed.contains(&entry, row)))
}

/// The rows to index.
pub enum Extent {
    Whole,
    /// The rows visible to the caller's scan. It is shared in a parallel build; otherwise the caller verifies an index, as amcheck does.
    Scanned(Option<Shared>, Snap),
    /// The virtual blocks `first..first + count`, regardless of visibility.
    Blocks(u32, u32),
}

/// Builds an index; returns the number of live rows.
pub fn build(target: IndexTarget, callback: BuildCallback, extent: Extent) -> f64 {
    write_buffer::flush_table(target.table());
    // TRUNCATE can rebuild an index in its old file. In a parallel build, the file is no longer empty once it is listed.
    if metapage::lists_as_packed(target.table(), target.index()) && target.index().physical_blocks() == 0 {
        metapage::set_packed(target.table(), target.index(), false);
    }
    let Some(store) = Store::open(target.table()) else { return 0.0 };
    // TRUNCATE has emptied the storage relation, but not yet its index.
    if store.relation().physical_blocks() == 0 {
        return 0.0;
    }
    let (slot, entries) = open_entries(&store, target);
    let (to_pack, packed) = match &extent {
        Extent::Whole => (btree::to_pack(&store, target.index()), None),
        // One process packs all rows, or none does, even if the table's option changes meanwhile.
        Extent::Scanned(Some(shared), _) => {
            (btree::to_pack(&store, target.index()).filter(|_| shared.claim_all()), None)
        }
        Extent::Scanned(None, _) => (None, btree::packed(target.index()).inspect(Packed::verify)),
        Extent::Blocks(..) => (None, None),
    };
    let sort = to_pack.map(|index| EntrySort::begin(target.table(), index, target.checks_uniqueness()));
    let mut sink = Sink { callback, sort, packed, entries, slot, alive: 0.0 };
    match extent {
        Extent::Blocks(first, count) => blocks(&store, &mut sink, first, count).or_raise(),
        // BRIN requires ascending blocks, which a scan of sorted stripes does not provide.
        Extent::Whole if target.is_brin() => {
            blocks(&store, &mut sink, 0, MAX_BLOCKS).or_raise();
        }
        Extent::Whole => whole(&store, &mut sink, target.is_concurrent()).or_raise(),
        Extent::Scanned(shared, snapshot) => scanned(&store, &mut sink, shared, snapshot).or_raise(),
    }
    let Sink { entries, alive, sort, .. } = sink;
    entries.end();
    if let Some((index, sort)) = to_pack.zip(sort) {
        packed::writer::write(target.table(), index, sort);
    }
    alive
}

fn open_entries<'r>(store: &Store, target: IndexTarget<'r>) -> (OwnedColumnarSlot, IndexEntries<'r>) {
    // SAFETY: both callers add an entry right after filling the slot from this table, and end the entries before they drop the slot.
    unsafe {
        let slot = OwnedColumnarSlot::new(store);
        let entries = target.entries(slot.slot());
        (slot, entries)
    }
}

fn whole(store: &Store, sink: &mut Sink, concurrent: bool) -> Result<(), OrochiError> {
    let next_block = metapage::next_block(store.table());
    if !concurrent {
        return everything(store, sink, &mut Sequential, next_block, DeletedRows::All);
    }
    let snapshot = RegisteredSnapshot::transaction();
    visible(store, sink, snapshot.snap(), &mut Sequential, next_block)
}

fn scanned(store: &Store, sink: &mut Sink, shared: Option<Shared>, snapshot: Snap) -> Result<(), OrochiError> {
    let next_block = shared.as_ref().map_or_else(|| metapage::next_block(store.table()), Shared::next_block);
    let marked = if shared.is_some() { DeletedRows::All } else { DeletedRows::StillVisible };
    let mut units = shared.filter(|_| sink.sort.is_none());
    match snapshot.kind() {
        Kind::Mvcc => visible(store, sink, snapshot, &mut units, next_block),
        _ => everything(store, sink, &mut units, next_block, marked),
    }
}

/// Which deleted stripe rows are indexed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeletedRows {
    /// Old snapshots on a standby may still read them through a new index.
    All,
    /// Those that a snapshot of this server may see: VACUUM may have removed the entries of others.
    StillVisible,
}

/// Indexes what an MVCC snapshot sees.
fn visible(
    store: &Store,
    sink: &mut Sink,
    snapshot: Snap,
    units: &mut impl Units,
    next_block: u32,
) -> Result<(), OrochiError> {
    let mut cursor = Cursor::new(store, snapshot, All, next_block)?;
    while cursor.next(store, units, true, sink.slot.handle())? {
        if let Some(row) = sink.slot.row() {
            sink.take(row, true);
        }
    }
    Ok(())
}

/// Indexes every row that some snapshot may still see.
fn everything(
    store: &Store,
    sink: &mut Sink,
    units: &mut impl Units,
    next_block: u32,
    marked: DeletedRows,
) -> Result<(), OrochiError> {
    let horizon = Horizon::oldest(store.table());
    let plan = Plan::new(store, Snap::latest(), next_block)?;
    let mut current = -1;
    loop {
        current = units.following(current, true);
        match u64::try_from(current).ok().and_then(|unit| plan.unit(unit)) {
            None => return Ok(()),
            Some(Unit::Stripe(index)) => {
                let gone = (marked == DeletedRows::StillVisible).then_some(horizon);
                stripe_rows(store, sink, plan.describe(index), gone)?;
            }
            Some(Unit::Rows(first, last)) => row_store(store, sink, horizon, ranges::rows(first, last))?,
        }
    }
}

/// Indexes the rows of a stripe, except those deleted before the horizon, if there is one.
fn stripe_rows(
    store: &Store,
    sink: &mut Sink,
    described: stripe::StripeDescriptor,
    horizon: Option<Horizon>,
) -> Result<(), OrochiError> {
    let stripe = stripe::open_described(store, described)?;
    let dead = TombstoneSet::of_stripe(store, &stripe.meta, Snap::latest());
    let (first, last) = (RowNumber(stripe.meta.first_row), RowNumber(stripe.meta.last_row));
    let gone = horizon.map(|horizon| TombstoneSet::passed(store, first, last, horizon).0).unwrap_or_default();
    let mut reader = RowReader::for_scan(stripe.clone(), None);
    stripe.each_row(store, |row, at| {
        if gone.contains(row) || stripe.is_deleted(store, at)? {
            return Ok(());
        }
        reader.fill(store, at, sink.slot.handle())?;
        sink.slot.set_row(row);
        sink.take(row, !dead.contains(row));
        Ok(())
    })
}

fn row_store(store: &Store, sink: &mut Sink, horizon: Horizon, range: KeyRange) -> Result<(), OrochiError> {
    let mut items = store.scan(range, Snap::any());
    while let Some(mut stored) = items.next_any() {
        check_for_interrupts();
        let Item::Row { row, part: 0 } = stored.item else { continue };
        if let Some(alive) = indexable(store, &mut stored, row, horizon) {
            row::put(store, row, stored.pinned.view(), sink.slot.handle())?;
            sink.take(row, alive);
        }
    }
    Ok(())
}

/// Whether a row of the row store needs an index entry, and if so whether it is alive.
fn indexable(store: &Store, stored: &mut Stored, row: RowNumber, horizon: Horizon) -> Option<bool> {
    match stored.pinned.vacuum_state(horizon) {
        VacuumState::Dead => None,
        VacuumState::Live | VacuumState::InsertInProgress => Some(true),
        // A moved row is indexed as a stripe row.
        _ if lookup::in_stripe_now(store, row) => None,
        _ => Some(false),
    }
}

/// Indexes the rows of some blocks regardless of visibility, as BRIN summarization requires.
fn blocks(store: &Store, sink: &mut Sink, first: u32, count: u32) -> Result<(), OrochiError> {
    let end = first.saturating_add(count).min(MAX_BLOCKS).min(metapage::next_block(store.table()));
    let mut rows = BlockRows::default();
    let mut blocks = first..end;
    while rows.load_next(store, &mut blocks, Snap::any())? {
        check_for_interrupts();
        for index in 0..rows.len() {
            let Some(row) = rows.number(index) else { break };
            if rows.fetch(store, index, Snap::any(), sink.slot.handle())? {
                sink.take(row, true);
            }
        }
    }
    Ok(())
}

/// Inserts the entries that a concurrently built index misses: second table scan of CREATE INDEX CONCURRENTLY.
pub fn validate(target: IndexTarget, snapshot: Snap, mut validation: Validation<'_>) {
    let table = target.table();
    write_buffer::flush_table(table);
    let Some(store) = Store::open(table) else { return };
    let (slot, mut entries) = open_entries(&store, target);
    let packed = btree::packed(target.index());
    let mut indexed = IndexedTids { head: None, done: false };
    let mut rows = BlockRows::default();
    let mut blocks = 0..metapage::next_block(table);
    while rows.load_next(&store, &mut blocks, snapshot).or_raise() {
        check_for_interrupts();
        for position in 0..rows.len() {
            let Some(row) = rows.number(position) else { break };
            validation.count_row();
            if indexed.contains(&mut validation, row) {
                continue;
            }
            if !rows.fetch(&store, position, snapshot, slot.handle()).or_raise()
                || is_packed(packed.as_ref(), &mut entries, row)
            {
                continue;
            }
            if let Some(packed) = packed.filter(|packed| packed.index.is_unique()) {
                btree::unique::copy_conflicts(table, packed, *slot);
            }
            if entries.insert(tid::to_tid(row)) {
                validation.count_insertion();
            }
        }
    }
    entries.end();
}

/// The TIDs that the index has, in order.
struct IndexedTids {
    head: Option<RowNumber>,
    done: bool,
}

impl IndexedTids {
    /// Whether the index has the row. Calls must be in ascending row order.
    fn contains(&mut self, validation: &mut Validation<'_>, row: RowNumber) -> bool {
        while !self.done && self.head.is_none_or(|head| head < row) {
            match validation.next_indexed() {
                Some(next) => self.head = tid::from_tid(next),
                None => self.done = true,
            }
        }
        !self.done && self.head == Some(row)
    }
}
