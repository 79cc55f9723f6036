//! The end of compressed and UTF-16 text.

use super::*;

fn gzip_and_zstd_members() -> [Vec<Vec<u8>>; 2] {
    let parts = ["", "{\"a\":1}\n{\"a\"", "", "", ":2}\n", ""].map(str::as_bytes);
    let skippable = b"\x5a\x2a\x4d\x18\x03\0\0\0abc".to_vec();
    let frames = parts.iter().flat_map(|part| [skippable.clone(), zstd::encode_all(*part, 1).unwrap()]);
    [parts.map(gzip).into(), frames.collect()]
}

#[test]
fn empty_members_and_skippable_frames_do_not_end_a_file() {
    for members in gzip_and_zstd_members() {
        assert_eq!(messages(Format::Json, &members.concat(), 0).0, ["{\"a\":1}\n", "{\"a\":2}\n"]);
        assert_eq!(messages(Format::Json, &members.concat(), 8).0, ["{\"a\":2}\n"]);
    }
}

#[test]
fn a_partial_member_or_trailing_data_is_an_error() {
    for members in gzip_and_zstd_members() {
        let cuts = members.iter().flat_map(|member| (1..member.len()).map(|length| &member[..length]));
        for tail in cuts.chain([&b"{\"a\":3}\n"[..]]) {
            assert_fails(Format::Json, &[&members.concat(), tail].concat(), "could not decompress");
        }
    }
}

#[test]
fn half_a_code_unit_is_not_dropped() {
    for (text, expected) in [("id\n1\n23", ["1|DEFAULT", "rejected"]), ("id\n7\n2", ["7|DEFAULT", "rejected"])] {
        let utf16: String = text.chars().flat_map(|character| [character, '\0']).collect();
        assert_eq!(csv(&utf16[..utf16.len() - 1]), expected);
    }
}
