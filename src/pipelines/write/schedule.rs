//! Groups ordered changes into few statements. A statement has rows of one shape, and each key at most once.

use super::Changes;
use crate::pipelines::sys::row_feed::Cell;
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

/// Keeps every change and the order of all. `keys` numbers each row's key, and is empty in insert mode.
pub fn in_order(changes: &Changes, keys: &[usize], rows: Range<usize>) -> Vec<Vec<usize>> {
    let (mut statements, mut seen) = (Vec::<Vec<usize>>::new(), HashSet::new());
    for row in rows {
        let is_new_key = keys.get(row).is_none_or(|key| seen.insert(*key));
        match statements.last_mut() {
            Some(last) if is_new_key && has_same_shape(changes, last[0], row) => last.push(row),
            _ => {
                statements.push(vec![row]);
                seen = keys.get(row).copied().into_iter().collect();
            }
        }
    }
    statements
}

/// Keeps the order for each key only, and drops changes that a later one overwrites completely.
pub fn by_key(changes: &Changes, keys: &[usize], rows: Range<usize>) -> Vec<Vec<usize>> {
    let mut sorted: Vec<usize> = rows.collect();
    sorted.sort_by_key(|row| keys[*row]);
    let (mut statements, mut remaining) = (BTreeMap::<_, Vec<usize>>::new(), Vec::new());
    for history in sorted.chunk_by(|a, b| keys[*a] == keys[*b]) {
        for &row in history {
            while remaining.pop_if(|earlier| overwrites(changes, row, *earlier)).is_some() {}
            remaining.push(row);
        }
        // At most one delete remains, and it comes first: it belongs to round 0.
        let first_round = usize::from(!changes.is_delete(remaining[0]));
        for (round, row) in (first_round..).zip(remaining.drain(..)) {
            statements.entry((round, changes.present(row))).or_default().push(row);
        }
    }
    statements.into_values().collect()
}

fn overwrites(changes: &Changes, later: usize, earlier: usize) -> bool {
    changes.is_delete(later) || !changes.is_delete(earlier) && covers(changes, later, earlier)
}

fn has_same_shape(changes: &Changes, a: usize, b: usize) -> bool {
    changes.is_delete(a) == changes.is_delete(b) && covers(changes, a, b) && covers(changes, b, a)
}

/// Whether `row` has every column that `other` has.
fn covers(changes: &Changes, row: usize, other: usize) -> bool {
    let mut pairs = changes.rows.cells(row).iter().zip(changes.rows.cells(other));
    pairs.all(|(own, other)| *own != Cell::Missing || *other == Cell::Missing)
}
