//! The plan representation of VectorTopN: row limit and sort keys.
//!
//! The plan's `custom_scan_tlist` is the child's output; `custom_private` holds numbers.

use crate::pg::node::NodeList;

/// A column of the child that rows are sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SortColumn {
    pub position: usize,
    pub descending: bool,
    pub nulls_first: bool,
}

/// The rows that a plan selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopNSpec {
    /// This many rows.
    First(i32),
    /// The first row of each group, with the number of grouping columns.
    PerGroup(i32),
}

/// Writes what is wanted and the columns for `custom_private`, in the current memory context, which has to be the plan's.
pub fn encode(wanted: TopNSpec, columns: &[SortColumn]) -> NodeList {
    let wanted = match wanted {
        TopNSpec::First(rows) => rows,
        TopNSpec::PerGroup(keys) => -keys,
    };
    let numbers = columns
        .iter()
        .flat_map(|column| [column.position as i32, i32::from(column.descending), i32::from(column.nulls_first)]);
    NodeList::of_ints(std::iter::once(wanted).chain(numbers))
}

/// Reads what [`encode`] wrote.
pub fn decode(list: NodeList) -> (TopNSpec, Vec<SortColumn>) {
    let numbers = list.ints();
    let (wanted, columns) = numbers.split_first().map_or((0, &[][..]), |(wanted, columns)| (*wanted, columns));
    let wanted = if wanted < 0 { TopNSpec::PerGroup(-wanted) } else { TopNSpec::First(wanted) };
    let column = |[position, descending, nulls_first]: &[i32; 3]| SortColumn {
        position: *position as usize,
        descending: *descending == 1,
        nulls_first: *nulls_first == 1,
    };
    (wanted, columns.as_chunks().0.iter().map(column).collect())
}
