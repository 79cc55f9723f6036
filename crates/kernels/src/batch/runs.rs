//! Runs of identical values in the vectors of stripes. The vectors must have no NULLs.

use bytemuck::{Pod, try_cast_slice};
use orochi_encoding::{Selection, Vector};
use orochi_simd::kernel;
use std::ops::Range;

/// Adds the rows whose bytes may differ from the previous row's. `None` if the vector's layout has no cheap test.
pub fn mark_starts(vector: &Vector, starts: &mut Selection) -> Option<()> {
    match (vector.dictionary(), vector.fixed()) {
        (Some((codes, _)), _) => mark_changes(codes, starts),
        (_, Some((_, 1))) => mark_changes(values::<u8>(vector)?, starts),
        (_, Some((_, 2))) => mark_changes(values::<u16>(vector)?, starts),
        (_, Some((_, 4))) => mark_changes(values::<u32>(vector)?, starts),
        (_, Some((_, 8))) => mark_changes(values::<u64>(vector)?, starts),
        (_, Some((_, 16))) => mark_changes(values::<[u64; 2]>(vector)?, starts),
        _ => return None,
    }
    Some(())
}

/// The maximum or minimum of some signed integers. `None` for an empty range, or values of another size.
pub fn extreme(vector: &Vector, rows: Range<usize>, is_max: bool) -> Option<i64> {
    match vector.fixed()?.1 {
        1 => extreme_of(values::<i8>(vector)?.get(rows)?, is_max),
        2 => extreme_of(values::<i16>(vector)?.get(rows)?, is_max),
        4 => extreme_of(values::<i32>(vector)?.get(rows)?, is_max),
        8 => extreme_of(values::<i64>(vector)?.get(rows)?, is_max),
        _ => None,
    }
}

fn values<T: Pod>(vector: &Vector) -> Option<&[T]> {
    try_cast_slice(vector.fixed()?.0.get(..vector.len() * size_of::<T>())?).ok()
}

trait Integer: Copy + Ord + Into<i64> {}
impl<T: Copy + Ord + Into<i64>> Integer for T {}

kernel! {
    fn extreme_of<T: Integer>(values: &[T], is_max: bool) -> Option<i64> {
        let (first, values) = (*values.first()?, values.iter().copied());
        Some(if is_max { values.fold(first, T::max) } else { values.fold(first, T::min) }.into())
    }
}

kernel! {
    fn mark_changes<T: PartialEq>(values: &[T], starts: &mut Selection) {
        const BLOCK: usize = 32;
        let (blocks, _) = values.get(1..).unwrap_or_default().as_chunks::<BLOCK>();
        let mut mark = |rows: Range<usize>| {
            rows.filter(|row| values[*row] != values[row - 1]).for_each(|row| starts.insert(row));
        };
        for (number, (block, previous)) in blocks.iter().zip(values.as_chunks::<BLOCK>().0).enumerate() {
            if (0..BLOCK).fold(false, |differs, row| differs | (block[row] != previous[row])) {
                mark(1 + number * BLOCK..1 + (number + 1) * BLOCK);
            }
        }
        mark(1 + blocks.len() * BLOCK..values.len());
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn a_change_is_found_at_every_position() {
        for len in [2, 32, 33, 34, 1000, 1024] {
            for start in 1..len {
                let mut starts = Selection::none();
                mark_changes(&Vec::from_iter((0..len).map(|row| u16::from(row >= start))), &mut starts);
                assert_eq!(Vec::from_iter(starts.iter()), [start]);
            }
        }
    }
}
