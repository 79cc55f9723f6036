//! Stripe descriptors and cached reads of stripe data.

pub(super) mod blob;
pub(super) mod cache;
pub mod codes;
pub mod cold;
pub(super) mod column_scan;
pub mod columns;
pub mod extent;
pub(super) mod idle;
pub(super) mod live_rows;
pub(super) mod parity;
pub(super) mod pieces;
pub(super) mod read_ahead;
mod recent;
mod ring;
pub(super) mod row_keys;
pub(super) mod shared_cache;
pub mod summaries;
pub mod tombstone_cache;
mod value;
mod window;

use super::store::key::{Item, RowNumber, ranges};
use super::store::{Store, Stored, damage, metapage};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::process::yield_cpu_at;
use crate::pg::storage::recent_pages;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::{Kind, LatestMvcc, Snap};
use blob::{BlobSource, ReadError};
use cache::{Entry, Located, Part};
use cold::usage::Usage;
use extent::Extent;
use orochi_encoding::{
    AlignedBuf, BlobRef, ByteSource, ColdRef, ColumnDirectory, ColumnStatistics, Decoder, DeleteBitmap, Finished,
    Footer, MAX_VECTOR_BYTES, MAX_VECTOR_ROWS, Permutation, Position, RowBlock, Selection, StripeMeta, StripeSummary,
    Vector, check_filter, json, may_have, read_directory, read_footer, read_row_block, read_statistics, read_vector,
};
use pieces::Pieces;
use std::cell::{Cell, OnceCell, RefCell};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// No vector is longer than this when decompressed.
const MAX_RAW: usize = MAX_VECTOR_BYTES;

/// Maximum size of the buffers that a session reuses between vectors.
const KEPT_SCRATCH: usize = 4 << 20;

thread_local! {
    /// Buffers for reading a vector.
    static SCRATCH: RefCell<(AlignedBuf, Decoder)> = RefCell::new(Default::default());
    static CHANGES: Cell<u64> = const { Cell::new(0) };
}

/// Call when this backend inserts or rolls back descriptors, which changes what its own snapshots see.
pub fn note_change() {
    CHANGES.set(CHANGES.get() + 1);
}

/// The number of such changes.
pub fn changes() -> u64 {
    CHANGES.get()
}

/// Where a decoded vector is cached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CachePolicy {
    /// Scans of whole stripes would only flush the caches.
    Bypass,
    InSession,
}

/// A stripe that can be read.
pub struct OpenStripe {
    pub meta: StripeMeta,
    /// Transaction that wrote it.
    pub xmin: Xid,
    file: FileId,
    footer: Rc<Located>,
    deleted: Option<Rc<DeleteBitmap>>,
    /// The directories that have been loaded, by column. A scan needs them for every vector.
    directories: RefCell<Vec<Option<Rc<ColumnDirectory>>>>,
    usage: OnceCell<Rc<Usage>>,
}

/// Reads the descriptor that a stripe tuple carries.
pub fn parse_meta(store: &Store, stored: &Stored) -> Result<StripeMeta, OrochiError> {
    StripeMeta::parse(stored.pinned.payload())
        .map_err(|error| ReadError::from(error).at(&store.table().name(), "a stripe descriptor"))
}

/// A descriptor with its inserting transaction and TID.
#[derive(Clone, Copy)]
pub struct StripeDescriptor {
    pub meta: StripeMeta,
    /// Transaction that wrote it.
    pub xmin: Xid,
    /// TID in the storage relation.
    pub tid: Tid,
}

fn describe(store: &Store, stored: &Stored) -> Result<StripeDescriptor, OrochiError> {
    Ok(StripeDescriptor {
        meta: parse_meta(store, stored)?,
        xmin: stored.pinned.view().raw_xmin(),
        tid: stored.pinned.tid(),
    })
}

/// Descriptors of the stripes that a snapshot sees, in the order of their rows; reservations are left out.
pub fn list(store: &Store, snapshot: Snap) -> Result<Vec<StripeDescriptor>, OrochiError> {
    let mut all = Vec::new();
    for range in ranges::all_stripes(metapage::next_block(store.table())) {
        let mut items = store.scan(range, snapshot);
        while let Some(stored) = items.next_visible() {
            let described = describe(store, &stored)?;
            if !described.meta.open {
                all.push(described);
            }
        }
    }
    all.sort_by_key(|d| (d.meta.first_row, d.meta.stripe_id));
    Ok(all)
}

