//! Error branches of the decoders: malformed payloads under a valid checksum.

use super::stripes::Stored;
use super::*;
use crate::codecs::compress::Method;

/// A directory entry for an uncompressed payload without NULLs.
pub fn entry_for(encoding: Encoding, rows: u16, payload: &[u8]) -> VectorEntry {
    let (len, checksum) = (payload.len() as u32, bytes::checksum(payload));
    VectorEntry {
        offset: 0,
        stored_len: len,
        raw_len: len,
        rows,
        null_count: 0,
        encoding,
        compression: Method::None,
        checksum,
        zone: None,
    }
}

/// A truncated or extended payload is an error. One with a flipped bit is an error or has a value for every non-NULL row.
pub fn check_damage(random: &Random, column: ColumnType, Stored { entry, bytes }: &Stored) {
    let mut decoder = Decoder::default();
    let mut decode = |payload: &[u8]| {
        let mut damaged =
            VectorEntry { null_count: entry.null_count, ..entry_for(entry.encoding, entry.rows, payload) };
        if entry.compression != Method::None {
            (damaged.compression, damaged.raw_len) = (entry.compression, entry.raw_len);
        }
        // It may fail or not, but must not panic.
        let _ = ValueDecoder::default().value(column.physical, &damaged, payload, random.within(0..entry.rows.into()));
        decoder.decode(&column, &damaged, payload, MAX_RAW, Vector::default())
    };
    let lens = (0..bytes.len().min(32)).chain((0..8).map(|_| random.within(0..bytes.len())));
    for len in lens.chain([bytes.len() - 1]) {
        assert!(decode(&bytes[..len]).is_err(), "{entry:?} truncated to {len} bytes");
    }
    assert!(decode(&[&bytes[..], &[0]].concat()).is_err(), "{entry:?} with a trailing byte");
    for reach in [4, 32, bytes.len()] {
        let mut flipped = bytes.clone();
        flipped[random.within(0..reach.min(bytes.len()))] ^= 1 << random.bits(3);
        if let Ok(mut vector) = decode(&flipped) {
            vector.finish(&Selection::first(MAX_VECTOR_ROWS)).unwrap();
            assert!((0..vector.len()).all(|row| vector.is_null(row) || vector.get(row).is_some()));
        }
    }
}

#[track_caller]
fn reject_entry(column: ColumnType, entry: VectorEntry, payload: &[u8], message: &str) {
    let error = Decoder::default().decode(&column, &entry, payload, 1000, Vector::default()).unwrap_err();
    assert!(error.to_string().contains(message), "{payload:?}: {error}");
}

/// Rejects the payload of a vector with two rows.
#[track_caller]
fn reject(column: ColumnType, encoding: Encoding, payload: &[u8], message: &str) {
    reject_entry(column, entry_for(encoding, 2, payload), payload, message);
}

#[test]
fn integer_payloads() {
    let reject = |payload: &[u8], message| reject(BIGINT, Encoding::Integers, payload, message);
    reject(&[5], "unrecognized code");
    reject(&[0, 65, 0], "bit width");
    reject(&[0, 0x80, 0, 3], "patch count");
    reject(&[0, 0x80, 0, 1, 2, 0], "patch");
    reject(&[0, 0x81, 0, 0], "truncated");
    reject(&[&[0, 0x80, 0, 1][..], &[0xff; 10], &[0, 0]].concat(), "64 bits");
    reject(&[&[0, 0x80, 0, 1, 0][..], &[0x80; 10], &[0]].concat(), "64 bits");
    reject(&[3, 0], "list length");
    reject(&[3, 1, 0, 0, 0, 4], "run extends");
    reject(&[3, 1, 0, 0, 0, 0], "runs do not cover");
    reject(&[4, 1, 0, 0, 0, 2], "dictionary code");
}

