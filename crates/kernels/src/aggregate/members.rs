//! The assignment of rows to groups.

use crate::batch::{MAX_ROWS, Operand};
use orochi_encoding::Selection;
use std::ops::Range;

/// The groups of a batch's rows.
#[derive(Debug, Clone, Copy)]
pub enum Members<'a> {
    /// All belong to this one.
    One(u32),
    /// Each to its own.
    Each(&'a [u32]),
    /// The same, where most belong to the group of the one before.
    Runs(&'a [u32], &'a [Run]),
}

/// Rows next to each other that belong to one group, and rows between them that do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    pub start: u16,
    /// The first row that is not in it.
    pub end: u16,
    pub group: u32,
}

impl Members<'_> {
    /// The group of a row.
    #[inline]
    pub fn of(self, row: usize) -> u32 {
        match self {
            Members::One(group) => group,
            Members::Each(groups) | Members::Runs(groups, _) => groups.get(row).copied().unwrap_or(0),
        }
    }
}

/// Calls `each` with the places of every run, its end excluded, and its group. `None`, and nothing is called, if the rows do not lie side by side, or if nothing is known
/// of runs.
#[inline]
pub fn each_run(rows: &Selection, members: Members<'_>, mut each: impl FnMut(Range<usize>, u32)) -> Option<()> {
    let Members::Runs(_, runs) = members else { return None };
    let (first, end) = (rows.at_or_after(0)?, rows.before(MAX_ROWS)? + 1);
    if rows.count() != end - first {
        return None;
    }
    for run in runs {
        let (start, end) = (usize::from(run.start).max(first), usize::from(run.end).min(end));
        if start < end {
            each(start..end, run.group);
        }
    }
    Some(())
}

/// The words of some rows, if these lie side by side.
pub fn side_by_side<'a>(values: Operand<'a>, rows: &Selection) -> Option<&'a [i64]> {
    let Operand::Each(words) = values else { return None };
    let (first, last) = (rows.at_or_after(0)?, rows.before(MAX_ROWS)?);
    if rows.count() == last + 1 - first { words.get(first..=last) } else { None }
}

/// Starts loading the states that rows will update, if there are too many for the CPU cache.
#[inline]
pub fn prefetch_states<T>(states: &[T], rows: &Selection, groups: &[u32]) {
    if size_of_val(states) > 256 << 10 {
        rows.iter().for_each(|row| orochi_simd::prefetch_element(states, groups[row] as usize));
    }
}

/// Up to this many groups, a batch is reduced by itself first.
pub const FEW_GROUPS: usize = 64;

/// Reduces the rows of each of few groups. Neighboring rows use separate accumulators, so that none waits for the previous store.
///
/// `value` may be called for rows that are not selected.
#[inline(always)]
pub fn reduce_few(
    rows: &Selection,
    groups: &[u32; MAX_ROWS],
    identity: i64,
    value: impl Fn(usize) -> i64,
    combine: impl Fn(i64, i64) -> i64,
) -> [i64; FEW_GROUPS] {
    let mut lanes = [[identity; 2 * FEW_GROUPS]; 4];
    let mut add = |lane: usize, row: usize, slot: usize| {
        let state = &mut lanes[lane][slot % (2 * FEW_GROUPS)];
        *state = combine(*state, value(row));
    };
    if rows.count() >= MAX_ROWS / 4 * 3 {
        // A loop over all rows is faster than one over bits. Those that are not selected go to a spare slot.
        let mut slots = groups.map(|group| group as u8 % FEW_GROUPS as u8);
        Selection::first(MAX_ROWS).and_not(rows).iter().for_each(|row| slots[row] = FEW_GROUPS as u8);
        for block in 0..MAX_ROWS / 8 {
            for offset in 0..8 {
                let row = block * 8 + offset;
                add(offset % 4, row, slots[row].into());
            }
        }
    } else {
        rows.iter().for_each(|row| add(row % 4, row, groups[row] as usize % FEW_GROUPS));
    }
    let [a, b, c, d] = &lanes;
    std::array::from_fn(|group| combine(combine(a[group], b[group]), combine(c[group], d[group])))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn runs_end_where_others_begin() {
        let groups: Vec<u32> = (0..100).map(|row| row / 7).collect();
        let all: Vec<Run> =
            (0..15).map(|group| Run { start: group * 7, end: group * 7 + 7, group: group.into() }).collect();
        let runs = |rows: &Selection| {
            let mut found = Vec::new();
            each_run(rows, Members::Runs(&groups, &all), |run, group| found.push((run, group))).map(|()| found)
        };
        let rows = Selection::first(21).and_not(&Selection::first(10));
        assert_eq!(runs(&rows), Some(vec![(10..14, 1), (14..21, 2)]));
        assert_eq!(runs(&Selection::first(100)).unwrap().len(), 15);
        let mut gap = rows;
        gap.remove(12);
        assert_eq!(runs(&gap), None);
        assert_eq!(runs(&Selection::none()), None);
    }

    #[test]
    fn few_groups_get_only_selected_rows() {
        let groups: [u32; MAX_ROWS] = std::array::from_fn(|row| (row * 7 % FEW_GROUPS) as u32);
        for period in [2, 5, 100, 5000] {
            let rows = Selection::first(MAX_ROWS).filter(|row| (row + 1) % period != 0);
            let mut expected = [0; FEW_GROUPS];
            rows.iter().for_each(|row| expected[groups[row] as usize] += row as i64);
            assert_eq!(reduce_few(&rows, &groups, 0, |row| row as i64, i64::wrapping_add), expected);
        }
    }

    #[test]
    fn gaps_are_seen() {
        let words: Vec<i64> = (0..200).collect();
        let mut rows = Selection::first(130).and_not(&Selection::first(60));
        assert_eq!(side_by_side(Operand::Each(&words), &rows), Some(&words[60..130]));
        rows.remove(100);
        assert_eq!(side_by_side(Operand::Each(&words), &rows), None);
        assert_eq!(side_by_side(Operand::Each(&words), &Selection::none()), None);
        assert_eq!(side_by_side(Operand::Each(&words[..100]), &Selection::first(130)), None);
    }
}