/// An upper bound of a table's rows, given its stripes and the pages of its storage relation.
pub fn max_rows(stripes: &[StripeDescriptor], pages: u32) -> u64 {
    /// The smallest row store tuple takes 52 bytes with its line pointer.
    const MAX_ROWS_PER_PAGE: u64 = 157;
    let rows: u64 = stripes.iter().map(|stripe| u64::from(stripe.meta.row_count - stripe.meta.deleted_count)).sum();
    let full_pages = stripes.iter().map(|stripe| stripe.meta.blob.len / blob::PIECE as u64).sum();
    rows + u64::from(pages).saturating_sub(full_pages) * MAX_ROWS_PER_PAGE
}

/// The TIDs of visible reservations. Their transactions have ended, so they are obsolete.
pub fn stale_reservations(store: &Store, snapshot: Snap) -> Result<Vec<Tid>, OrochiError> {
    let mut stale = Vec::new();
    for range in ranges::all_stripes(metapage::next_block(store.table())) {
        let mut items = store.scan(range, snapshot);
        while let Some(stored) = items.next_visible() {
            if parse_meta(store, &stored)?.open {
                stale.push(stored.pinned.tid());
            }
        }
    }
    Ok(stale)
}

/// The objects of all stripes that some snapshot may still see, or that a crash could restore.
pub fn cold_blobs_in_use(store: &Store) -> Result<Vec<ColdRef>, OrochiError> {
    let mut found = Vec::new();
    for range in ranges::all_stripes(metapage::next_block(store.table())) {
        // This snapshot sets the hint bits without which a descriptor never counts as dead.
        let mut items = store.scan(range, Snap::latest());
        while let Some(stored) = items.next_any() {
            found.extend(parse_meta(store, &stored)?.cold);
        }
    }
    Ok(found)
}

/// Opens a stripe by its descriptor alone.
pub fn open(store: &Store, meta: StripeMeta) -> Result<Rc<OpenStripe>, OrochiError> {
    open_described(store, StripeDescriptor { meta, xmin: Xid::FROZEN, tid: Default::default() })
}

/// Opens a stripe.
pub fn open_described(store: &Store, described: StripeDescriptor) -> Result<Rc<OpenStripe>, OrochiError> {
    let file = store.relation().file();
    let StripeDescriptor { meta, xmin, .. } = described;
    let stripe_error = |error| read_error(store, &meta, "", error);
    let footer = footer(store, file, &meta, || Pieces::new(meta.blob)).map_err(stripe_error)?;
    let deleted =
        meta.deleted.map(|blob| delete_bitmap(store, file, blob, meta.row_count)).transpose().map_err(stripe_error)?;
    Ok(Rc::new(OpenStripe {
        meta,
        xmin,
        file,
        footer,
        deleted,
        directories: RefCell::default(),
        usage: OnceCell::new(),
    }))
}

/// Opens a stripe from known pieces, without the storage index and without its delete bitmap.
pub fn open_surveyed(store: &Store, meta: StripeMeta, pieces: Pieces) -> Result<Rc<OpenStripe>, OrochiError> {
    let footer = load_footer(store, &meta, pieces).map_err(|error| read_error(store, &meta, "", error))?;
    let (file, (directories, usage)) = (store.relation().file(), Default::default());
    Ok(Rc::new(OpenStripe { meta, xmin: Xid::FROZEN, file, footer, deleted: None, directories, usage }))
}

/// Opens a stripe of a columnstore index. Readers skip the `hidden` rows like deleted ones.
pub fn open_in_index(
    store: &Store,
    meta: StripeMeta,
    extent: Extent,
    hidden: Option<DeleteBitmap>,
) -> Result<Rc<OpenStripe>, OrochiError> {
    let file = store.relation().file();
    let pieces = || Pieces::in_extent(meta.blob, extent);
    let footer = footer(store, file, &meta, pieces).map_err(|error| read_error(store, &meta, "", error))?;
    let (deleted, (directories, usage)) = (hidden.map(Rc::new), Default::default());
    Ok(Rc::new(OpenStripe { meta, xmin: Xid::FROZEN, file, footer, deleted, directories, usage }))
}

