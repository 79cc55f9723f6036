//! The first row of each group.

use super::Comparators;
use super::{Entry, KeyColumn};
use crate::aggregate::{Equality, Groups, OutOfMemory};
use crate::batch::{Column, Kind, MAX_ROWS};
use orochi_encoding::{Selection, Zone};
use std::cmp::Ordering;

/// Rows of which each comes before all others of its group.
#[derive(Debug)]
pub struct FirstPerGroup<T> {
    groups: Groups,
    /// By group.
    entries: Vec<Option<Entry<T>>>,
    /// For each group the first row of the batch at hand, if it has one there.
    heads: Vec<Option<u16>>,
    /// How many keys tell the groups apart; the others order their rows.
    keys: usize,
}

impl<T> FirstPerGroup<T> {
    /// Without rows. The keys are those that tell the groups apart.
    pub fn new(keys: &[(Kind, Equality)]) -> Self {
        let groups = Groups::new(keys.iter().copied());
        Self { groups, entries: Vec::new(), heads: Vec::new(), keys: keys.len() }
    }

    /// Bytes that groups and keys take, about.
    pub fn memory(&self) -> usize {
        let keys = self.entries.capacity() * (size_of::<Option<Entry<T>>>() + 64 * self.keys);
        self.groups.memory() + keys
    }

