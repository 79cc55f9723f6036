//! The plan representation of VectorTopN: row limit and sort keys.
//!
//! The plan's `custom_scan_tlist` is the child's output; `custom_private` holds numbers.

use crate::pg::compat::{int_list, list_of_ints};
use crate::pg::pg_sys::List;

/// A column of the child that rows are sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SortColumn {
    pub place: usize,
    pub descending: bool,
    pub nulls_first: bool,
}

/// What a plan looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopNSpec {
    /// So many rows.
    First(i32),
    /// The first row of each group; these are told apart by so many of the columns.
    PerGroup(i32),
}

/// Writes what is wanted and the columns for `custom_private`, in the current memory context, which has to be the plan's.
pub fn encode(wanted: TopNSpec, columns: &[SortColumn]) -> *mut List {
    let wanted = match wanted {
        TopNSpec::First(rows) => rows,
        TopNSpec::PerGroup(keys) => -keys,
    };
    let numbers = columns
        .iter()
        .flat_map(|column| [column.place as i32, i32::from(column.descending), i32::from(column.nulls_first)]);
    list_of_ints(std::iter::once(wanted).chain(numbers))
}

/// Reads what [`encode`] wrote.
///
/// # Safety
/// `list` must come from [`encode`], or be a copy.
pub unsafe fn decode(list: *mut List) -> (TopNSpec, Vec<SortColumn>) {
    // SAFETY: the caller's promise.
    let numbers = unsafe { int_list(list) };
    let (wanted, columns) = numbers.split_first().map_or((0, &[][..]), |(wanted, columns)| (*wanted, columns));
    let wanted = if wanted < 0 { TopNSpec::PerGroup(-wanted) } else { TopNSpec::First(wanted) };
    let column = |[place, descending, nulls_first]: &[i32; 3]| SortColumn {
        place: *place as usize,
        descending: *descending == 1,
        nulls_first: *nulls_first == 1,
    };
    (wanted, columns.as_chunks().0.iter().map(column).collect())
}