#[test]
fn float_payloads() {
    reject(DOUBLE, Encoding::Alp, &[23, 0], "exponents");
    reject(DOUBLE, Encoding::Alp, &[1, 1], "exponents");
    reject(DOUBLE, Encoding::Alp, &[0, 0, 3], "exception count");
    reject(DOUBLE, Encoding::Alp, &[&[0, 0, 1, 2][..], &[0; 11]].concat(), "exception");
    reject(DOUBLE, Encoding::AlpRd, &[7, 1], "split width");
    reject(DOUBLE, Encoding::AlpRd, &[8, 9], "split width");
}

#[test]
fn variable_length_payloads() {
    reject(NUMERIC, Encoding::Decimal, &[19, 0], "decimal scale");
    reject(NUMERIC, Encoding::Decimal, &[0, 19], "decimal scale");
    reject(TEXT, Encoding::Dictionary, &[1, 0, 2, 3], "dictionary code");
    reject(TEXT, Encoding::Dictionary, &[0x81, 0x08, 0, 0], "dictionary code");
    // A TOAST pointer, a length below that of the header, a misaligned header, and padding past the end.
    for payload in [&[3, 1][..], &[4, 0, 0, 0], &[3, 16, 0, 0, 0], &[3, 0]] {
        reject(TEXT, Encoding::Plain, payload, "length");
    }
    assert_eq!((next_value(UUID.physical, &[0; 16], 0), next_value(Physical::CString, &[], 1)), (None, None));
    assert_eq!(value_at(TEXT.physical, &[]), None);
    let pointer = |tag| [&[1, tag][..], &[0; 20]].concat();
    assert_eq!(value_at(TEXT.physical, &pointer(18)).map(<[u8]>::len), Some(18));
    assert_eq!(value_at(TEXT.physical, &pointer(1)), None);
}

#[test]
fn fsst_payloads() {
    reject(TEXT, Encoding::Fsst, &[0xff; 8], "too many symbols");
    // After a table with one symbol come constant frames of header kinds and lengths, then the codes.
    let table = [1, 0, 0, 0, 0, 0, 0, 0, b'a'];
    let reject = |rest: &[u8], message| reject(TEXT, Encoding::Fsst, &[&table, rest].concat(), message);
    reject(&[], "truncated");
    reject(&[0, 0, 6, 0, 0, 0], "unrecognized varlena header");
    reject(&[0, 0, 0, 0, 0, 0xfe, 1], "header");
    reject(&[0, 0, 2, 0, 0, 0xfe, 0x7f], "limit");
    reject(&[0, 0, 0, 0, 0, 2], "number of codes");
    reject(&[0, 0, 0, 0, 0, 2, 0], "does not match the value lengths");
    reject(&[0, 0, 0, 0, 0, 2, 0, 0, 0, 0], "exceeds the expected length");
    reject(&[0, 0, 0, 0, 0, 2, 0, 1], "undefined symbol");
    reject(&[0, 0, 0, 0, 0, 2, 0, 0xff], "undefined symbol");
}

#[test]
fn entries_that_contradict_their_payload() {
    for encoding in [Encoding::Integers, Encoding::Alp, Encoding::AlpRd, Encoding::Decimal, Encoding::Fsst] {
        reject(UUID, encoding, &[0; 3], "type");
    }
    // As a NULL bitmap, this has one bit, past the last row.
    let payload = 4u64.to_le_bytes();
    let entry = entry_for(Encoding::Plain, 2, &payload);
    for (entry, message) in [
        (VectorEntry { stored_len: 9, ..entry }, "truncated"),
        (VectorEntry { checksum: 0, ..entry }, "checksum"),
        (VectorEntry { raw_len: 1001, ..entry }, "limit"),
        (VectorEntry { raw_len: 9, ..entry }, "stored and raw lengths"),
        (VectorEntry { null_count: 1, ..entry }, "null"),
        (VectorEntry { null_count: 2, rows: 3, ..entry }, "null"),
        (VectorEntry { null_count: 2, encoding: Encoding::Decimal, ..entry }, "null"),
    ] {
        reject_entry(NUMERIC, entry, &payload, message);
    }
    assert!(Method::from_code(3).is_err());
}
