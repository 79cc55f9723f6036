//! Keeps the heaviest items of a stream in a table of fixed size: Space-Saving with randomized admission, in a set-associative table.
//!
//! An unknown item adds its weight to the lightest slot of its set, and takes that slot with a probability of its part in the sum.
//! So a heavy item soon has a slot and keeps it, while a long tail of light ones rarely replaces anything.
//! Weights halve with each period, so that formerly heavy items make room.

use bytemuck::{Pod, Zeroable};

pub const SLOTS_PER_SET: usize = 16;
/// The ID of a free slot.
const FREE: u64 = 0;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub struct Set {
    period: u64,
    ids: [u64; SLOTS_PER_SET],
    weights: [u64; SLOTS_PER_SET],
}

/// Where the caller keeps what it knows about an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    Known(usize),
    /// The slot had another item, or none.
    Admitted(usize),
    Rejected,
}

/// Adds weight to an item. `id` must be a hash, and `random` return uniformly distributed numbers.
pub fn add(sets: &mut [Set], id: u64, weight: u64, period: u64, random: impl FnOnce() -> u64) -> Placement {
    let number = set_of(sets, id);
    let first = number * SLOTS_PER_SET;
    let set = &mut sets[number];
    set.decay(period);
    if let Some(slot) = set.ids.iter().position(|known| *known == id) {
        set.weights[slot] += weight;
        return Placement::Known(first + slot);
    }
    let slot = (0..SLOTS_PER_SET).min_by_key(|slot| (set.weights[*slot], set.ids[*slot] != FREE)).unwrap_or(0);
    set.weights[slot] += weight;
    if set.ids[slot] != FREE && random() % set.weights[slot].max(1) >= weight {
        return Placement::Rejected;
    }
    set.ids[slot] = id;
    Placement::Admitted(first + slot)
}

pub fn find(sets: &[Set], id: u64) -> Option<usize> {
    let number = set_of(sets, id);
    let slot = sets[number].ids.iter().position(|known| *known == id)?;
    Some(number * SLOTS_PER_SET + slot)
}

/// The slots in use, with the IDs of their items.
pub fn items(sets: &[Set]) -> impl Iterator<Item = (usize, u64)> {
    sets.iter().flat_map(|set| set.ids).enumerate().filter(|(_, id)| *id != FREE)
}

fn set_of(sets: &[Set], id: u64) -> usize {
    (id % sets.len() as u64) as usize
}

impl Set {
    fn decay(&mut self, period: u64) {
        if period <= self.period {
            return;
        }
        let halvings = (period - self.period).min(u64::from(u64::BITS) - 1);
        for weight in &mut self.weights {
            *weight >>= halvings;
        }
        self.period = period;
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use xxhash_rust::xxh3::xxh3_64;

    const WEIGHT: u64 = 10_000;

    fn hash(number: u64) -> u64 {
        xxh3_64(&number.to_le_bytes())
    }

    /// Adds 100,000 items, of which every 50th is `heavy` and the others occur once. Returns how often that was counted, and the admissions.
    fn run_period(sets: &mut [Set], period: u64, heavy: u64) -> (u64, u64) {
        let mut counted = 0;
        let mut admissions = 0;
        for step in period * 100_000..(period + 1) * 100_000 {
            let is_heavy = step % 50 == 0;
            let id = hash(if is_heavy { heavy } else { step });
            let placement = add(sets, id, WEIGHT, period, || hash(!step));
            counted += u64::from(is_heavy && placement != Placement::Rejected);
            admissions += u64::from(matches!(placement, Placement::Admitted(_)));
        }
        (counted, admissions)
    }

    #[test]
    fn each_new_heavy_item_is_found_among_unique_ones() {
        let mut sets = [Set::zeroed(); 32];
        for period in 1..20 {
            let (counted, admissions) = run_period(&mut sets, period, period);
            assert!(counted > 1_000, "only {counted} of 2,000 were counted");
            assert!(admissions < 5_000, "{admissions} admissions");
            assert!(find(&sets, hash(period)).is_some());
        }
    }

    #[test]
    fn a_free_slot_is_used_before_an_idle_one() {
        let mut sets = [Set::zeroed(); 1];
        for number in 0..SLOTS_PER_SET {
            let period = 100 * number as u64;
            assert_eq!(add(&mut sets, hash(period), WEIGHT, period, || u64::MAX), Placement::Admitted(number));
        }
        assert_eq!(items(&sets).count(), SLOTS_PER_SET);
    }
}
