//! The encodings for lookups: when they are chosen, what they cost, and that a damaged wide value is noticed.

use super::*;
use crate::summaries::sketch::mix;

const ROWS: usize = 4 * MAX_VECTOR_ROWS;
const ZSTD: Compression = Compression::Zstd { level: 3 };

fn table(rows: usize, value: impl Fn(u64) -> Option<Vec<u8>>) -> Table {
    Table {
        types: vec![ColumnType::varlena(8, Order::None)],
        columns: vec![(0..rows as u64).map(|row| value(row).map(|content| varlena(&content, false))).collect()],
        numbers: (0..rows as u64).collect(),
    }
}

fn noise(row: u64, len: u64) -> Vec<u8> {
    (0..len).map(|byte| mix(row << 16 | byte) as u8).collect()
}

/// The stripe and its vectors, once it has been read back.
fn stored(table: &Table, compression: Compression) -> (Vec<u8>, Vec<VectorEntry>) {
    let (bytes, offset, len) = stripe(&write_seekable(table, compression, Limits::default()).unwrap());
    let entries = std::cell::RefCell::new(Vec::new());
    assert!(read(&bytes, offset, len, |_, _, entry| entries.borrow_mut().push(*entry)).unwrap() == *table);
    (bytes, entries.into_inner())
}

#[test]
fn encodings_for_lookups_cost_little_space() {
    let codes = table(ROWS, |row| (row % 50 > 0).then(|| format!("{:016x}", mix(row)).into_bytes()));
    let addresses = table(ROWS, |row| Some(format!("https://example.com/catalog/items/{row}/reviews").into_bytes()));
    let embeddings = table(ROWS, |row| (row % 9 > 0).then(|| noise(row, 400)));
    let documents = table(ROWS, |row| Some(noise(row, 20).repeat(40)));
    for (table, expected) in [
        (&codes, Encoding::SeekableFsst),
        (&addresses, Encoding::Plain),
        (&embeddings, Encoding::Wide),
        (&documents, Encoding::Plain),
    ] {
        let (bytes, entries) = stored(table, ZSTD);
        assert_eq!(entries.last().unwrap().encoding, expected);
        let before = write(table, ZSTD, Limits::default()).unwrap().summary.len as usize;
        assert!(bytes.len() * 100 <= before * 105, "{expected:?}: {} bytes instead of {before}", bytes.len());
    }
    assert_eq!(stored(&addresses, Compression::None).1[0].encoding, Encoding::SeekableFsst);
    assert_eq!(stored(&documents, Compression::None).1[0].encoding, Encoding::Wide);
}

#[test]
fn a_damaged_byte_never_gives_another_wide_value() {
    let table = table(6, |row| (row != 2).then(|| noise(row, if row == 4 { 5 } else { 377 + row })));
    let (bytes, entries) = stored(&table, Compression::None);
    let entry = entries[0];
    assert_eq!(entry.encoding, Encoding::Wide);
    let bitmap = 8;
    for position in bitmap..entry.stored_len as usize {
        let mut damaged = bytes.clone();
        damaged[position] ^= 1 << (position % 8);
        let mut failures = 0;
        for (row, expected) in table.columns[0].iter().enumerate() {
            match read_wide_value(&mut MemorySource(&damaged), 8, &entry, row, &mut AlignedBuf::new()) {
                Ok(value) => assert_eq!(value, expected.as_deref(), "byte {position}, row {row}"),
                Err(_) => failures += 1,
            }
        }
        assert!((1..=2).contains(&failures), "byte {position}");
    }
}
