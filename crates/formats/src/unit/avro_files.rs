//! The blocks of Avro files.

use super::*;
use Format::Avro;

const SYNC: &[u8] = b"0123456789abcdef";
const CODECS: [&str; 4] = ["null", "deflate", "snappy", "zstandard"];

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&encode_varint(2 * bytes.len()), bytes].concat()
}

/// Blocks of integers below 64, each with its declared count.
fn file(codec: &str, blocks: &[(usize, &[u8])]) -> Vec<u8> {
    let metadata = ["avro.schema", "\"int\"", "note", "x", "avro.codec", codec].map(|text| sized(text.as_bytes()));
    let mut file = [b"Obj\x01\x06", &metadata.concat()[..], b"\0", SYNC].concat();
    for (count, values) in blocks {
        let mut data = values.iter().map(|value| 2 * value).collect();
        codec.parse::<apache_avro::Codec>().unwrap().compress(&mut data).unwrap();
        file.extend([&encode_varint(2 * count), &sized(&data), SYNC].concat());
    }
    file
}

#[test]
fn empty_blocks_do_not_end_a_file() {
    for codec in CODECS {
        let file = file(codec, &[(0, &[]), (2, &[1, 2]), (0, &[]), (0, &[]), (1, &[3]), (0, &[])]);
        assert_records(Avro, &file, &["1", "2", "3"]);
        assert_records(Avro, &gzip(&file), &["1", "2", "3"]);
    }
}

#[test]
fn a_wrong_record_count_is_an_error() {
    for codec in CODECS {
        for count in [0, 1, 3, 1 << 40] {
            assert_fails(Avro, &file(codec, &[(1, &[1]), (count, &[2, 3]), (1, &[4])]), "invalid Avro data");
        }
    }
}

#[test]
fn a_partial_block_or_trailing_data_is_an_error() {
    let (first, both) = (file("null", &[(1, &[1])]), file("null", &[(1, &[1]), (64, &[2; 64])]));
    (first.len() + 1..both.len()).for_each(|length| assert_fails(Avro, &both[..length], "truncated"));
    assert_fails(Avro, &first.repeat(2), "invalid Avro data");
}

#[test]
fn blocks_count_toward_the_memory_limit() {
    for codec in CODECS {
        assert_exceeds_memory(Avro, &file(codec, &[(MEMORY_LIMIT, &vec![0; MEMORY_LIMIT])]));
    }
}

#[test]
fn values_without_bytes_and_endless_nesting_are_errors() {
    let decode = |schema: &str, datum: &[u8]| crate::avro::AvroSchema::parse(schema, &[]).unwrap().to_record(datum);
    let nulls = r#"{"type": "array", "items": "null"}"#;
    assert!(decode(nulls, &[4, 0]).is_ok());
    assert!(decode(nulls, &[&encode_varint(1 << 60)[..], &[0]].concat()).is_err());
    assert!(decode(r#"{"type": "record", "name": "r", "fields": [{"name": "f", "type": "r"}]}"#, &[]).is_err());
}

/// Dead letters store records, and a restored dump can contain anything.
#[test]
fn damaged_records_are_read_without_panic() {
    let schema = r#"{"type": "record", "name": "r", "fields": [
        {"name": "id", "type": {"type": "int", "connect.name": "io.debezium.time.Date"}},
        {"name": "customer_name", "type": {"type": "map", "values": {"type": "array", "items": "bytes"}}}]}"#;
    let datum = b"\x02\x06\x02b\0\x02a\0\x02a\x02\x02x\0\0";
    let record = crate::avro::AvroSchema::parse(schema, &[]).unwrap().to_record(datum).unwrap();
    let layout = Layout::json(false).of_records(None);
    assert_eq!(&*layout.display(&record), br#"{"id":1,"customer_name":{"a":["\\x78"],"b":[]}}"#);
    for at in 0..record.len() {
        for byte in 0..=u8::MAX {
            let mut damaged = record.clone();
            damaged[at] = byte;
            for message in [&damaged[..], &damaged[..=at]] {
                layout.display(message);
                let _ = parse(&customers(), &layout, message);
            }
        }
    }
}
