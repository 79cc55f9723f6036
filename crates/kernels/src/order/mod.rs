//! Sorting and top-N selection with PostgreSQL's orderings. Independent of PostgreSQL.

mod arena;
pub mod block;
mod first_per_group;
mod key;
mod ordering;
mod pruner;
mod radix;
mod ranges;
mod ranking;
mod sort;
mod table;
mod top_n_heap;

pub use arena::Arena;
pub use first_per_group::FirstPerGroup;
pub use key::{Key, KeyColumn, KeyOrder, SortKey};
pub use ordering::{Boundaries, Comparator, Method, OrderKey, Value, dense_words};
pub use pruner::Pruner;
pub use ranges::ranges;
pub use sort::Permutation;
pub use table::{ColumnBuffer, Table};
pub use top_n_heap::{Entry, TopNHeap};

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
