//! Backend-local cache of stripe footers, directories and vectors. Stripes are immutable and blob IDs are never reused,
//! so entries need no invalidation.

use super::codes::Codes;
use super::pieces::Pieces;
use super::row_keys::RowKeys;
use super::tombstone_cache::CachedTombstones;
use crate::columnar::settings;
use crate::pg::access::relation::FileId;
use crate::pg::catalog::statistic::{Subject, Summary};
use crate::pg::server::statement_start;
use lru::LruCache;
use orochi_encoding::{ColumnDirectory, DeleteBitmap, Footer, Order, Permutation, RowBlock, Vector};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

/// The part of a blob that an entry caches.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Part {
    Footer,
    /// Directory of a column.
    Directory(u32),
    /// Row numbers of a vector.
    Rows(u32),
    /// The row positions of a sorted stripe.
    Permutation,
    /// A vector of a column.
    Vector(u32, u32),
    /// Marks a column that a scan has read.
    Scanned(u32),
    /// Quantized embeddings of a vector of a column.
    Codes(u32, u32),
    /// The whole blob, as a delete bitmap.
    Deleted,
    /// The tombstones of the stripe's rows.
    Tombstones,
    /// Planner statistics of a table column. The blob id is the generation of the table's stripes.
    Summary(Subject),
    /// Average column widths, also by generation.
    Widths,
    /// A run of a packed index, by the halves of its offset. The blob id is that of the index build.
    Run(u32, u32),
    /// The keys of a column in the row store. The blob id is the number of a group of rows.
    RowKeys(u32, Order),
}

impl Part {
    pub fn run(offset: u64) -> Self {
        Self::Run((offset >> 32) as u32, offset as u32)
    }
}

/// A footer, with location hints for its stripe's pieces.
pub struct Located {
    pub footer: Footer,
    pub pieces: Pieces,
    /// Shortcuts to the cached directories, by column.
    directories: RefCell<Vec<Weak<ColumnDirectory>>>,
    lookups: StatementCounter,
}

impl Located {
    pub fn new(footer: Footer, pieces: Pieces) -> Self {
        Self { footer, pieces, directories: RefCell::default(), lookups: StatementCounter::default() }
    }

    #[inline]
    pub fn directory(&self, column: usize) -> Option<Rc<ColumnDirectory>> {
        self.directories.borrow().get(column)?.upgrade()
    }

    pub fn link_directory(&self, column: usize, directory: &Rc<ColumnDirectory>) {
        // The numbers of residuals follow those of all stored columns.
        let mut directories = self.directories.borrow_mut();
        if directories.len() <= column && column < 2 * self.footer.stored_columns().len() {
            directories.resize(column + 1, Weak::new());
        }
        if let Some(link) = directories.get_mut(column) {
            *link = Rc::downgrade(directory);
        }
    }

    pub fn count_lookup(&self) -> usize {
        self.lookups.add(1)
    }
}

/// A sum that restarts with each statement.
#[derive(Default)]
pub struct StatementCounter(Cell<(i64, usize)>);

impl StatementCounter {
    /// Returns the statement's new total.
    #[inline]
    pub fn add(&self, amount: usize) -> usize {
        let statement = statement_start();
        let (latest, sum) = self.0.get();
        let sum = amount.saturating_add(if latest == statement { sum } else { 0 });
        self.0.set((statement, sum));
        sum
    }
}

#[derive(Clone)]
pub enum Entry {
    Footer(Rc<Located>),
    Directory(Rc<ColumnDirectory>),
    Rows(Rc<RowBlock>),
    Permutation(Rc<Permutation>),
    Vector(Rc<Vector>),
    Scanned,
    Codes(Codes),
    Deleted(Rc<DeleteBitmap>),
    Tombstones(Rc<CachedTombstones>),
    /// `None` if there are no statistics.
    Summary(Option<Rc<Summary>>),
    Widths(Rc<[i32]>),
    Run(Rc<[Vector]>),
    RowKeys(Rc<RowKeys>),
}

