//! The variable-length integers of Avro, Thrift and Parquet.

use super::require;
use std::io::{self, Read};

const CORRUPT: &str = "the file is truncated or corrupt";

pub fn skip(input: &mut dyn Read, length: u64) -> io::Result<()> {
    require(io::copy(&mut input.take(length), &mut io::sink())? == length, CORRUPT)
}

pub fn byte(input: &mut dyn Read) -> io::Result<u8> {
    let mut byte = [0];
    require(input.read(&mut byte)? == 1, CORRUPT).map(|()| byte[0])
}

pub fn varint(input: &mut dyn Read) -> io::Result<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = byte(input)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(io::Error::other(CORRUPT))
}

pub fn zigzag(input: &mut dyn Read) -> io::Result<i64> {
    varint(input).map(|value| (value >> 1).cast_signed() ^ -(value & 1).cast_signed())
}
