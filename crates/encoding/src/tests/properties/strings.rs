//! FSST and its symbol tables.

use super::*;

properties!(every_header_and_length, changing_vocabulary, constant_strings, marginal_savings, small_memory_limit);

fn vocabulary(random: &Random) -> Vec<Vec<u8>> {
    (0..16).map(|word| random.bytes(1 + word % 8)).collect()
}

/// Words with occasional stray bytes, which need escapes. One of them is the escape code itself.
fn sentence(random: &Random, words: &[Vec<u8>], len: usize) -> Vec<u8> {
    let mut content = vec![];
    while content.len() < len {
        content.extend(&words[random.within(0..words.len())]);
        content.extend(random.one_in(30).then(|| random.pick(&[0xff, random.bits(8) as u8])));
    }
    content.truncate(len);
    content
}

/// Lengths lie around the decoder's 64-byte copy and the limit of a short header.
fn every_header_and_length(random: &Random) {
    for (align, order) in [(1, Order::None), (2, Order::Bytes), (4, Order::Bytes), (8, Order::Padded)] {
        let words = vocabulary(random);
        let values = column_of(random.pick(&random.row_counts()), |_| {
            let len = random.pick(&[0, 20, 60, 63, 64, 65, 126, 127, random.within(1..300)]);
            random.varlena(&sentence(random, &words, len))
        });
        check_codec(random, ColumnType::varlena(align, order), &values, Encoding::Fsst);
    }
}

/// The encoder reuses symbols, retrains when they stop fitting, and backs off when retraining does not help.
fn changing_vocabulary(random: &Random) {
    let vocabularies = [vocabulary(random), vocabulary(random)];
    let values = column_of(1600, |row| {
        let (words, noise) = [(0, 0), (0, 0), (1, 0), (1, 4), (1, 8), (1, 12), (1, 16), (1, 20)][row / 200];
        varlena(&[sentence(random, &vocabularies[words], 80 - noise), random.bytes(noise)].concat(), false)
    });
    let stored = check_column(random, TEXT, &values, 200, Compression::None);
    assert!(stored[..4].iter().all(|stored| stored.entry.encoding == Encoding::Fsst));
}

/// Constant and empty strings reach FSST only while the writer backs off from dictionaries, so this calls it directly.
fn constant_strings(random: &Random) {
    let values = column_of(1200, |row| varlena(&vec![b'a'; [64, 9, 1, 0][row / 300]], true));
    let mut encoder = fsst::FsstEncoder::default();
    let (mut lessons, mut scratch) = Default::default();
    for values in values.chunks(300) {
        let data: Vec<u8> = values.iter().flatten().flatten().copied().collect();
        let ends: Vec<_> = (1..=300).map(|row| row * data.len() as u32 / 300).collect();
        let column = ColumnType::varlena(1, Order::None);
        let source = encode::Source { column, rows: 300, null_count: 0, data: &data, ends: &ends, nulls: &[] };
        assert!(encoder.encode(&source, &[], usize::MAX, &mut lessons, &mut scratch).unwrap());
        let entry = malformed::entry_for(Encoding::Fsst, 300, &encoder.payload);
        read_paths::Reader::default().check(random, column, &entry, &encoder.payload, values);
    }
}

/// In a small vector the codes are short enough, but not together with their symbol table.
fn marginal_savings(random: &Random) {
    let values = column_of(30, |_| varlena(&random.bytes(10), false));
    check_codec(random, TEXT, &values, Encoding::Plain);
}

/// The encoder frees buffers above the vector size limit between vectors.
fn small_memory_limit(random: &Random) {
    let words = vocabulary(random);
    let values = column_of(3, |_| varlena(&sentence(random, &words, 5000), true));
    let table = Table { types: vec![TEXT], columns: vec![values], numbers: vec![0, 1, 2] };
    for compression in COMPRESSIONS {
        let limits = Limits { vector_bytes: 100, ..Limits::default() };
        let (bytes, offset, len) = tests::stripe(&tests::write(&table, compression, limits).unwrap());
        let decoded = tests::read(&bytes, offset, len, |_, _, entry| {
            assert!(compression != Compression::None || entry.encoding == Encoding::Fsst);
        });
        assert_eq!(decoded.unwrap(), table);
    }
}