impl Entry {
    fn weight(&self) -> usize {
        const BASE: usize = 128;
        BASE + match self {
            Self::Footer(found) => found.footer.memory() + found.pieces.memory(),
            Self::Directory(directory) => size_of_val(directory.entries()),
            Self::Rows(rows) => rows.memory(),
            Self::Permutation(permutation) => permutation.memory(),
            Self::Vector(vector) => vector.memory(),
            Self::Run(vectors) => size_of_val(vectors.as_ref()) + vectors.iter().map(Vector::memory).sum::<usize>(),
            Self::RowKeys(_) => size_of::<RowKeys>(),
            Self::Scanned => 0,
            Self::Codes(codes) => codes.memory(),
            Self::Deleted(deleted) => deleted.rows() as usize / 8,
            Self::Tombstones(known) => known.memory(),
            Self::Widths(widths) => size_of_val(widths.as_ref()),
            Self::Summary(summary) => summary.as_ref().map_or(0, |summary| summary.memory()),
        }
    }
}

type Key = (FileId, u32, Part);

struct Cache {
    entries: LruCache<Key, Entry>,
    bytes: usize,
    /// The stripes with an entry of tombstones. Each parallel scan lists them.
    with_tombstones: hashbrown::HashSet<(FileId, u32)>,
    /// The bytes that the current statement has added.
    added: StatementCounter,
}

impl Cache {
    fn new() -> Self {
        Self {
            entries: LruCache::unbounded(),
            bytes: 0,
            with_tombstones: Default::default(),
            added: Default::default(),
        }
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.bytes += entry.weight();
        if let Some((_, old)) = self.entries.push(key, entry) {
            self.bytes = self.bytes.saturating_sub(old.weight());
        }
        if let (file, blob, Part::Tombstones) = key {
            self.with_tombstones.insert((file, blob));
        }
    }

    /// Evicts the least recently used entries.
    fn evict_beyond(&mut self, limit: usize) {
        while self.bytes > limit {
            let Some(((file, blob, part), old)) = self.entries.pop_lru() else { break };
            if part == Part::Tombstones {
                self.with_tombstones.remove(&(file, blob));
            }
            self.bytes = self.bytes.saturating_sub(old.weight());
        }
    }
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::new(Cache::new());
    static IS_USED: Cell<bool> = const { Cell::new(false) };
}

/// Looks an entry up.
#[inline]
pub fn get(file: FileId, blob: u32, part: Part) -> Option<Entry> {
    IS_USED.set(true);
    CACHE.with_borrow_mut(|cache| cache.entries.get(&(file, blob, part)).cloned())
}

/// The cached tombstones of a table's stripes, by blob id.
pub fn tombstones(file: FileId) -> Vec<(u32, Rc<CachedTombstones>)> {
    CACHE.with_borrow(|cache| {
        let stripes = cache.with_tombstones.iter().filter(|(of, _)| *of == file);
        let known = stripes.filter_map(|(_, blob)| match cache.entries.peek(&(file, *blob, Part::Tombstones))? {
            Entry::Tombstones(known) => Some((*blob, known.clone())),
            _ => None,
        });
        known.collect()
    })
}

/// Caches an entry, and evicts the least recently used ones beyond `orochi.cache_size_mb`.
pub fn put(file: FileId, blob: u32, part: Part, entry: Entry) {
    let limit = settings::cache_size_bytes();
    let weight = entry.weight();
    if weight > limit / 4 {
        return;
    }
    CACHE.with_borrow_mut(|cache| {
        cache.added.add(weight);
        cache.insert((file, blob, part), entry);
        cache.evict_beyond(limit);
    });
}

/// False once the statement has filled most of the cache, and would only evict its own entries.
pub fn has_room_for_statement() -> bool {
    CACHE.with_borrow(|cache| cache.added.add(0)) < settings::cache_size_bytes() / 4 * 3
}

/// Whether the cache has been used since the last call.
#[inline]
pub fn take_use() -> bool {
    IS_USED.replace(false)
}

/// The bytes of all entries.
pub fn bytes() -> usize {
    CACHE.with_borrow(|cache| cache.bytes)
}

/// Drops all decoded values, and the other entries beyond a limit.
pub fn shrink(limit: usize) {
    CACHE.with_borrow_mut(|cache| {
        // A new table also frees the buckets of the old one.
        let old = std::mem::replace(cache, Cache::new());
        for (key, entry) in old.entries {
            if !matches!(entry, Entry::Vector(_) | Entry::Codes(_) | Entry::Run(_) | Entry::RowKeys(_)) {
                cache.insert(key, entry);
                cache.evict_beyond(limit);
            }
        }
    });
}