/// The error for a part of a stripe. Damaged objects have their own health check.
pub fn read_error(store: &Store, meta: &StripeMeta, part: &str, error: ReadError) -> OrochiError {
    let is_local = meta.cold.is_none() || matches!(error, ReadError::Missing { .. });
    let error = error.at(&store.table().name(), &format!("stripe {}{part}", meta.stripe_id));
    match error {
        OrochiError::Corrupted { what, .. } if store.is_index() => {
            extent::corrupted(store.relation(), &format!("damage in {what}"))
        }
        error if is_local => damage::recorded(store, error),
        error => error,
    }
}

fn footer(
    store: &Store,
    file: FileId,
    meta: &StripeMeta,
    pieces: impl FnOnce() -> Pieces,
) -> Result<Rc<Located>, ReadError> {
    if let Some(Entry::Footer(found)) = cache::get(file, meta.blob.id, Part::Footer) {
        meta.check_footer(&found.footer)?;
        return Ok(found);
    }
    let found = load_footer(store, meta, pieces())?;
    cache::put(file, meta.blob.id, Part::Footer, Entry::Footer(found.clone()));
    Ok(found)
}

fn load_footer(store: &Store, meta: &StripeMeta, pieces: Pieces) -> Result<Rc<Located>, ReadError> {
    let mut source = BlobSource { store, blob: meta.blob, pieces: &pieces, cold: meta.cold };
    let footer = read_footer(&mut source, meta.footer_offset, meta.footer_len as usize, &mut AlignedBuf::new())?;
    meta.check_footer(&footer)?;
    Ok(Rc::new(Located::new(footer, pieces)))
}

fn delete_bitmap(store: &Store, file: FileId, blob: BlobRef, rows: u32) -> Result<Rc<DeleteBitmap>, ReadError> {
    if let Some(Entry::Deleted(deleted)) = cache::get(file, blob.id, Part::Deleted)
        && deleted.rows() == rows
    {
        return Ok(deleted);
    }
    let deleted = Rc::new(read_bitmap(store, &Pieces::new(blob), rows)?);
    cache::put(file, blob.id, Part::Deleted, Entry::Deleted(deleted.clone()));
    Ok(deleted)
}

/// Reads the delete bitmap of a stripe with this many rows, without the cache.
pub fn read_bitmap(store: &Store, pieces: &Pieces, rows: u32) -> Result<DeleteBitmap, ReadError> {
    let (blob, mut bytes) = (pieces.blob, AlignedBuf::new());
    BlobSource { store, blob, pieces, cold: None }.read(0, blob.len as usize, &mut bytes)?;
    Ok(DeleteBitmap::parse(bytes.as_slice(), rows)?)
}

/// Finds the stripe that holds a row, among those that the snapshot sees. Rows in a delete bitmap are not found.
///
/// The latest state is read twice: a merge that commits during one pass over the descriptors could hide both the old stripe and the
/// new one from a snapshot that is not MVCC, so a consistent snapshot comes first, and then what only our own command has written.
pub fn find_row(
    store: &Store,
    row: RowNumber,
    snapshot: Snap,
) -> Result<Option<(Rc<OpenStripe>, Position)>, OrochiError> {
    if snapshot.kind() != Kind::Mvcc {
        let consistent = LatestMvcc::take();
        let found = search(store, row, consistent.snap())?;
        if found.is_some() {
            return Ok(found);
        }
    }
    search(store, row, snapshot)
}

fn search(store: &Store, row: RowNumber, snapshot: Snap) -> Result<Option<(Rc<OpenStripe>, Position)>, OrochiError> {
    if let Some(found) = search_recent(store, row, snapshot)? {
        return Ok(Some(found));
    }
    for range in ranges::stripes_covering(row.block()) {
        let mut items = store.scan(range, snapshot);
        while let Some(stored) = items.next_visible() {
            let described = describe(store, &stored)?;
            drop(stored);
            if described.meta.open || !described.meta.contains(row.0) {
                continue;
            }
            let stripe = open_described(store, described)?;
            if let Some(at) = stripe.find(store, row)? {
                recent::record(described, &stripe);
                return Ok(Some((stripe, at)));
            }
        }
    }
    Ok(None)
}

/// Whether a snapshot sees the same descriptor at the same TID. VACUUM may have reused the TID or truncated its page.
pub fn is_unchanged(store: &Store, described: &StripeDescriptor, snapshot: Snap) -> Result<bool, OrochiError> {
    let page = recent_pages::read_if_exists(store.relation(), described.tid.block());
    let seen = page.and_then(|page| store.fetch_on(page, described.tid, snapshot)).filter(Stored::visible);
    match seen.filter(|stored| matches!(stored.item, Item::Stripe { .. })) {
        Some(stored) => Ok(parse_meta(store, &stored)? == described.meta),
        None => Ok(false),
    }
}

