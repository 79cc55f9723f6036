//! Caches column summaries for the planner until a table's stripes change significantly.
//!
//! Planning lists the stripes anyway, and that list validates the entry. A relation without an entry is not a columnar
//! table with stripes, so lookups for other relations are nearly free.

use super::StripeDescriptor;
use super::cache::{self, Entry, Part};
use crate::pg::access::relation::FileId;
use crate::pg::catalog::statistic::{Subject, Summary};
use crate::pg::pg_sys::Oid;
use lru::LruCache;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// Maximum number of cached tables.
const LIMIT: usize = 4096;
/// Summaries stay valid until one in this many rows has been added or removed.
const CHANGED: u64 = 10;
/// Plans that reuse a table's size. A [`Version`] changes before its transaction commits, so it cannot be trusted forever.
const MAX_REUSES: u8 = 16;

/// Changes when rows are inserted or a stripe is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    pub file: FileId,
    pub next_block: u32,
    pub next_stripe: u32,
}

#[derive(Debug, Clone, Copy)]
struct CachedSize {
    version: Version,
    pages: u32,
    reuses_left: u8,
}

/// The state of a table's stripes to which cached summaries apply.
#[derive(Debug, Clone, Copy)]
struct Generation {
    file: FileId,
    /// Unique within the session.
    number: u32,
    /// The highest blob id. Stripe ids would not do, because each step of a transfer assigns a new one.
    last_blob: u32,
    rows: u64,
    size: Option<CachedSize>,
}

#[derive(Default)]
struct TableSummaries {
    tables: Option<LruCache<Oid, Generation>>,
    next: u32,
    /// The stripes of tables in the query that is being planned.
    lists: HashMap<Oid, Rc<[StripeDescriptor]>>,
}

thread_local! {
    static SUMMARIES: RefCell<TableSummaries> = RefCell::new(TableSummaries::default());
}

/// The stripes that a table had when the planner asked for its size, if it is still planning.
pub fn listed(table: Oid) -> Option<Rc<[StripeDescriptor]>> {
    SUMMARIES.with_borrow(|known| known.lists.get(&table).cloned())
}

/// Call after planning a query. Raises nothing.
#[inline]
pub fn forget_lists() {
    SUMMARIES.with_borrow_mut(|known| {
        if !known.lists.is_empty() {
            known.lists = HashMap::new();
        }
    });
}

/// Records the stripes that a table has now.
pub fn record(table: Oid, file: FileId, stripes: &Rc<[StripeDescriptor]>) {
    SUMMARIES.with_borrow_mut(|known| {
        let TableSummaries { tables, next, lists } = known;
        lists.insert(table, stripes.clone());
        let tables = tables.get_or_insert_with(LruCache::unbounded);
        if stripes.is_empty() {
            tables.pop(&table);
            return;
        }
        if tables.get(&table).is_some_and(|generation| generation.holds(file, stripes)) {
            return;
        }
        *next = next.wrapping_add(1);
        let last_blob = stripes.iter().map(|stripe| stripe.meta.blob.id).max().unwrap_or(0);
        let rows = stripes.iter().map(|stripe| u64::from(stripe.meta.row_count)).sum();
        tables.put(table, Generation { file, number: *next, last_blob, rows, size: None });
        while tables.len() > LIMIT {
            tables.pop_lru();
        }
    });
}

/// Call after [`record`]. The size of a cold table is not cached, because its plans always need the list of stripes.
pub fn record_pages(table: Oid, version: Option<Version>, pages: u32) {
    let size =
        version.filter(|_| !is_cold(table)).map(|version| CachedSize { version, pages, reuses_left: MAX_REUSES });
    SUMMARIES.with_borrow_mut(|known| {
        if let Some(generation) = known.tables.as_mut().and_then(|tables| tables.get_mut(&table)) {
            generation.size = size;
        }
    });
}

/// The recorded pages, if the table still has that version.
pub fn unchanged_pages(table: Oid, version: Version) -> Option<u32> {
    SUMMARIES.with_borrow_mut(|known| {
        let size = known.tables.as_mut()?.get_mut(&table)?.size.as_mut().filter(|size| size.version == version)?;
        size.reuses_left = size.reuses_left.checked_sub(1)?;
        Some(size.pages)
    })
}

/// Whether a table that is being planned has cold stripes.
pub fn is_cold(table: Oid) -> bool {
    listed(table).is_some_and(|all| all.iter().any(|stripe| stripe.meta.cold.is_some()))
}

impl Generation {
    /// Whether few rows have been added or removed since.
    fn holds(&self, file: FileId, stripes: &[StripeDescriptor]) -> bool {
        let (mut old, mut new) = (0u64, 0u64);
        for stripe in stripes {
            let sum = if stripe.meta.blob.id > self.last_blob { &mut new } else { &mut old };
            *sum += u64::from(stripe.meta.row_count);
        }
        // A stripe that took long to write may be new in spite of its number.
        new += old.saturating_sub(self.rows);
        self.file == file && new * CHANGED <= old && self.rows.saturating_sub(old) * CHANGED <= self.rows
    }
}

/// Whether a relation had stripes when it was last planned for.
#[inline]
pub fn is_noted(table: Oid) -> bool {
    SUMMARIES.with_borrow(|known| known.tables.as_ref().is_some_and(|tables| tables.contains(&table)))
}

fn generation(table: Oid) -> Option<Generation> {
    SUMMARIES.with_borrow_mut(|known| known.tables.as_mut()?.get(&table).copied())
}

/// The cached average width of each column, or 0 if it is unknown. `make` computes them on a miss.
pub fn widths(table: Oid, make: impl FnOnce() -> Vec<i32>) -> Option<Rc<[i32]>> {
    let Generation { file, number, .. } = generation(table)?;
    if let Some(Entry::Widths(found)) = cache::get(file, number, Part::Widths) {
        return Some(found);
    }
    let made: Rc<[i32]> = make().into();
    cache::put(file, number, Part::Widths, Entry::Widths(made.clone()));
    Some(made)
}

/// The cached summary of a column, which `make` computes on a miss. `None` without stripes or statistics.
pub fn summary(subject: Subject, make: impl FnOnce() -> Option<Summary>) -> Option<Rc<Summary>> {
    let Generation { file, number, .. } = generation(subject.relation)?;
    let part = Part::Summary(subject);
    if let Some(Entry::Summary(found)) = cache::get(file, number, part) {
        return found;
    }
    let made = make().map(Rc::new);
    cache::put(file, number, part, Entry::Summary(made.clone()));
    made
}