    /// Looks at the rows of a batch. Says of which of them groups have a new first row, and gives back those that these had before.
    pub fn add(
        &mut self,
        columns: &[KeyColumn<'_>],
        rows: &Selection,
        made: impl Fn(usize) -> T,
        comparators: &Comparators,
    ) -> Result<(Vec<u32>, Vec<T>), OutOfMemory> {
        let mut groups = [0; MAX_ROWS];
        let group_columns: Vec<&Column> = columns.iter().take(self.keys).map(|key| key.column).collect();
        self.groups.assign(&group_columns, rows, &mut groups)?;
        let more = self.groups.len() - self.heads.len();
        self.heads.try_reserve(more)?;
        self.entries.try_reserve(more)?;
        self.heads.resize(self.groups.len(), None);
        self.entries.resize_with(self.groups.len(), || None);
        let order = columns.get(self.keys..).unwrap_or_default();
        let mut met = Vec::new();
        for row in rows.iter() {
            match self.heads.get_mut(groups[row] as usize) {
                Some(Some(head)) if KeyColumn::order_two(order, row, usize::from(*head), comparators).is_ge() => {}
                Some(Some(head)) => *head = row as u16,
                Some(none) => {
                    *none = Some(row as u16);
                    met.push(groups[row]);
                }
                None => {}
            }
        }
        let mut left = Vec::new();
        met.retain(|group| {
            let place = *group as usize;
            let head = self.heads.get_mut(place).and_then(Option::take).map(usize::from);
            let (Some(head), Some(entry)) = (head, self.entries.get_mut(place)) else { return false };
            let known = entry.as_ref().and_then(|known| known.keys.get(self.keys..));
            if known.is_some_and(|known| KeyColumn::order_row(order, head, known, comparators).is_ge()) {
                return false;
            }
            let keys = columns.iter().map(|column| column.get(head)).collect();
            left.extend(entry.replace(Entry { keys, row: made(head) }).map(|entry| entry.row));
            true
        });
        Ok((met, left))
    }

    /// Looks for the first rows of groups again, in a batch; rows that are the same by all keys stand for each other. Says of which groups they are, each with its row.
    /// `wanted` says of which groups they are still looked for.
    pub fn find(
        &mut self,
        columns: &[KeyColumn<'_>],
        rows: &Selection,
        wanted: impl Fn(&T) -> bool,
        made: impl Fn(usize) -> T,
        comparators: &Comparators,
    ) -> Result<Vec<u32>, OutOfMemory> {
        let mut groups = [0; MAX_ROWS];
        let group_columns: Vec<&Column> = columns.iter().take(self.keys).map(|key| key.column).collect();
        self.groups.assign(&group_columns, rows, &mut groups)?;
        let order = columns.get(self.keys..).unwrap_or_default();
        let mut met = Vec::new();
        for row in rows.iter() {
            let Some(Some(entry)) = self.entries.get_mut(groups[row] as usize) else { continue };
            let known = entry.keys.get(self.keys..).unwrap_or_default();
            if wanted(&entry.row) && KeyColumn::order_row(order, row, known, comparators).is_eq() {
                entry.row = made(row);
                met.push(groups[row]);
            }
        }
        Ok(met)
    }

    /// Between which keys of zone maps a sort key lies in all rows, and whether it is NULL in some.
    pub fn span(&self, key: usize) -> (Option<Zone>, bool) {
        let zones = self.entries.iter().flatten().filter_map(|entry| entry.keys.get(key)).map(|key| key.zone);
        zones.fold((None, false), |(all, nulls), zone| match (all, zone) {
            (all, None) => (all, true),
            (None, some) => (some, nulls),
            (Some(a), Some(b)) => (Some(Zone { min: a.min.min(b.min), max: a.max.max(b.max) }), nulls),
        })
    }

    /// The first row of a group.
    pub fn get_mut(&mut self, group: u32) -> Option<&mut Entry<T>> {
        self.entries.get_mut(group as usize)?.as_mut()
    }

    /// All rows.
    pub fn into_entries(self) -> Vec<Entry<T>> {
        self.entries.into_iter().flatten().collect()
    }

    /// All rows in an order.
    pub fn into_sorted(self, mut order: impl FnMut(&Entry<T>, &Entry<T>) -> Ordering) -> Vec<Entry<T>> {
        let mut all = super::TopNHeap::new(self.entries.len());
        for entry in self.into_entries() {
            all.add(entry, &mut order);
        }
        all.into_sorted(order)
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::Values;
    use crate::order::{KeyOrder, SortKey};
    use orochi_encoding::Order;

    #[test]
    fn each_group_has_its_first_row() {
        let way = KeyOrder::Exact(Order::Signed);
        let key = |number, descending| SortKey { number, way, kind: Kind::Word(8), descending, nulls_first: false };
        let keys = [key(0, false), key(1, true)];
        let mut leaders = FirstPerGroup::new(&[(Kind::Word(8), Equality::Whole)]);
        let batches = [[(7, 1), (9, 5), (7, 3), (7, 2)], [(7, 3), (9, 6), (2, 0), (2, -1)]];
        let column =
            |values: Vec<i64>| Column { values: Values::Words(values.into()), nulls: Selection::none(), same: false };
        for (number, batch) in batches.iter().enumerate() {
            let rows = Selection::first(batch.len());
            let groups = column(batch.iter().map(|pair| pair.0).collect());
            let values = column(batch.iter().map(|pair| pair.1).collect());
            let columns = [KeyColumn::new(keys[0], &groups, &rows), KeyColumn::new(keys[1], &values, &rows)];
            let (_, left) = leaders.add(&columns, &rows, |row| (number, row), &[]).unwrap();
            assert_eq!(left, if number == 0 { vec![] } else { vec![(0, 1)] });
            if number == 1 {
                let found = leaders.find(&columns, &rows, |place| place.0 < 2, |row| (2, row), &[]).unwrap();
                assert_eq!(found, [0, 1, 2]);
            }
        }
        assert_eq!(leaders.span(1).0, Some(Zone { min: 1 << 63, max: (1 << 63) + 6 }));
        let sorted = leaders.into_sorted(|a, b| SortKey::order_rows(&keys, &a.keys, &b.keys, &[]));
        let rows: Vec<(usize, usize)> = sorted.iter().map(|entry| entry.row).collect();
        assert_eq!(rows, [(2, 2), (2, 0), (2, 1)]);
    }
}