/// Searches the recently used stripes that are visible. No snapshot sees a row in two stripes.
pub fn search_recent(
    store: &Store,
    row: RowNumber,
    snapshot: Snap,
) -> Result<Option<(Rc<OpenStripe>, Position)>, OrochiError> {
    let (file, mut tried) = (store.relation().file(), 0);
    while let Some(recent) = recent::candidate(file, row.0, tried) {
        let is_seen = is_unchanged(store, &recent.described, snapshot)?;
        let Some(stripe) = is_seen.then(|| recent.open(file)).flatten() else {
            recent::forget(file, recent.described.tid);
            continue;
        };
        if let Some(at) = stripe.find_single(store, row)? {
            return Ok(Some((stripe, at)));
        }
        tried += 1;
    }
    Ok(None)
}

impl OpenStripe {
    #[inline]
    pub fn footer(&self) -> &Footer {
        &self.footer.footer
    }

    /// Counts its reads from the object store in `usage`.
    pub fn charge_to(&self, usage: &Rc<Usage>) {
        self.usage.get_or_init(|| usage.clone());
    }

    /// Whether the session has cached a decoded vector.
    pub fn is_decoded(&self, column: usize, vector: u32) -> bool {
        cache::get(self.file, self.meta.blob.id, Part::Vector(column as u32, vector)).is_some()
    }

    /// Its local bytes.
    pub fn source<'a>(&'a self, store: &'a Store) -> BlobSource<'a> {
        BlobSource { store, blob: self.meta.blob, pieces: &self.footer.pieces, cold: self.meta.cold }
    }

    fn stripe_error(&self, store: &Store, error: ReadError) -> OrochiError {
        read_error(store, &self.meta, "", error)
    }

    pub fn column_error(&self, store: &Store, column: usize, error: ReadError) -> OrochiError {
        read_error(
            store,
            &self.meta,
            &format!(", column \"{}\"", store.column_name(self.footer().owner(column))),
            error,
        )
    }

    /// Position of a row that the stripe holds and that is not in its delete bitmap.
    pub fn find(&self, store: &Store, row: RowNumber) -> Result<Option<Position>, OrochiError> {
        let Some(at) = self.position_of(store, row)? else { return Ok(None) };
        Ok((!self.is_deleted(store, at)?).then_some(at))
    }

    /// Like [`Self::find`], for a point lookup. It uses the shared cache for row numbers.
    fn find_single(&self, store: &Store, row: RowNumber) -> Result<Option<Position>, OrochiError> {
        let is_listed = |vector: &usize| self.footer().row_block_range(*vector).is_some();
        let vector = self.footer().is_increasing().then(|| self.footer().vector_with(row.0)).flatten();
        let Some(vector) = vector.filter(is_listed) else { return self.find(store, row) };
        let index = match shared_cache::find_row(self, vector, row.0) {
            Some(index) => index,
            None => {
                let rows = self.rows(store, vector)?;
                shared_cache::put_rows(self, vector, &rows);
                rows.find(row.0)
            }
        };
        let Some(at) = index.map(|index| Position { vector: vector as u32, index }) else { return Ok(None) };
        Ok((!self.is_deleted(store, at)?).then_some(at))
    }

    fn position_of(&self, store: &Store, row: RowNumber) -> Result<Option<Position>, OrochiError> {
        if self.footer().is_increasing() {
            let Some(vector) = self.footer().vector_with(row.0) else { return Ok(None) };
            let index = self.rows(store, vector)?.find(row.0);
            return Ok(index.map(|index| Position { vector: vector as u32, index }));
        }
        let Some(offset) = row.0.checked_sub(self.meta.first_row) else { return Ok(None) };
        Ok(self.permutation(store)?.find(offset).and_then(|ordinal| self.footer().position(ordinal)))
    }

