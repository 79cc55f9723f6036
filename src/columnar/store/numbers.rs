//! Row numbers for the row store.

use super::key::{ROWS_PER_BLOCK, RowNumber, block_start};
use super::metapage;
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use hashbrown::HashMap;
use std::cell::RefCell;

/// The cache is cleared at this size, which only wastes row numbers.
const MAX_CACHED_TABLES: usize = 1024;

thread_local! {
    /// This backend's unused row numbers for each table.
    static RESERVED: RefCell<HashMap<FileId, (u64, u64)>> = RefCell::new(HashMap::new());
}

/// Takes the next row number for a row of the row store.
pub fn next(table: Rel) -> RowNumber {
    let file = table.file();
    if let Some(row) = take(file) {
        return row;
    }
    let first = block_start(metapage::reserve_blocks(table, 1)).0;
    RESERVED.with_borrow_mut(|map| {
        if map.len() >= MAX_CACHED_TABLES {
            map.clear();
        }
        map.insert(file, (first + 1, first + ROWS_PER_BLOCK));
    });
    RowNumber(first)
}

fn take(file: FileId) -> Option<RowNumber> {
    RESERVED.with_borrow_mut(|map| {
        let (next, end) = map.get_mut(&file)?;
        if next == end {
            return None;
        }
        *next += 1;
        Some(RowNumber(*next - 1))
    })
}
