//! Row-number blocks.

use super::*;
use crate::stripe::row_numbers::{RowBlockEntry, encode_block};

properties!(every_numbering, malformed_blocks);

fn every_numbering(random: &Random) {
    for (step, shuffled) in [(1, false), (3, false), (1000, false), (1, true), (1000, true)] {
        let (first, rows) = (1 + random.bits(40), random.within(1100..1300));
        let mut numbers: Vec<_> = (0..rows).map(|row| first + (row * step + random.within(0..step)) as u64).collect();
        (1..rows).filter(|_| shuffled).for_each(|row| numbers.swap(row, random.within(0..row)));
        let table = Table { types: vec![], columns: vec![], numbers };
        let (bytes, offset, len) = tests::stripe(&tests::write(&table, Compression::None, Limits::default()).unwrap());
        let (mut source, mut scratch) = (MemorySource(&bytes), AlignedBuf::new());
        let footer = read_footer(&mut source, offset, len, &mut scratch).unwrap();
        assert_eq!(footer.is_increasing(), !shuffled);
        for (vector, numbers) in table.numbers.chunks(MAX_VECTOR_ROWS).enumerate() {
            let block = read_row_block(&mut source, &footer, vector, &mut scratch).unwrap();
            assert_eq!(matches!(block, RowBlock::Consecutive { .. }), step == 1 && !shuffled);
            assert_eq!(block.iter().collect::<Vec<_>>(), numbers);
            assert_eq!((block.get(numbers.len()), block.find(0), block.find(u64::MAX)), (None, None, None));
            for index in [0, random.within(0..numbers.len()), numbers.len() - 1] {
                let position = Position { vector: vector as u32, index: index as u16 };
                assert_eq!(tests::find_row(&mut source, &footer, numbers[index]).unwrap(), Some(position));
            }
        }
    }
}

fn malformed_blocks(random: &Random) {
    let (first, mut block) = (random.bits(40), vec![]);
    assert!(encode_block(&[first, first + (1 << 32)], &mut Default::default(), &mut vec![]).is_err());
    let entry = encode_block(&[first + 9, first], &mut Default::default(), &mut block).unwrap();
    assert!(RowBlock::decode(&entry, 2, false, &block).is_ok());
    assert!(RowBlock::decode(&entry, 2, true, &block).is_err());
    assert!(RowBlock::decode(&RowBlockEntry { span: 8, ..entry }, 2, false, &block).is_err());
    for damaged in [&block[..2], &[&block[..], &[0]].concat()] {
        assert!(matches!(RowBlock::decode(&entry, 2, false, damaged), Err(EncodingError::Checksum { .. })));
        assert!(
            RowBlock::decode(&RowBlockEntry { checksum: bytes::checksum(damaged), ..entry }, 2, false, damaged)
                .is_err()
        );
    }
}
