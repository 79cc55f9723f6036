//! Plain vectors, all-NULL vectors, and changes of codec within a column.

use super::*;

properties!(incompressible_values, dictionary_too_large, only_nulls, changing_codecs);

fn incompressible_values(random: &Random) {
    for len in [3, 6, 12, 16, 64] {
        let values = column_of(random.pick(&random.row_counts()), |_| random.bytes(len.into()));
        check_codec(random, ColumnType::fixed(len, Order::Bytes), &values, Encoding::Plain);
    }
    for align in [1, 2, 4, 8] {
        // With 60 bytes of content, a long header starts with a zero byte, like padding.
        let values =
            column_of(random.within(150..250), |_| random.varlena(&random.bytes(random.pick(&[0, 60, 61, 126, 127]))));
        check_codec(random, ColumnType::varlena(align, Order::Bytes), &values, Encoding::Plain);
    }
    let values = column_of(MAX_VECTOR_ROWS, |_| format!("{}\0", random.bits(30)).into_bytes());
    check_codec(random, CSTRING, &values, Encoding::Plain);
}

fn dictionary_too_large(random: &Random) {
    check_codec(random, TEXT, &column_of(40, |row| varlena(&[row as u8 / 2], false)), Encoding::Plain);
}

fn only_nulls(random: &Random) {
    for column in [BIGINT, DOUBLE, NUMERIC, TEXT, UUID, CSTRING] {
        let stored = check_column(random, column, &vec![None; 1025], MAX_VECTOR_ROWS, random.pick(&COMPRESSIONS));
        assert!(stored.iter().all(|stored| stored.bytes.is_empty()));
    }
}

/// A recycled vector must keep nothing of its previous codec.
fn changing_codecs(random: &Random) {
    for column in [TEXT, UUID] {
        let value = |row: usize| {
            let content = match row / 100 {
                1 | 6 => random.bytes(16),
                4 => return None,
                _ => vec![random.bits(2) as u8; 16],
            };
            let value = match column {
                UUID => content,
                _ if row < 100 => random.varlena(&content),
                _ => varlena(&content, false),
            };
            (row % 200 != 107 && row != 207).then_some(value)
        };
        let stored = check_column(random, column, &(0..700).map(value).collect(), 100, COMPRESSIONS[2]);
        let dictionaries: Vec<_> =
            (0..7).filter(|index| stored[*index].entry.encoding == Encoding::Dictionary).collect();
        assert_eq!(dictionaries, [0, 3, 5]);
    }
}