    /// The rows in `start..end`, with their positions.
    pub fn rows_between(&self, store: &Store, start: u64, end: u64) -> Result<Vec<(RowNumber, Position)>, OrochiError> {
        let mut found = Vec::new();
        if !self.footer().is_increasing() {
            let first = self.meta.first_row;
            let permutation = self.permutation(store)?;
            for (offset, ordinal) in permutation.range(start.saturating_sub(first), end.saturating_sub(first)) {
                found.extend(self.footer().position(ordinal).map(|at| (RowNumber(first + u64::from(offset)), at)));
            }
            return Ok(found);
        }
        let from = self.footer().vector_with(start.max(self.meta.first_row)).unwrap_or(self.footer().vector_count());
        for vector in from..self.footer().vector_count() {
            let rows = self.rows(store, vector)?;
            let indexes = rows.lower_bound(start, 0)..rows.lower_bound(end, 0);
            found.reserve(indexes.len());
            for index in indexes.clone() {
                let at = Position { vector: vector as u32, index: index as u16 };
                found.extend(rows.get(index).map(|number| (RowNumber(number), at)));
            }
            if indexes.end < rows.len() {
                break;
            }
        }
        Ok(found)
    }

    /// The row positions of a stripe that is not in row number order.
    fn permutation(&self, store: &Store) -> Result<Rc<Permutation>, OrochiError> {
        if let Some(Entry::Permutation(found)) = cache::get(self.file, self.meta.blob.id, Part::Permutation) {
            return Ok(found);
        }
        // Caching the blocks too would leave space for fewer stripes.
        let blocks = (0..self.footer().vector_count()).map(|vector| self.read_rows(store, vector));
        let blocks = blocks.collect::<Result<Vec<_>, _>>()?;
        let built = Permutation::build(self.meta.first_row, self.meta.last_row, &blocks)
            .map_err(|error| self.stripe_error(store, error.into()))?;
        let built = Rc::new(built);
        cache::put(self.file, self.meta.blob.id, Part::Permutation, Entry::Permutation(built.clone()));
        Ok(built)
    }

    /// Passes `each` the number and position of every row, including deleted ones, in storage order.
    pub fn each_row(
        &self,
        store: &Store,
        mut each: impl FnMut(RowNumber, Position) -> Result<(), OrochiError>,
    ) -> Result<(), OrochiError> {
        for vector in 0..self.footer().vector_count() {
            let rows = self.rows(store, vector)?;
            for index in 0..rows.len() {
                yield_cpu_at(index);
                if let Some(number) = rows.get(index) {
                    each(RowNumber(number), Position { vector: vector as u32, index: index as u16 })?;
                }
            }
        }
        Ok(())
    }

    /// Row numbers of a vector.
    pub fn rows(&self, store: &Store, vector: usize) -> Result<Rc<RowBlock>, OrochiError> {
        // Consecutive row numbers come from the footer.
        if self.footer().row_block_range(vector).is_none() {
            return self.read_rows(store, vector).map(Rc::new);
        }
        if let Some(Entry::Rows(rows)) = cache::get(self.file, self.meta.blob.id, Part::Rows(vector as u32)) {
            return Ok(rows);
        }
        let rows = Rc::new(self.read_rows(store, vector)?);
        cache::put(self.file, self.meta.blob.id, Part::Rows(vector as u32), Entry::Rows(rows.clone()));
        Ok(rows)
    }

    /// Like [`Self::rows`], without the cache.
    pub fn read_rows(&self, store: &Store, vector: usize) -> Result<RowBlock, OrochiError> {
        let mut source = self.source(store);
        read_row_block(&mut source, self.footer(), vector, &mut AlignedBuf::new())
            .map_err(|error| self.stripe_error(store, error))
    }

    /// How many rows a vector has.
    pub fn rows_of(&self, store: &Store, vector: u32) -> Result<usize, OrochiError> {
        let range = self.footer().ordinals(vector as usize).map_err(|error| self.stripe_error(store, error.into()))?;
        Ok(range.len())
    }

    /// The least and the greatest row number of a vector.
    pub fn row_bounds(&self, store: &Store, vector: u32) -> Result<RangeInclusive<u64>, OrochiError> {
        self.footer().bounds(vector as usize).map_err(|error| self.stripe_error(store, error.into()))
    }

    /// True if it has a delete bitmap.
    pub fn has_deleted(&self) -> bool {
        self.deleted.is_some()
    }

    /// The delete bitmap, if there is one.
    pub fn deleted(&self) -> Option<&DeleteBitmap> {
        self.deleted.as_deref()
    }

    /// True if the delete bitmap has the row.
    pub fn is_deleted(&self, store: &Store, at: Position) -> Result<bool, OrochiError> {
        let Some(deleted) = &self.deleted else { return Ok(false) };
        let ordinal = self.footer().ordinal(at).map_err(|error| self.stripe_error(store, error.into()))?;
        Ok(deleted.contains(ordinal))
    }

