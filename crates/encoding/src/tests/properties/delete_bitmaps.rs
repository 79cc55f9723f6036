//! Delete bitmaps, stored as bits or as runs.

use super::*;

properties!(bits_and_runs);

const KIND_OFFSET: usize = 6;
const BITS: u8 = 0;
const RUNS: u8 = 1;

fn bits_and_runs(random: &Random) {
    for rows in [1024, random.within(80..128) as u32 * 8 + 1] {
        for kind in [BITS, RUNS] {
            let run = random.within(130..200) as u32;
            let is_deleted = |row: &u32| if kind == BITS { random.one_in(2) } else { row / run % 2 == 1 };
            let deleted: Vec<_> = (0..rows).filter(is_deleted).collect();
            let mut bitmap = DeleteBitmap::full(rows).unwrap();
            (0..rows + 64).for_each(|row| assert_eq!(bitmap.remove(row), row < rows));
            deleted.iter().for_each(|row| assert!(bitmap.insert(*row).unwrap()));
            assert!(bitmap.insert(rows).is_err());
            let encoded = bitmap.encode().unwrap();
            assert_eq!(encoded[KIND_OFFSET], kind);

            let decoded = DeleteBitmap::parse(&encoded, rows).unwrap();
            assert_eq!((decoded.rows(), decoded.count()), (rows, deleted.len() as u32));
            assert_eq!(decoded.iter().collect::<Vec<_>>(), deleted);
            (0..=rows).for_each(|row| assert_eq!(decoded.contains(row), deleted.binary_search(&row).is_ok()));
            for range in [0..rows, random.within(1..64) as u32..random.within(64..600) as u32] {
                let expected: Vec<_> =
                    deleted.iter().filter(|row| range.contains(row)).map(|row| (row - range.start) as usize).collect();
                assert_eq!(decoded.count_in(range.clone()) as usize, expected.len());
                assert_eq!(decoded.selection(range).iter().collect::<Vec<_>>(), expected);
            }
            check_damage(&encoded, rows);
        }
    }
}

/// Damage is rejected even under a valid checksum.
fn check_damage(encoded: &[u8], rows: u32) {
    let reject = |parts: &[&[u8]]| {
        let mut block = parts.concat();
        assert!(DeleteBitmap::parse(&block, rows).is_err());
        bytes::seal(&mut block, 0).unwrap();
        assert!(DeleteBitmap::parse(&block, rows).is_err());
    };
    let body = &encoded[..encoded.len() - bytes::CHECKSUM_LEN];
    (0..body.len()).for_each(|len| reject(&[&body[..len]]));
    // The header and the last byte.
    (0..15).chain([body.len() - 1]).for_each(|at| reject(&[&body[..at], &[body[at] ^ 0x80], &body[at + 1..]]));
    reject(&[body, &[0, 0]]);
    reject(&[body, &[0, 0xff, 0x7f]]);
}
