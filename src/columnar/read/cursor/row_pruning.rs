//! Skips row store tuples that cannot match a scan's conditions, as zone maps skip vectors.
//!
//! The session caches the zone map key of a column for each row that it has read. Every UPDATE takes a new row number, and
//! none is reused, so a key stays correct for all snapshots. A repeated scan then visits only new rows and those that match.

use crate::columnar::store::key::{Item, KeyRange, RowNumber};
use crate::columnar::store::row_image::{Field, Layout};
use crate::columnar::store::{Store, row};
use crate::columnar::stripe::cache::{self, Entry, Part};
use crate::columnar::stripe::row_keys::RowKeys;
use crate::pg::access::page;
use crate::pg::access::tid::Tid;
use crate::pg::access::tuple::View;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{Order, Physical, Selection, Test, Zone, order_keys};
use std::rc::Rc;

/// A group of row numbers with fewer rows is not worth a cache entry.
const MIN_ROWS_PER_GROUP: usize = 32;

/// The tests that a column of every matching row passes, unless it is NULL.
pub struct ColumnTests {
    pub column: usize,
    /// Must be exact, so that the column has a fixed length and each value has one key.
    pub order: Order,
    pub tests: Vec<Test>,
}

impl ColumnTests {
    fn accepts(&self, key: u64) -> bool {
        let zone = Zone { min: key, max: key };
        self.tests.iter().all(|test| test.can_pass(Some(zone), 1, 0))
    }
}

/// Removes some of the rows that fail the tests, or that the snapshot does not see. `rows` must be ascending, and within `range`.
pub fn prune(
    store: &Store,
    range: KeyRange,
    snapshot: Snap,
    tests: &ColumnTests,
    rows: &mut Vec<(RowNumber, Tid)>,
) -> Result<(), OrochiError> {
    let table = store.table();
    // These tables can be truncated without getting a new file, which restarts their row numbers.
    if rows.len() < MIN_ROWS_PER_GROUP || table.is_temporary() || table.is_new_in_transaction() {
        return Ok(());
    }
    let Some(pages) = page::Reader::new(store.relation(), snapshot) else { return Ok(()) };
    let layout = Layout::new(table.descriptor().attributes(), (0..=tests.column).map(|column| column == tests.column));
    let mut pruner = Pruner { store, range, tests, pages, layout };

    let mut kept = Vec::new();
    let mut is_selective = true;
    for group in rows.chunk_by(|(left, _), (right, _)| RowKeys::group(*left) == RowKeys::group(*right)) {
        if !is_selective || group.len() < MIN_ROWS_PER_GROUP {
            kept.extend_from_slice(group);
            continue;
        }
        let before = kept.len();
        pruner.keep_matches(group, &mut kept)?;
        // A new row that matches is visited twice.
        is_selective = (kept.len() - before) * 2 <= group.len();
    }
    *rows = kept;
    Ok(())
}

struct Pruner<'a> {
    store: &'a Store<'a>,
    range: KeyRange,
    tests: &'a ColumnTests,
    pages: page::Reader<'a>,
    /// Wants only the tested column.
    layout: Layout,
}

impl Pruner<'_> {
    /// Appends the rows that may match. All of `rows` must be in one group.
    fn keep_matches(&mut self, rows: &[(RowNumber, Tid)], kept: &mut Vec<(RowNumber, Tid)>) -> Result<(), OrochiError> {
        let Some((first, _)) = rows.first() else { return Ok(()) };
        let group = RowKeys::group(*first);
        let keys = self.cached_keys(group);
        let unknown = Vec::from_iter(rows.iter().filter(|(row, _)| keys.get(*row).is_none()).map(|(_, tid)| *tid));
        let without_key = self.read_keys(group, &unknown, &keys)?;
        for (row, tid) in rows {
            let may_match = match keys.get(*row) {
                Some(key) => self.tests.accepts(key),
                None => without_key.contains(RowKeys::index(*row)),
            };
            if may_match {
                kept.push((*row, *tid));
            }
        }
        Ok(())
    }

    fn cached_keys(&self, group: u32) -> Rc<RowKeys> {
        let file = self.store.relation().file();
        let part = Part::RowKeys(self.tests.column as u32, self.tests.order);
        if let Some(Entry::RowKeys(keys)) = cache::get(file, group, part) {
            return keys;
        }
        let keys = Rc::new(RowKeys::default());
        cache::put(file, group, part, Entry::RowKeys(keys.clone()));
        keys
    }

    /// Stores the keys of the visible rows. Returns the indexes of the visible rows that have none.
    fn read_keys(&mut self, group: u32, tids: &[Tid], keys: &RowKeys) -> Result<Selection, OrochiError> {
        let Self { store, range, tests, pages, layout } = self;
        let mut without_key = Selection::none();
        let mut result = Ok(());
        store.visit_tids(range, tids, pages, |seen| {
            let Item::Row { row, part: 0 } = seen.item else { return true };
            if RowKeys::group(row) != group {
                return true;
            }
            match key_of(store, row, seen.tuple, layout, tests.order) {
                Ok(Some(key)) => keys.set(row, key),
                Ok(None) => without_key.insert(RowKeys::index(row)),
                Err(error) => result = Err(error),
            }
            result.is_ok()
        });
        result.map(|()| without_key)
    }
}

/// `None` if the value is NULL, if the row is older than the column, or if it has several parts, which are costly to collect.
#[inline]
fn key_of(
    store: &Store,
    row: RowNumber,
    tuple: View<'_>,
    layout: &Layout,
    order: Order,
) -> Result<Option<u64>, OrochiError> {
    if row::part_count(tuple) > 1 {
        return Ok(None);
    }
    let mut key = None;
    let take = |_, field: Field<'_>| {
        if let Field::Value(value) = field {
            key = order_keys(order, Physical::Fixed { len: value.len() as u16 }, value).map(|zone| zone.min);
        }
    };
    row::with_image(store, row, tuple, |image| layout.read(image, take))?.ok_or_else(|| row::corrupted(store, row))?;
    Ok(key)
}
