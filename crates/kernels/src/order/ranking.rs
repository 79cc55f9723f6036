//! Replaces sort keys that are not numbers by the ranks of their distinct values.

use super::{ColumnBuffer, Method, OrderKey, Value, radix, try_collect};
use crate::aggregate::OutOfMemory;
use std::iter::repeat_n;

/// An item of the string sort holds four bytes, their count in three bits, and an entry number.
const ENTRY_BITS: u32 = 29;

/// The rank of each row of a by-value column.
pub fn rank_words(key: &OrderKey, column: &ColumnBuffer, interrupt: fn()) -> Result<Vec<i64>, OutOfMemory> {
    let (mut distinct, mut recent) = (Vec::new(), [None; 256]);
    for (row, word) in column.words.iter().enumerate() {
        if column.nulls.get(row) != Some(&true) && recent[*word as usize % 256].replace(*word) != Some(*word) {
            distinct.try_reserve(1)?;
            distinct.push(*word as u64);
        }
    }
    let mut scratch = try_collect(repeat_n(0, distinct.len()))?;
    radix::sort(&mut distinct, &mut scratch, interrupt);
    distinct.dedup();
    let ranks = key.comparator.rank(&mut distinct.iter().map(|word| Value::Word(*word as i64)))?;
    try_collect(
        column.words.iter().map(|word| distinct.binary_search(&(*word as u64)).map_or(0, |index| ranks[index].into())),
    )
}

/// The rank of each row of a by-reference column. It is only valid for `rows`.
pub fn rank_entries(
    key: &OrderKey,
    column: &ColumnBuffer,
    rows: impl Iterator<Item = usize>,
    interrupt: fn(),
) -> Result<Vec<i64>, OutOfMemory> {
    let mut ranks = try_collect(repeat_n(0u32, column.arena.starts.len().max(1)))?;
    rows.filter(|row| column.nulls.get(*row) != Some(&true)).for_each(|row| ranks[column.words[row] as usize] = 1);
    let mut items = try_collect((0..ranks.len()).map(|entry| entry as u64))?;
    items.retain(|entry| ranks[*entry as usize] == 1);
    let entry = |item: u64| (item % (1 << ENTRY_BITS)) as u32;
    // For the comparator, this removes duplicates and often finds most of a collation's order.
    let is_duplicate = sort_strings(&mut items, |item| key.significant(column.entry(entry(item))), interrupt)?;
    let mut distinct = 0;
    for index in 0..items.len() {
        distinct += usize::from(!is_duplicate[index]);
        ranks[entry(items[index]) as usize] = distinct as u32 - 1;
        items[distinct - 1] = items[index];
    }
    if distinct > 1 && !matches!(key.method, Method::Bytewise | Method::Padded) {
        let collated =
            key.comparator.rank(&mut items[..distinct].iter().map(|item| Value::Bytes(column.entry(entry(*item)))))?;
        ranks.iter_mut().for_each(|rank| *rank = collated[*rank as usize]);
    }
    try_collect(column.words.iter().map(|entry| ranks[*entry as usize].into()))
}

/// Sorts bytewise. Returns whether each item equals its predecessor.
fn sort_strings<'a>(
    items: &mut [u64],
    string: impl Fn(u64) -> &'a [u8],
    interrupt: fn(),
) -> Result<Vec<bool>, OutOfMemory> {
    let mut is_duplicate = try_collect(repeat_n(false, items.len()))?;
    let mut scratch = try_collect(repeat_n(0, items.len()))?;
    let mut pending = Vec::from_iter((items.len() > 1).then_some((0..items.len(), 0)));
    while let Some((range, mut depth)) = pending.pop() {
        interrupt();
        let run = &mut items[range.clone()];
        let mut prefix = &string(run[0])[depth..];
        for item in &run[1..] {
            prefix = &prefix[..prefix.iter().zip(&string(*item)[depth..]).take_while(|(a, b)| a == b).count()];
            if prefix.is_empty() {
                break;
            }
        }
        depth += prefix.len();
        for item in run.iter_mut() {
            let rest = &string(*item)[depth..];
            let bytes = rest
                .first_chunk()
                .copied()
                .unwrap_or_else(|| std::array::from_fn(|index| rest.get(index).copied().unwrap_or(0)));
            *item = u64::from(u32::from_be_bytes(bytes)) << 32
                | (rest.len().min(5) as u64) << ENTRY_BITS
                | (*item % (1 << ENTRY_BITS));
        }
        radix::sort(run, &mut scratch, interrupt);
        for tie in radix::ties(items, range, ENTRY_BITS) {
            if items[tie.start] >> ENTRY_BITS & 7 > 4 {
                pending.try_reserve(1)?;
                pending.push((tie, depth + 4));
            } else {
                is_duplicate[tie.start + 1..tie.end].fill(true);
            }
        }
    }
    Ok(is_duplicate)
}
