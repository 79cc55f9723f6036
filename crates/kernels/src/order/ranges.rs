//! Splits a sort key's domain into ranges that can be scanned in sort order.

use super::SortKey;
use orochi_encoding::Zone;

/// How many times more rows the next range has.
const GROWTH: f64 = 32.0;

/// Ranges of a key's values, ends included, the first in order first. Together they are all values. The first one has `wanted` rows if every row of `zones`, each of
/// which has so many, counts; the next ones have more and more.
pub fn ranges(key: &SortKey, mut zones: Vec<(Zone, u32)>, wanted: f64) -> Vec<Zone> {
    // By the end that comes last: all rows of a zone come before those of a range that begins behind it.
    zones.sort_unstable_by_key(|(zone, _)| if key.descending { u64::MAX - zone.min } else { zone.max });
    let all: f64 = zones.iter().map(|(_, rows)| f64::from(*rows)).sum();
    let (mut found, mut rest) = (Vec::new(), Zone { min: 0, max: u64::MAX });
    let (mut rows, mut next) = (0.0, wanted);
    for (zone, count) in zones {
        rows += f64::from(count);
        if rows < next {
            continue;
        }
        // What is left is not worth another look at the table.
        if rows > all / 2.0 {
            break;
        }
        let cut = match key.descending {
            true => zone.min.checked_sub(1).map(|max| (Zone { min: zone.min, ..rest }, Zone { max, ..rest })),
            false => zone.max.checked_add(1).map(|min| (Zone { max: zone.max, ..rest }, Zone { min, ..rest })),
        };
        let Some((range, left)) = cut.filter(|(range, left)| range.min <= range.max && left.min <= left.max) else {
            continue;
        };
        found.push(range);
        rest = left;
        next = rows * GROWTH;
    }
    found.push(rest);
    found
}

#[cfg(test)]
mod unit {
    use super::super::KeyOrder;
    use super::*;
    use crate::batch::Kind;
    use orochi_encoding::Order;

    fn divided(descending: bool, zones: &[(u64, u64)], wanted: f64) -> Vec<(u64, u64)> {
        let way = KeyOrder::Exact(Order::Signed);
        let key = SortKey { number: 0, way, kind: Kind::Word(8), descending, nulls_first: false };
        let zones = zones.iter().map(|(min, max)| (Zone { min: *min, max: *max }, 1000)).collect();
        ranges(&key, zones, wanted).iter().map(|range| (range.min, range.max)).collect()
    }

    #[test]
    fn the_first_rows_come_first() {
        let zones: Vec<(u64, u64)> = (1..=100).map(|n| (n * 10, n * 10 + 9)).collect();
        assert_eq!(divided(false, &zones, 10.0), [(0, 19), (20, 329), (330, u64::MAX)]);
        assert_eq!(divided(true, &zones, 10.0), [(1000, u64::MAX), (690, 999), (0, 689)]);
        // Of zones that are all the same, none comes first.
        assert_eq!(divided(true, &[(5, 9); 50], 1500.0), [(5, u64::MAX), (0, 4)]);
        assert_eq!(divided(false, &[(0, u64::MAX); 50], 10.0), [(0, u64::MAX)]);
        assert_eq!(divided(true, &[], 10.0), [(0, u64::MAX)]);
        assert_eq!(divided(true, &zones, 1e9), [(0, u64::MAX)]);
    }
}
