//! Maps a column's values to order-preserving integer ranks. PostgreSQL's comparator sees only distinct values.

use crate::pg::executor::values::pointed_bytes;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::sort::datum_sort::{self, IndexedDatum};
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

/// An allocation has failed.
#[derive(Debug)]
pub struct OutOfMemory;

pub type Result<T> = std::result::Result<T, OutOfMemory>;

/// Where the values of a column are.
#[derive(Clone, Copy)]
pub enum Kind {
    /// In the datums.
    ByValue,
    /// Where the datums point to; the type has this length (`attlen`).
    ByReference(i16),
    /// Nowhere: the column has been dropped.
    Dropped,
}

/// Bytewise distinct values, in the order of their first occurrence.
pub struct DistinctValues {
    kind: Kind,
    operator: Oid,
    collation: Oid,
    found: Vec<Datum>,
    table: HashTable<u32>,
}

impl DistinctValues {
    /// # Safety
    /// `operator` must be one that sorts the type of a column, and [`Self::code`] get values of that column only, which stay where they are for as long as
    /// this lives.
    pub unsafe fn new(kind: Kind, operator: Oid, collation: Oid) -> Self {
        Self { kind, operator, collation, found: Vec::new(), table: HashTable::new() }
    }

    /// The index of a value among the distinct ones.
    pub fn code(&mut self, value: Datum) -> Result<u32> {
        let Self { kind, found, table, .. } = self;
        let hash = |value: Datum| match bytes(*kind, &value) {
            Some(bytes) => xxh3_64(bytes),
            None => (value.value() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32),
        };
        let equals = |code: &u32| {
            let known = found[*code as usize];
            known.value() == value.value()
                || bytes(*kind, &value).is_some_and(|value| bytes(*kind, &known) == Some(value))
        };
        let hashed = hash(value);
        if let Some(code) = table.find(hashed, equals) {
            return Ok(*code);
        }
        table.try_reserve(1, |code| hash(found[*code as usize])).map_err(|_| OutOfMemory)?;
        reserve(found, 1)?;
        let code = found.len() as u32;
        found.push(value);
        table.insert_unique(hashed, code, |code| hash(found[*code as usize]));
        Ok(code)
    }

    /// The rank of each by PostgreSQL's comparison, and the greatest.
    pub fn ranks(&self) -> Result<(Vec<u32>, u32)> {
        let mut sorted =
            collect(self.found.iter().enumerate().map(|(place, datum)| IndexedDatum::new(*datum, place as u32)))?;
        let mut equal = collect(self.found.iter().map(|_| false))?;
        // SAFETY: `new` requires that all values are alive and have the operator's type.
        unsafe { datum_sort::sort(&mut sorted, self.operator, self.collation, &mut equal) };
        let mut ranks = collect(self.found.iter().map(|_| 0))?;
        let mut rank = 0;
        for (place, (value, equal)) in sorted.iter().zip(equal).enumerate() {
            rank += u32::from(place > 0 && !equal);
            ranks[value.place as usize] = rank;
        }
        Ok((ranks, rank))
    }
}

/// The bytes that a datum of a column points to.
fn bytes(kind: Kind, value: &Datum) -> Option<&[u8]> {
    match kind {
        // SAFETY: `DistinctValues::new` requires live values of the column, whose type has this length.
        Kind::ByReference(length) => Some(unsafe { pointed_bytes(*value, length) }),
        Kind::ByValue | Kind::Dropped => None,
    }
}

pub fn reserve<T>(vec: &mut Vec<T>, extra: usize) -> Result<()> {
    vec.try_reserve(extra).map_err(|_| OutOfMemory)
}

pub fn with_capacity<T>(capacity: usize) -> Result<Vec<T>> {
    let mut vec = Vec::new();
    reserve(&mut vec, capacity)?;
    Ok(vec)
}

pub fn collect<T>(values: impl ExactSizeIterator<Item = T>) -> Result<Vec<T>> {
    let mut vec = with_capacity(values.len())?;
    vec.extend(values);
    Ok(vec)
}