    /// Rows of a vector that the delete bitmap has.
    pub fn deleted_of(&self, store: &Store, vector: u32) -> Result<Selection, OrochiError> {
        let Some(deleted) = &self.deleted else { return Ok(Selection::none()) };
        let range = self.footer().ordinals(vector as usize).map_err(|error| self.stripe_error(store, error.into()))?;
        Ok(deleted.selection(range))
    }

    /// Directory of a column.
    pub fn directory(&self, store: &Store, column: usize) -> Result<Rc<ColumnDirectory>, OrochiError> {
        if let Some(Some(found)) = self.directories.borrow().get(column) {
            return Ok(found.clone());
        }
        let found = self.cached_directory(store, column)?;
        let mut directories = self.directories.borrow_mut();
        if directories.len() <= column {
            directories.resize(column + 1, None);
        }
        directories[column] = Some(found.clone());
        Ok(found)
    }

    /// The same for a lookup, whose stripe is open for only one row.
    fn lookup_directory(&self, store: &Store, column: usize) -> Result<Rc<ColumnDirectory>, OrochiError> {
        if let Some(found) = self.footer.directory(column) {
            return Ok(found);
        }
        let found = self.cached_directory(store, column)?;
        self.footer.link_directory(column, &found);
        Ok(found)
    }

    /// Counts a lookup, and returns the number of those in this stripe during the statement.
    pub fn count_lookup(&self) -> usize {
        self.footer.count_lookup()
    }

    fn cached_directory(&self, store: &Store, column: usize) -> Result<Rc<ColumnDirectory>, OrochiError> {
        let part = Part::Directory(column as u32);
        if let Some(Entry::Directory(directory)) = cache::get(self.file, self.meta.blob.id, part) {
            return Ok(directory);
        }
        let mut source = self.source(store);
        let directory = read_directory(&mut source, self.footer(), column, &mut AlignedBuf::new())
            .map_err(|error| self.column_error(store, column, error))?;
        let directory = Rc::new(directory);
        cache::put(self.file, self.meta.blob.id, part, Entry::Directory(directory.clone()));
        Ok(directory)
    }

    /// False if the column's Bloom filter says that the stripe has no value with the hash.
    pub fn may_have(&self, store: &Store, column: usize, hash: u64) -> Result<bool, OrochiError> {
        may_have(&mut self.source(store), self.footer(), column, hash, &mut AlignedBuf::new())
            .map_err(|error| self.column_error(store, column, error))
    }

    /// Reads all of a column's Bloom filter.
    pub fn check_filter(&self, store: &Store, column: usize) -> Result<(), OrochiError> {
        check_filter(&mut self.source(store), self.footer(), column, &mut AlignedBuf::new())
            .map_err(|error| self.column_error(store, column, error))
    }

    /// Statistics of a column, if the stripe has any.
    pub fn statistics(&self, store: &Store, column: usize) -> Result<Option<ColumnStatistics>, OrochiError> {
        let mut source = self.source(store);
        let (bytes, decoder) = (&mut AlignedBuf::new(), &mut Decoder::default());
        read_statistics(&mut source, self.footer(), column, bytes, decoder)
            .map_err(|error| self.column_error(store, column, error))
    }

    /// Decodes a vector, which [`Self::finish`] must complete. Scans pass a used vector, whose memory is recycled.
    pub fn vector(
        &self,
        store: &Store,
        column: usize,
        vector: usize,
        keep: CachePolicy,
        recycled: Option<Rc<Vector>>,
    ) -> Result<Rc<Vector>, OrochiError> {
        let part = Part::Vector(column as u32, vector as u32);
        let is_kept = keep != CachePolicy::Bypass;
        if is_kept && let Some(Entry::Vector(found)) = cache::get(self.file, self.meta.blob.id, part) {
            return Ok(found);
        }
        let mut allocation = recycled.unwrap_or_default();
        let memory = Rc::get_mut(&mut allocation).map(std::mem::take).unwrap_or_default();
        let mut found = match self.footer().is_shredded(column) {
            true => self.assemble(store, column, vector, memory)?,
            false => self.decode(store, column, vector, memory)?,
        };
        if is_kept {
            found
                .finish(&Selection::first(MAX_VECTOR_ROWS))
                .map_err(|error| self.column_error(store, column, error.into()))?;
        }
        match Rc::get_mut(&mut allocation) {
            Some(memory) => *memory = found,
            None => allocation = Rc::new(found),
        }
        if is_kept {
            cache::put(self.file, self.meta.blob.id, part, Entry::Vector(allocation.clone()));
        }
        Ok(allocation)
    }

