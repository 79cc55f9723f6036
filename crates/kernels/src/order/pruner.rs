//! Discards rows that cannot be among the first k of their group, ahead of a sort.
//!
//! Each group has a max-heap of its k smallest codes. A code is a monotonic image of the first sort key, and rows that
//! tie with the root are kept, so the survivors are a superset of the result whatever the other keys are.

use super::{Method, OrderKey, Table, Value, dense_words};
use crate::aggregate::{Groups, OutOfMemory};
use crate::batch::{Column, Kind, MAX_ROWS, bounds};
use orochi_encoding::{Decimal, Selection};
use std::rc::Rc;

/// The code of a value that has none. Its row is kept, and displaces no other.
const UNKNOWN: i64 = i64::MIN;
const MIN_COMPACTED_ROWS: usize = 32 << 10;

pub struct Pruner {
    kinds: Vec<Kind>,
    group_columns: Vec<usize>,
    groups: Groups,
    /// Without a key, rows rank by arrival.
    key: Option<OrderKey>,
    arrived: i64,
    limit: usize,
    /// The limit counts distinct values, as `dense_rank` does.
    is_dense: bool,
    heaps: Vec<i64>,
    table: Table,
    /// The group and code of each row of the table.
    candidates: Vec<(u32, i64)>,
    compacted_rows: usize,
}

impl Pruner {
    /// The first `group_keys` keys define the groups. `None` if the keys or the limit do not allow pruning.
    pub fn new(kinds: &[Kind], keys: &[OrderKey], group_keys: usize, limit: usize, is_dense: bool) -> Option<Self> {
        let (group_keys, key) = (&keys[..group_keys], keys.get(group_keys).cloned());
        let max_limit = if is_dense || !group_keys.is_empty() { 128 } else { 1 << 16 };
        if !(1..=max_limit).contains(&limit)
            || group_keys.len() > 32
            || key.as_ref().is_some_and(|key| !key.method.is_number())
        {
            return None;
        }
        let types: Option<Vec<_>> = group_keys.iter().map(|key| Some((key.kind, key.equality?))).collect();
        Some(Self {
            kinds: kinds.to_vec(),
            group_columns: group_keys.iter().map(|key| key.column).collect(),
            groups: Groups::new(types?),
            key,
            arrived: 0,
            limit,
            is_dense,
            heaps: Vec::new(),
            table: Table::new(kinds, &[]),
            candidates: Vec::new(),
            compacted_rows: 0,
        })
    }

    pub fn memory(&self) -> usize {
        self.groups.memory() + self.heaps.len() * 8 + self.table.memory()
    }

    pub fn is_full(&self) -> bool {
        self.table.is_full()
    }

    /// Whether enough rows were added to amortize a compaction.
    pub fn needs_compaction(&self) -> bool {
        self.table.len() > MIN_COMPACTED_ROWS.max(3 * self.compacted_rows).max(3 * self.heaps.len())
    }

    fn codes(&mut self, columns: &[Rc<Column>], rows: &Selection, len: usize) -> Vec<i64> {
        self.arrived += len as i64;
        let Some(key) = &self.key else { return (self.arrived - len as i64..self.arrived).collect() };
        let (column, flip) = (&columns[key.column], -i64::from(key.descending));
        let directed = |code: i64| (code ^ flip).max(UNKNOWN + 1);
        // The quotient of two exact doubles is correctly rounded, so it does not depend on the scale.
        let is_exact = |value: i64, scale: u8| value.unsigned_abs() < 1 << 53 && scale <= 18;
        let quotient =
            |value: i64, unit: i64| directed(Method::Float8.normalize((value as f64 / unit as f64).to_bits() as i64));
        let mut codes = dense_words(column, len).into_owned();
        let common_scale = column.decimals().map(|(decimals, _)| decimals.scale).filter(|scale| {
            let (low, high) = bounds(&codes);
            is_exact(low, *scale) && is_exact(high, *scale)
        });
        if key.method != Method::Numeric {
            codes.iter_mut().for_each(|code| *code = directed(key.method.normalize(*code)));
        } else if let Some(unit) = common_scale.map(|scale| 10i64.pow(scale.into())) {
            codes.iter_mut().for_each(|code| *code = quotient(*code, unit));
        } else {
            for row in rows.iter() {
                let decimal = match Value::of(column, row) {
                    Some(Value::Decimal(decimal)) => Some(decimal),
                    Some(Value::Bytes(image)) => Decimal::parse(image),
                    _ => None,
                };
                let exact = decimal.filter(|decimal| is_exact(decimal.value, decimal.scale));
                codes[row] = exact.map_or(UNKNOWN, |decimal| quotient(decimal.value, 10i64.pow(decimal.scale.into())));
            }
        }
        let null = if key.nulls_first { UNKNOWN + 1 } else { i64::MAX };
        column.null_rows().and(rows).iter().for_each(|row| codes[row] = null);
        codes
    }

