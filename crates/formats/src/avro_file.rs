//! Avro object container files.
//!
//! The reader of the `apache-avro` crate takes an empty block or a truncated record count for the end of the file, and
//! ignores data after the declared records of a block.

use super::avro::AvroSchema;
use super::blob::{Content, decompression_error};
use super::memory::{Budget, Reservation};
use super::reader::{Output, Progress, Records};
use super::require;
use super::typed::Declared;
use super::varint::{skip, varint, zigzag};
use bytes::{Buf, Bytes};
use std::io::{self, BufRead, BufReader, Read};
use std::rc::Rc;

/// Memory of a parsed schema, per byte of its JSON.
const SCHEMA_EXPANSION: usize = 128;
/// Per block. Records take no bytes if all their fields have type null.
const MAX_ZERO_LENGTH_RECORDS: u64 = 1 << 20;
/// As for zstd. The highest preset needs half of it.
const MAX_XZ_WINDOW_KB: u32 = 128 << 10;
const TRUNCATED: &str = "invalid Avro data: the file is truncated";

enum Codec {
    Null,
    Deflate,
    Snappy,
    Zstd,
    Bzip2,
    Xz,
}

impl Codec {
    fn named(name: &[u8]) -> io::Result<Self> {
        match name {
            b"null" => Ok(Self::Null),
            b"deflate" => Ok(Self::Deflate),
            b"snappy" => Ok(Self::Snappy),
            b"zstandard" => Ok(Self::Zstd),
            b"bzip2" => Ok(Self::Bzip2),
            b"xz" => Ok(Self::Xz),
            _ => {
                let name = name.get(..40).unwrap_or(name).escape_ascii();
                Err(io::Error::other(format!("Avro codec \"{name}\" is not supported")))
            }
        }
    }

    fn decompress(&self, stored: Bytes, budget: &Budget) -> io::Result<Bytes> {
        match self {
            _ if stored.is_empty() => Ok(stored),
            Self::Null => Ok(stored),
            Self::Deflate => budget.read_to_end(&mut flate2::bufread::DeflateDecoder::new(&stored[..])),
            Self::Zstd => budget.read_to_end(&mut zstd::Decoder::with_buffer(&stored[..])?),
            Self::Bzip2 => budget.read_to_end(&mut bzip2::bufread::MultiBzDecoder::new(&stored[..])),
            Self::Xz => {
                budget.read_to_end(&mut lzma_rust2::XzReader::new_mem_limit(&stored[..], true, MAX_XZ_WINDOW_KB))
            }
            Self::Snappy => {
                budget.check(stored.len().saturating_add(varint(&mut &stored[..])? as usize))?;
                let mut block = stored.to_vec();
                // The first call sets the library's limit.
                apache_avro::util::max_allocation_bytes(super::MAX_MESSAGE_BYTES);
                let result = apache_avro::Codec::Snappy.decompress(&mut block);
                result.map_err(|error| io::Error::other(format!("invalid Avro data: {error}")))?;
                budget.track(block.into())
            }
        }
    }
}

struct Input {
    stream: BufReader<Box<dyn Read>>,
    budget: Budget,
}

impl Input {
    fn count(&mut self) -> io::Result<u64> {
        zigzag(&mut self.stream)?.try_into().map_err(|_| io::Error::other("invalid Avro data: negative count or size"))
    }

    fn fixed<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        require(io::copy(&mut self.stream.by_ref().take(N as u64), &mut &mut bytes[..])? == N as u64, TRUNCATED)?;
        Ok(bytes)
    }

    fn bytes(&mut self) -> io::Result<Bytes> {
        let length = self.count()?;
        let bytes = self.budget.read_to_end(&mut self.stream.by_ref().take(length))?;
        require(bytes.len() as u64 == length, TRUNCATED).map(|()| bytes)
    }

    fn skip_bytes(&mut self) -> io::Result<()> {
        self.count().and_then(|length| skip(&mut self.stream, length))
    }

    /// Reads the metadata map, and returns the schema and the codec.
    fn metadata(&mut self) -> io::Result<(Bytes, Codec)> {
        let (mut schema, mut codec) = (Bytes::new(), Codec::Null);
        while let entries @ (..=-1 | 1..) = zigzag(&mut self.stream)? {
            // A negative count is followed by the size in bytes.
            if entries < 0 {
                self.count()?;
            }
            for _ in 0..entries.unsigned_abs() {
                match &self.bytes()?[..] {
                    b"avro.schema" => schema = self.bytes()?,
                    b"avro.codec" => codec = Codec::named(&self.bytes()?)?,
                    _ => self.skip_bytes()?,
                }
            }
        }
        Ok((schema, codec))
    }
}