    /// Reads a vector as it is stored.
    #[inline(always)]
    fn decode(&self, store: &Store, column: usize, vector: usize, memory: Vector) -> Result<Vector, OrochiError> {
        let directory = self.directory(store, column)?;
        let fail = |error| self.column_error(store, column, error);
        let entry = directory.entry(vector).map_err(|e| fail(e.into()))?;
        let column_type = &self.footer().column(column).map_err(|e| fail(e.into()))?.column_type;
        let mut source = self.source(store);
        let found = with_scratch(|bytes, decoder| match self.meta.cold {
            None => read_vector(&mut source, column_type, entry, MAX_RAW, bytes, decoder, memory),
            Some(_) => cold::read(store, self, column, directory.entries(), vector, bytes)
                .and_then(|()| Ok(decoder.decode(column_type, entry, bytes.as_slice(), MAX_RAW, memory)?)),
        });
        found.map_err(fail)
    }

    /// Rebuilds the documents of a shredded column.
    #[inline(never)]
    fn assemble(&self, store: &Store, column: usize, vector: usize, memory: Vector) -> Result<Vector, OrochiError> {
        let read = |number| self.decode(store, number, vector, Vector::default());
        let subcolumns = self
            .footer()
            .subcolumns(column)
            .map(|(number, subcolumn)| Ok(Some((subcolumn.kind, Rc::new(read(number)?)))));
        let (residuals, subcolumns) = (read(column)?, subcolumns.collect::<Result<Vec<_>, OrochiError>>()?);
        json::assemble(&residuals, &subcolumns, &json::KeyPath::default(), &Selection::first(MAX_VECTOR_ROWS), memory)
            .map_err(|error| self.column_error(store, column, error.into()))
    }

    /// Materializes the values of some rows of a vector.
    pub fn finish(
        &self,
        store: &Store,
        column: usize,
        mut vector: Rc<Vector>,
        rows: &Selection,
    ) -> Result<Rc<Vector>, OrochiError> {
        // A shared vector comes from the cache, and is complete.
        if let Some(own) = Rc::get_mut(&mut vector) {
            own.finish(rows).map_err(|error| self.column_error(store, column, error.into()))?;
        }
        Ok(vector)
    }
}

/// Lends the session's buffers for decoding, and frees them if they have grown large.
#[inline(always)]
fn with_scratch<T>(decode: impl FnOnce(&mut AlignedBuf, &mut Decoder) -> T) -> T {
    SCRATCH.with_borrow_mut(|(bytes, decoder)| {
        let result = decode(bytes, decoder);
        if bytes.capacity() + decoder.memory() > KEPT_SCRATCH {
            (*bytes, *decoder) = Default::default();
        }
        result
    })
}

/// Virtual blocks that the interval of a descriptor spans.
fn span(meta: &StripeMeta) -> (u32, u32) {
    let first = RowNumber(meta.first_row).block();
    (first, RowNumber(meta.last_row).block() - first + 1)
}

/// Inserts a descriptor; `cid` decides which of our own snapshots see it.
pub fn insert_meta(store: &Store, meta: &StripeMeta, cid: Cid) -> Tid {
    let bytes = meta.encode().map_err(|error| OrochiError::Internal(error.to_string())).or_raise();
    let (first, blocks) = span(meta);
    note_change();
    store.insert(Item::stripe_key(first, blocks, meta.stripe_id), &bytes, cid)
}

/// Writes a finished stripe's blob, then its descriptor with a new stripe id.
pub fn write(store: &Store, finished: &Finished, cid: Cid) -> StripeMeta {
    let blob = blob::write(store, &finished.pieces, cid);
    complete(store, blob, &finished.summary, cid)
}

/// Inserts the descriptor of a written blob.
pub fn complete(store: &Store, blob: BlobRef, summary: &StripeSummary, cid: Cid) -> StripeMeta {
    let meta = StripeMeta::finished(metapage::reserve_stripe(store.table()), blob.id, summary);
    insert_meta(store, &meta, cid);
    counters::add(Counter::StripesWritten, 1);
    meta
}
