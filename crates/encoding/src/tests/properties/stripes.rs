//! Writes a column as a stripe and checks each stored vector against the input.

use std::collections::HashSet;

use super::super::{stripe, write_seekable, write_with_filters};
use super::read_paths::Reader;
use super::*;

/// A vector as it was stored.
pub struct Stored {
    pub entry: VectorEntry,
    pub bytes: Vec<u8>,
}

/// Checks one vector of non-NULL values that must get `encoding`, then variants with NULLs and block compression.
/// Returns the payload of the original, for assertions about the codec's own choices.
pub fn check_codec(random: &Random, column: ColumnType, values: &Values, encoding: Encoding) -> Vec<u8> {
    let rows = values.len();
    let check = |values: &Values| {
        let stored = check_stripe(random, column, values, rows, Compression::None).0.remove(0);
        assert_eq!(stored.entry.encoding, encoding, "{column:?}, {rows} rows");
        malformed::check_damage(random, column, &stored);
        stored.bytes
    };
    let payload = check(values);
    let mut values = values.clone();
    for row in [0, random.within(0..rows), rows - 1] {
        values[row] = None;
    }
    check(&values);
    // Many NULLs or block compression may make another codec the smallest.
    let percent = random.pick(&[0, 10, 50, 95]);
    values.iter_mut().filter(|_| random.within(0..100) < percent).for_each(|value| *value = None);
    check_column(random, column, &values, rows, random.pick(&COMPRESSIONS));
    payload
}

/// Checks a column, then re-encodes the decoded rows as a merge does: without deleted rows and with new vector boundaries.
pub fn check_column(
    random: &Random,
    column: ColumnType,
    values: &Values,
    vector_rows: usize,
    compression: Compression,
) -> Vec<Stored> {
    let (stored, mut decoded) = check_stripe(random, column, values, vector_rows, compression);
    if matches!(column.physical, Physical::Varlena { .. }) {
        check_seekable(random, column, values, vector_rows, compression);
    }
    decoded.retain(|_| !random.one_in(10));
    if !decoded.is_empty() {
        let vector_rows = decoded.len().div_ceil(random.pick(&[1, 2, MAX_VECTORS_WITHOUT + 2]));
        check_stripe(random, column, &decoded, vector_rows.min(MAX_VECTOR_ROWS), random.pick(&COMPRESSIONS));
    }
    stored
}

/// Checks a column with the encodings of version 0.6.0.
pub fn check_seekable(
    random: &Random,
    column: ColumnType,
    values: &Values,
    vector_rows: usize,
    compression: Compression,
) -> Vec<Stored> {
    let (stored, _) =
        check_written(random, column, values, vector_rows, |table, limits| write_seekable(table, compression, limits));
    let is_new = |stored: &&Stored| matches!(stored.entry.encoding, Encoding::SeekableFsst | Encoding::Digits);
    stored.iter().filter(is_new).take(1).for_each(|stored| malformed::check_damage(random, column, stored));
    stored
}

/// Returns the stored vectors and the decoded values.
fn check_stripe(
    random: &Random,
    column: ColumnType,
    values: &Values,
    vector_rows: usize,
    compression: Compression,
) -> (Vec<Stored>, Values) {
    check_written(random, column, values, vector_rows, |table, limits| write_with_filters(table, compression, limits))
}

fn check_written(
    random: &Random,
    column: ColumnType,
    values: &Values,
    vector_rows: usize,
    write: impl Fn(&Table, Limits) -> Result<Finished>,
) -> (Vec<Stored>, Values) {
    let table =
        Table { types: vec![column], columns: vec![values.clone()], numbers: (0..values.len() as u64).collect() };
    let limits = Limits { vector_rows, ..Limits::default() };
    let (bytes, offset, len) = stripe(&write(&table, limits).unwrap());
    let (mut source, mut scratch) = (MemorySource(&bytes), AlignedBuf::new());
    let footer = read_footer(&mut source, offset, len, &mut scratch).unwrap();
    let directory = read_directory(&mut source, &footer, 0, &mut scratch).unwrap();
    assert_eq!(directory.entries().len(), values.len().div_ceil(vector_rows));

    let (mut reader, mut stored, mut decoded) = (Reader::default(), vec![], vec![]);
    for (entry, input) in directory.entries().iter().zip(values.chunks(vector_rows)) {
        decoded.extend(reader.check(random, column, entry, &bytes, input));
        let bytes = bytes[entry.offset as usize..][..entry.stored_len as usize].to_vec();
        stored.push(Stored { entry: *entry, bytes });
    }

    check_filter(&mut source, &footer, 0, &mut scratch).unwrap();
    for value in decoded.iter().flatten().step_by(16) {
        if let Some(hash) = equality_hash(column.order, column.physical, value) {
            assert!(may_have(&mut source, &footer, 0, hash, &mut scratch).unwrap());
        }
    }
    let statistics = read_statistics(&mut source, &footer, 0, &mut scratch, &mut Decoder::default()).unwrap();
    if let Some(ColumnStatistics { sample, .. }) = statistics {
        let normalize = |value: &[u8]| if column == NUMERIC { numerics::normalize(value) } else { value.to_vec() };
        let input: HashSet<_> = values.iter().flatten().map(|value| normalize(value)).collect();
        assert!((0..sample.len()).filter_map(|row| sample.get(row)).all(|value| input.contains(&normalize(value))));
    }
    (stored, decoded)
}