struct Blocks {
    input: Input,
    codec: Codec,
    sync_marker: [u8; 16],
    /// The rest of the current block.
    data: Bytes,
    records_left: u64,
    records_to_skip: u64,
}

impl Blocks {
    /// Moves to the next block, which may be empty. False at the end of the file.
    fn advance(&mut self) -> io::Result<bool> {
        require(self.data.is_empty(), "invalid Avro data: a block has more records than it declares")?;
        self.data = Bytes::new();
        if self.input.stream.fill_buf()?.is_empty() {
            return Ok(false);
        }
        let count = self.input.count()?;
        // A block that ends at the checkpoint is decoded, since the check above may be what stopped there.
        if count < self.records_to_skip {
            self.records_to_skip -= count;
            self.input.skip_bytes()?;
        } else {
            self.data = self.codec.decompress(self.input.bytes()?, &self.input.budget).map_err(decompression_error)?;
            self.records_left = count;
            let is_plausible = count <= MAX_ZERO_LENGTH_RECORDS.max(self.data.len() as u64);
            require(is_plausible, "invalid Avro data: a block has fewer records than it declares")?;
        }
        require(self.input.fixed()? == self.sync_marker, "invalid Avro data: wrong sync marker after a block")?;
        Ok(true)
    }
}

/// The JSON of the schema in a file's header.
pub fn embedded_schema(content: &Content, budget: Budget) -> io::Result<Bytes> {
    let mut input = Input { stream: BufReader::new(content.stream(4)?), budget };
    Ok(input.metadata()?.0)
}

pub struct AvroFile {
    blocks: Blocks,
    schema: AvroSchema,
    _schema_memory: Reservation,
}

impl AvroFile {
    pub fn open(content: &Content, first_row: i64, budget: Budget) -> io::Result<Self> {
        content.verified_size()?;
        let mut input = Input { stream: BufReader::new(content.stream(0)?), budget };
        require(input.fixed()? == *b"Obj\x01", "invalid Avro data: not an object container file")?;
        let ((schema, codec), sync_marker) = (input.metadata()?, input.fixed()?);
        let _schema_memory = input.budget.reserve(schema.len() * SCHEMA_EXPANSION)?;
        let records_to_skip = first_row.max(0) as u64;
        let blocks = Blocks { input, codec, sync_marker, data: Bytes::new(), records_left: 0, records_to_skip };
        Ok(Self { blocks, schema: AvroSchema::embedded(&schema)?, _schema_memory })
    }
}

impl Records for AvroFile {
    fn read(&mut self, out: &mut Output) -> io::Result<Progress> {
        let blocks = &mut self.blocks;
        while !out.is_full() {
            if blocks.records_left == 0 {
                if !blocks.advance()? {
                    return Ok(Progress::Finished);
                }
                continue;
            }
            let mut rest = &blocks.data[..];
            self.schema.read(&mut rest, &mut out.record)?;
            let length = blocks.data.len() - rest.len();
            blocks.data.advance(length);
            blocks.records_left -= 1;
            if blocks.records_to_skip > 0 {
                blocks.records_to_skip -= 1;
                out.record.clear();
            } else {
                out.emit();
            }
        }
        Ok(Progress::More)
    }

    fn schema(&self) -> Option<Rc<Declared>> {
        Some(self.schema.declared.clone())
    }

    fn count(&self) -> Option<i64> {
        None
    }
}
