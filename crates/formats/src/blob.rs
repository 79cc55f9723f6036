//! Random access to a file or object, and transparent gzip and zstd decompression.

use super::memory;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

const BUFFER_BYTES: usize = 64 << 10;

/// Stored bytes of a fixed length.
pub trait Blob: Send + Sync {
    fn size(&self) -> u64;

    /// Fills `buffer` from a range within the size.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Announces ranges that will be read side by side, after those of earlier calls.
    fn will_read(&self, _ranges: &[std::ops::Range<u64>]) {}

    /// Up to `length` bytes: fewer at the end.
    fn read_range(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size().saturating_sub(offset).min(length as u64) as usize];
        if !bytes.is_empty() {
            self.read_exact_at(&mut bytes, offset)?;
        }
        Ok(bytes)
    }
}

impl Blob for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.get(offset as usize..).unwrap_or_default().read_exact(buffer)
    }
}

/// Reads a blob sequentially.
pub struct Cursor {
    pub blob: Arc<dyn Blob>,
    pub offset: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.blob.size().saturating_sub(self.offset).min(buffer.len() as u64);
        if length > 0 {
            self.blob.read_exact_at(&mut buffer[..length as usize], self.offset)?;
            self.offset += length;
        }
        Ok(length as usize)
    }
}

#[derive(Clone, Copy)]
enum Compression {
    Gzip,
    Zstd,
}

/// The decompressed content of a blob.
#[derive(Clone)]
pub struct Content {
    pub blob: Arc<dyn Blob>,
    compression: Option<Compression>,
}

impl Content {
    /// Recognizes compression by its magic number, whatever the file is called.
    pub fn new(blob: Arc<dyn Blob>) -> io::Result<Self> {
        let compression = match blob.read_range(0, 4)?[..] {
            [0x1f, 0x8b, ..] => Some(Compression::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Some(Compression::Zstd),
            _ => None,
        };
        Ok(Self { blob, compression })
    }

    pub fn is_compressed(&self) -> bool {
        self.compression.is_some()
    }

    /// Reads from an offset. Compressed content is decompressed up to there first.
    pub fn stream(&self, offset: u64) -> io::Result<Box<dyn Read>> {
        let cursor = |offset| Cursor { blob: Arc::clone(&self.blob), offset };
        let buffered = || BufReader::with_capacity(BUFFER_BYTES, cursor(0));
        let mut stream: Box<dyn Read> = match self.compression {
            None => return Ok(Box::new(cursor(offset))),
            Some(Compression::Gzip) => Box::new(flate2::bufread::MultiGzDecoder::new(buffered())),
            Some(Compression::Zstd) => Box::new(zstd::Decoder::with_buffer(buffered())?),
        };
        io::copy(&mut stream.by_ref().take(offset), &mut io::sink()).map_err(decompression_error)?;
        Ok(stream)
    }

    /// Up to `length` bytes: fewer at the end.
    pub fn read_range(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if !self.is_compressed() {
            return self.blob.read_range(offset, length);
        }
        let mut bytes = Vec::new();
        self.stream(offset)?.take(length as u64).read_to_end(&mut bytes).map_err(decompression_error)?;
        Ok(bytes)
    }

    /// The decompressed size. Checksums come last, so only this extra pass keeps corrupt data out of the table.
    pub(crate) fn verified_size(&self) -> io::Result<u64> {
        if !self.is_compressed() {
            return Ok(self.blob.size());
        }
        io::copy(&mut self.stream(0)?, &mut io::sink()).map_err(decompression_error)
    }
}

pub(crate) fn decompression_error(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::OutOfMemory || error.raw_os_error().is_some() {
        return error;
    }
    // zstd's error codes arrive only as text.
    if error.to_string().contains("not enough memory") {
        return memory::refused();
    }
    io::Error::other(format!("could not decompress: {error}"))
}
