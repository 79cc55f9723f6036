//! Checks Parquet metadata before the `parquet` crate reads it.
//!
//! The crate recurses over the schema and allocates whatever sizes a file declares. A stack overflow or a failed
//! allocation aborts the process, which would restart the whole server.

use super::MAX_NESTING;
use super::blob::{Blob, Cursor};
use parquet::errors::Result;
use parquet::file::reader::{ChunkReader, Length};
use std::io::{self, BufReader, Read};
use std::sync::Arc;

const MAX_FOOTER_BYTES: u64 = 32 << 20;
const MAX_PAGE_BYTES: i64 = 256 << 20;
const MAX_PAGE_VALUES: i64 = 64 << 20;
/// The footer's length and the magic number.
const TRAILER_BYTES: u64 = 8;

// Paths of field IDs in parquet.thrift, from FileMetaData and from PageHeader.
const SCHEMA_NAME: &[i64] = &[2, 4];
const SCHEMA_CHILDREN: &[i64] = &[2, 5];
const UNCOMPRESSED_SIZE: &[i64] = &[2];
const COMPRESSED_SIZE: &[i64] = &[3];
const DATA_VALUES: &[i64] = &[5, 1];
const DICTIONARY_VALUES: &[i64] = &[7, 1];
const DATA_V2_VALUES: &[i64] = &[8, 1];

pub fn require(condition: bool, problem: &str) -> io::Result<()> {
    if condition { Ok(()) } else { Err(io::Error::other(problem)) }
}

#[derive(Clone)]
pub struct CheckedFile {
    blob: Arc<dyn Blob>,
    footer_start: u64,
}

impl CheckedFile {
    pub fn new(blob: Arc<dyn Blob>) -> io::Result<Self> {
        let footer_end = blob.size().saturating_sub(TRAILER_BYTES);
        let [a, b, c, d, b'P', b'A', b'R', b'1'] = blob.read_range(footer_end, TRAILER_BYTES as usize)?[..] else {
            return Err(io::Error::other("no Parquet footer: the file is truncated, encrypted or in another format"));
        };
        let length = u64::from(u32::from_le_bytes([a, b, c, d]));
        require(length <= footer_end.min(MAX_FOOTER_BYTES), "Parquet footer is corrupt or larger than 32 MB")?;
        let footer = blob.read_range(footer_end - length, length as usize)?;
        // The schema is a list in depth-first order. These are the children that each open group still expects.
        let mut expected: Vec<i64> = Vec::new();
        walk(&mut &footer[..], STRUCT, &mut Vec::new(), &mut |path, value| {
            if path == SCHEMA_NAME {
                while expected.pop_if(|children| *children == 0).is_some() {}
                expected.last_mut().into_iter().for_each(|children| *children -= 1);
            } else if path == SCHEMA_CHILDREN {
                require((0..length as i64).contains(&value), "Parquet schema is corrupt")?;
                expected.push(value);
            }
            require(expected.len() <= MAX_NESTING, "Parquet schema is nested more than 64 levels deep")
        })?;
        Ok(Self { blob, footer_start: footer_end - length })
    }

    fn reader(&self, offset: u64) -> BufReader<Cursor> {
        BufReader::with_capacity(512, Cursor { blob: Arc::clone(&self.blob), offset })
    }

    fn check_page_header(&self, offset: u64) -> io::Result<()> {
        require(offset < self.footer_start, "Parquet page offset is out of range")?;
        let mut bytes = 0;
        walk(&mut self.reader(offset), STRUCT, &mut Vec::new(), &mut |path, value| {
            let limit = match path {
                UNCOMPRESSED_SIZE | COMPRESSED_SIZE => {
                    bytes = value.max(bytes);
                    MAX_PAGE_BYTES
                }
                DICTIONARY_VALUES => MAX_PAGE_VALUES.min(bytes + 1),
                DATA_VALUES | DATA_V2_VALUES => MAX_PAGE_VALUES,
                _ => return Ok(()),
            };
            require((0..=limit).contains(&value), "Parquet page is corrupt or larger than 256 MB")
        })
    }
}

/// Checks a page header at the first read. After peeking at a header, the crate opens a reader that it never uses.
pub struct HeaderReader {
    input: BufReader<Cursor>,
    unchecked: Option<CheckedFile>,
}

impl Read for HeaderReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(file) = self.unchecked.take() {
            file.check_page_header(self.input.get_ref().offset)?;
        }
        self.input.read(buffer)
    }
}

impl Length for CheckedFile {
    fn len(&self) -> u64 {
        self.blob.size()
    }
}

impl ChunkReader for CheckedFile {
    type T = HeaderReader;

    /// The crate calls this for the trailer and for each page header.
    fn get_read(&self, start: u64) -> Result<Self::T> {
        let unchecked = (start + TRAILER_BYTES != self.len()).then(|| self.clone());
        Ok(HeaderReader { input: self.reader(start), unchecked })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<bytes::Bytes> {
        require(length as u64 <= self.len().saturating_sub(start), "Parquet page offset is out of range")?;
        Ok(self.blob.read_range(start, length)?.into())
    }
}

// Types of Thrift's compact protocol.
const TRUE: u8 = 1;
const FALSE: u8 = 2;
const BYTE: u8 = 3;
const I16: u8 = 4;
const I64: u8 = 6;
const DOUBLE: u8 = 7;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;
const CORRUPT: &str = "Parquet metadata is corrupt";

type Visitor<'a> = dyn FnMut(&[i64], i64) -> io::Result<()> + 'a;

/// Walks a Thrift value, which proves its declared lengths. Visits integers, and other fields as -1.
fn walk(input: &mut dyn Read, kind: u8, path: &mut Vec<i64>, visit: &mut Visitor) -> io::Result<()> {
    require(path.len() < MAX_NESTING, CORRUPT)?;
    match kind {
        I16..=I64 => return visit(path, zigzag(input)?),
        TRUE | FALSE => {}
        BYTE => skip(input, 1)?,
        DOUBLE => skip(input, 8)?,
        BINARY => varint(input).and_then(|length| skip(input, length))?,
        LIST => {
            let header = byte(input)?;
            let count = if header >> 4 == 15 { varint(input)? } else { u64::from(header >> 4) };
            // Booleans take a byte each in lists. Parquet has no lists of lists.
            let element = (header & 15).max(BYTE);
            require(element != LIST, CORRUPT)?;
            (0..count).try_for_each(|_| walk(input, element, path, visit))?;
        }
        STRUCT => {
            let mut field = 0_i64;
            while let header @ 1.. = byte(input)? {
                field = if header >> 4 == 0 { zigzag(input)? } else { field + i64::from(header >> 4) };
                require(i16::try_from(field).is_ok(), CORRUPT)?;
                path.push(field);
                walk(input, header & 15, path, visit)?;
                path.pop();
            }
        }
        _ => return Err(io::Error::other(CORRUPT)),
    }
    visit(path, -1)
}

fn skip(input: &mut dyn Read, length: u64) -> io::Result<()> {
    (0..length).try_for_each(|_| byte(input).map(drop))
}

fn byte(input: &mut dyn Read) -> io::Result<u8> {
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
