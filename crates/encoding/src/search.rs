//! Binary search from an initial guess. Single-row statements run with a cold CPU cache, so every probe is a cache
//! miss.

use std::ops::Range;

/// The first place of which something is not true; it must be true of all before. `None` if `holds` gives that.
#[inline]
pub fn first_not(places: Range<usize>, guess: Option<usize>, holds: impl Fn(usize) -> Option<bool>) -> Option<usize> {
    let Range { start: mut low, end: mut high } = places;
    let (mut next, mut step) = (guess.map(|guess| guess.min(high.saturating_sub(1))), 1);
    while low < high {
        // Steps grow until one has gone too far.
        next = next.filter(|place| (low..high).contains(place));
        let place = next.unwrap_or_else(|| low.midpoint(high));
        if holds(place)? {
            (low, next) = (place + 1, next.and_then(|place| place.checked_add(step)));
        } else {
            (high, next) = (place, next.and_then(|place| place.checked_sub(step)));
        }
        step = step.saturating_mul(4);
    }
    Some(low)
}

/// As [`slice::partition_point`], for items whose keys are spread about evenly from 0 to `last`, where the one that is sought is `key`.
#[inline]
pub fn among_even<T>(items: &[T], key: u64, last: u64, holds: impl Fn(&T) -> bool) -> usize {
    let guess = key.checked_mul(items.len() as u64).map(|scaled| (scaled / last.saturating_add(1)) as usize);
    first_not(0..items.len(), guess, |place| items.get(place).map(&holds)).unwrap_or(items.len())
}

#[cfg(test)]
mod unit {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn no_guess_changes_the_answer() {
        for (start, end) in [(0, 0), (2, 1), (1, 1), (1, 2), (2, 3), (0, 70), (2, 300)] {
            for answer in start..=end.max(start) {
                for guess in (0..end + 3).chain([usize::MAX]).map(Some).chain([None]) {
                    let looks = Cell::new(0);
                    let found = first_not(start..end, guess, |place| {
                        looks.set(looks.get() + 1);
                        (start..end).contains(&place).then_some(place < answer)
                    });
                    assert_eq!(found, Some(answer), "{start}..{end} from {guess:?}");
                    assert!(looks.get() <= if guess == Some(answer) { 2 } else { 14 }, "{answer} from {guess:?}");
                }
            }
        }
    }

    #[test]
    fn keys_need_not_be_even() {
        let keys: Vec<u64> = (0..60).map(|bit| 1 << bit).chain([u64::MAX]).collect();
        for key in keys.iter().flat_map(|key| [key - 1, *key, key.saturating_add(1)]) {
            for last in [0, 1 << 20, u64::MAX] {
                assert_eq!(among_even(&keys, key, last, |it| *it <= key), keys.partition_point(|it| *it <= key));
            }
        }
    }
}
