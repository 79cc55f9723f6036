//! MSD radix sort of 64-bit words.

use std::ops::Range;

/// Shorter slices are sorted by comparison.
const MIN_LEN: usize = 96;
const MAX_DIGIT_BITS: u32 = 11;

/// `scratch` must be at least as long as `items`. The recursion is at most 16 deep, as each level takes four bits or more.
#[inline]
pub fn sort(items: &mut [u64], scratch: &mut [u64], interrupt: fn()) {
    if items.len() < MIN_LEN {
        items.sort_unstable();
    } else if !items.is_sorted() {
        distribute(items, scratch, interrupt);
    }
}

fn distribute(items: &mut [u64], scratch: &mut [u64], interrupt: fn()) {
    interrupt();
    let varying = items.iter().fold(0, |bits, item| bits | (item ^ items[0]));
    let bits = (items.len().ilog2() + 1).min(MAX_DIGIT_BITS);
    let (shift, mask) = (varying.bit_width().saturating_sub(bits), (1 << bits) - 1);
    let digit = |item: u64| (item >> shift) as usize & mask;
    let mut ends = vec![0u32; mask + 1];
    items.iter().for_each(|item| ends[digit(*item)] += 1);
    let (mut total, mut largest) = (0u32, 0);
    for end in &mut ends {
        largest = largest.max(*end);
        total = total.wrapping_add(std::mem::replace(end, total));
    }
    let scratch = &mut scratch[..items.len()];
    for item in items.iter() {
        let end = &mut ends[digit(*item)];
        scratch[*end as usize] = *item;
        *end = end.wrapping_add(1);
    }
    if largest <= 12 {
        // Every item is near its final position, so one insertion sort is cheaper than a call per digit.
        for (mut position, item) in scratch.iter().enumerate() {
            while position > 0 && items[position - 1] > *item {
                items[position] = items[position - 1];
                position -= 1;
            }
            items[position] = *item;
        }
        return;
    }
    let mut start = 0;
    for end in ends {
        let range = std::mem::replace(&mut start, end as usize)..end as usize;
        if range.len() > 1 {
            sort(&mut scratch[range.clone()], &mut items[range], interrupt);
        }
    }
    items.copy_from_slice(scratch);
}

/// The runs within `range` of two or more items that are equal above their `low_bits`.
pub fn ties(items: &[u64], range: Range<usize>, low_bits: u32) -> impl Iterator<Item = Range<usize>> {
    let mut end = range.start;
    items[range].chunk_by(move |a, b| (a ^ b) >> low_bits == 0).filter_map(move |run| {
        end += run.len();
        (run.len() > 1).then(|| end - run.len()..end)
    })
}