    /// The candidates of a batch, which must be passed to [`Self::keep`]. Reads only the group keys and the first sort key.
    pub fn select(&mut self, columns: &[Rc<Column>], rows: &Selection, len: usize) -> Result<Selection, OutOfMemory> {
        let (mut groups, limit) = ([0; MAX_ROWS], self.limit);
        if !self.group_columns.is_empty() {
            let keys: Vec<&Column> = self.group_columns.iter().map(|column| &*columns[*column]).collect();
            self.groups.assign(&keys, rows, &mut groups)?;
        }
        let size = self.groups.len().max(1) * limit;
        self.heaps.try_reserve(size - self.heaps.len())?;
        self.heaps.resize(size, i64::MAX);
        let codes = self.codes(columns, rows, len);
        let root = |row: usize| groups[row] as usize * limit;
        let rows = rows.filter(|row| codes[row] <= self.heaps[root(row)]);
        rows.iter().for_each(|row| {
            let (heap, code) = (&mut self.heaps[root(row)..][..limit], codes[row]);
            if code < heap[0] && code != UNKNOWN && !(self.is_dense && heap.contains(&code)) {
                replace_root(heap, code);
            }
        });
        let rows = rows.filter(|row| codes[row] <= self.heaps[root(row)]);
        self.candidates.try_reserve(MAX_ROWS)?;
        rows.iter().for_each(|row| self.candidates.push((groups[row], codes[row])));
        Ok(rows)
    }

    pub fn keep(&mut self, columns: &[Rc<Column>], rows: &Selection) -> Result<(), OutOfMemory> {
        self.table.add(columns, rows)
    }

    /// Takes the sealed table, and returns it with the rows that are still candidates.
    pub fn take_survivors(&mut self) -> Result<(Table, Vec<u32>), OutOfMemory> {
        let mut rows = super::try_collect(0..self.candidates.len() as u32)?;
        let mut kept = 0;
        for row in 0..rows.len() {
            let (group, code) = self.candidates[row];
            (rows[kept], self.candidates[kept]) = (row as u32, (group, code));
            kept += usize::from(code <= self.heaps[group as usize * self.limit]);
        }
        rows.truncate(kept);
        self.candidates.truncate(kept);
        self.table.seal()?;
        Ok((std::mem::replace(&mut self.table, Table::new(&self.kinds, &[])), rows))
    }

    /// Frees the rows that later ones have displaced.
    pub fn compact(&mut self, interrupt: fn()) -> Result<(), OutOfMemory> {
        let (mut table, rows) = self.take_survivors()?;
        self.compacted_rows = rows.len();
        let batches: Vec<_> = rows.chunks(MAX_ROWS).map(|rows| (table.take(rows), rows.len())).collect();
        table.clear();
        self.table = table;
        batches.into_iter().try_for_each(|(columns, len)| {
            interrupt();
            self.table.add(&columns, &Selection::first(len))
        })
    }
}

#[inline]
fn replace_root(heap: &mut [i64], code: i64) {
    let mut parent = 0;
    while let Some(left) = heap.get(2 * parent + 1) {
        let child = 2 * parent + 1 + usize::from(heap.get(2 * parent + 2).is_some_and(|right| right > left));
        if heap[child] <= code {
            break;
        }
        heap[parent] = heap[child];
        parent = child;
    }
    heap[parent] = code;
}
