//! Sorting and top-N selection with PostgreSQL's orderings. Independent of PostgreSQL.

mod arena;
mod best;
pub mod block;
mod key;
mod leaders;
mod ordering;
mod pruner;
mod radix;
mod ranges;
mod ranking;
mod sort;
mod table;

pub use arena::Arena;
pub use best::{Best, Entry};
pub use key::{Key, KeyColumn, SortKey, Way};
pub use leaders::Leaders;
pub use ordering::{Boundaries, Comparator, Method, OrderKey, Value, dense_words};
pub use pruner::Pruner;
pub use ranges::ranges;
pub use sort::Permutation;
pub use table::{ColumnBuffer, Table};

use crate::aggregate::OutOfMemory;

/// The comparator of each [`SortKey`], by its number.
pub type Comparators = [Box<dyn Comparator>];

/// Like `collect`, but a failed allocation is an error.
pub fn try_collect<T>(values: impl ExactSizeIterator<Item = T>) -> Result<Vec<T>, OutOfMemory> {
    let mut list = Vec::new();
    list.try_reserve_exact(values.len())?;
    list.extend(values);
    Ok(list)
}
