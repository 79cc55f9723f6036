//! Reads and decompresses the pages of a Parquet column chunk, after checking the sizes that their headers declare.

use super::blob::{Blob, Cursor, decompression_error};
use super::memory::{Budget, Reservation};
use super::require;
use super::thrift::walk_struct;
use bytes::Bytes;
use parquet::basic::Compression;
use parquet::column::page::{Page, PageReader};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::{ChunkReader, Length, SerializedPageReader};
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub const MAX_PAGE_BYTES: usize = 256 << 20;
const MAX_PAGE_VALUES: usize = 64 << 20;
/// Estimated memory of a column's decoders, and of its zstd context.
const DECODER_BYTES: usize = 16 << 10;
const ZSTD_CONTEXT_BYTES: usize = 96 << 10;
const LZ4_FRAME_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
const MAX_LZ4_RATIO: usize = 255;
/// Starts a nonstandard stream, whose window can take 1 GB instead of 16 MB.
const BROTLI_LARGE_WINDOW: u8 = 0x11;

// Paths of field IDs in parquet.thrift, from PageHeader.
const UNCOMPRESSED_SIZE: &[i64] = &[2];
const COMPRESSED_SIZE: &[i64] = &[3];
const DATA_VALUES: &[i64] = &[5, 1];
const DICTIONARY_VALUES: &[i64] = &[7, 1];
const DATA_V2_VALUES: &[i64] = &[8, 1];
const DEFINITION_LEVELS_SIZE: &[i64] = &[8, 5];
const REPETITION_LEVELS_SIZE: &[i64] = &[8, 6];

pub struct Chunk {
    /// For peeking and skipping.
    pub pages: Box<dyn PageReader>,
    source: Arc<Source>,
    _decoders: Reservation,
}

impl Chunk {
    pub fn open(blob: Arc<dyn Blob>, metadata: &ColumnChunkMetaData, rows: usize, budget: &Budget) -> Result<Self> {
        let (codec, mut metadata) = (metadata.compression(), metadata.clone());
        if is_streamed(codec) {
            // The crate would inflate a page whatever its declared size, so `next_page` does it.
            metadata = metadata.into_builder().set_compression(Compression::UNCOMPRESSED).build()?;
        }
        let context = if let Compression::ZSTD(_) = codec { ZSTD_CONTEXT_BYTES } else { 0 };
        let _decoders = budget.reserve(DECODER_BYTES + context)?;
        let source = Arc::new(Source { blob, codec, budget: budget.clone(), header: Arc::default() });
        let pages = Box::new(SerializedPageReader::new(Arc::clone(&source), &metadata, rows, None)?);
        Ok(Self { pages, source, _decoders })
    }

    /// The page counts toward the budget until no decoded value refers to it.
    pub fn next_page(&mut self) -> Result<Option<Page>> {
        let Some(mut page) = self.pages.get_next_page()? else { return Ok(None) };
        let is_plain = matches!(page, Page::DataPageV2 { is_compressed: false, .. });
        let (Page::DataPage { buf, .. } | Page::DataPageV2 { buf, .. } | Page::DictionaryPage { buf, .. }) = &mut page;
        if is_streamed(self.source.codec) && !is_plain {
            *buf = self.source.header.inflate(self.source.codec, buf).map_err(decompression_error)?.into();
        }
        *buf = self.source.budget.track(std::mem::take(buf))?;
        Ok(Some(page))
    }
}

fn is_streamed(codec: Compression) -> bool {
    matches!(codec, Compression::GZIP(_) | Compression::BROTLI(_))
}

/// The sizes in the last page header.
#[derive(Default)]
struct Header {
    uncompressed_bytes: AtomicUsize,
    /// Version 2 pages start with uncompressed levels.
    level_bytes: AtomicUsize,
}

impl Header {
    fn read(&self, input: &mut dyn Read) -> io::Result<()> {
        let (mut uncompressed, mut compressed, mut levels) = (0, 0, [0, 0]);
        walk_struct(input, &mut |path, item| {
            let (limit, size) = match path {
                UNCOMPRESSED_SIZE => (MAX_PAGE_BYTES, &mut uncompressed),
                COMPRESSED_SIZE => (MAX_PAGE_BYTES, &mut compressed),
                DEFINITION_LEVELS_SIZE => (MAX_PAGE_BYTES, &mut levels[0]),
                REPETITION_LEVELS_SIZE => (MAX_PAGE_BYTES, &mut levels[1]),
                DICTIONARY_VALUES => (MAX_PAGE_VALUES.min(usize::max(uncompressed, compressed) + 1), &mut 0),
                DATA_VALUES | DATA_V2_VALUES => (MAX_PAGE_VALUES, &mut 0),
                _ => return Ok(()),
            };
            *size = item.count()?;
            require(*size <= limit, "Parquet page is corrupt or larger than 256 MB")
        })?;
        self.uncompressed_bytes.store(uncompressed, Relaxed);
        self.level_bytes.store(levels.iter().sum(), Relaxed);
        Ok(())
    }

    /// The levels and the compressed part of a page.
    fn split<'a>(&self, stored: &'a [u8]) -> (&'a [u8], &'a [u8]) {
        stored.split_at(self.level_bytes.load(Relaxed).min(stored.len()))
    }

    fn inflate(&self, codec: Compression, stored: &[u8]) -> io::Result<Vec<u8>> {
        let ((levels, compressed), size) = (self.split(stored), self.uncompressed_bytes.load(Relaxed));
        if levels.len() == size {
            return Ok(levels.to_vec());
        }
        let mut page = Vec::with_capacity(size + 1);
        let values: Box<dyn Read> = match codec {
            Compression::BROTLI(_) => {
                require(
                    compressed.first().is_none_or(|byte| byte & 0x7f != BROTLI_LARGE_WINDOW),
                    "invalid Brotli window",
                )?;
                Box::new(brotli_decompressor::Decompressor::new(compressed, DECODER_BYTES))
            }
            _ => Box::new(flate2::bufread::MultiGzDecoder::new(compressed)),
        };
        levels.chain(values).take(size as u64 + 1).read_to_end(&mut page)?;
        require(page.len() == size, "Parquet page does not have its declared size").map(|()| page)
    }
}

/// Checks a page header at the first read. After peeking at a header, the crate opens a reader that it never uses.
struct HeaderReader {
    input: BufReader<Cursor>,
    unchecked: Option<Arc<Header>>,
}

impl Read for HeaderReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(header) = self.unchecked.take() {
            let Cursor { blob, offset } = self.input.get_ref();
            header.read(&mut header_input(blob, *offset))?;
        }
        self.input.read(buffer)
    }
}

fn header_input(blob: &Arc<dyn Blob>, offset: u64) -> BufReader<Cursor> {
    BufReader::with_capacity(512, Cursor { blob: Arc::clone(blob), offset })
}

/// The file as the crate sees it: `get_read` is called for each page header, and then `get_bytes` for its page.
struct Source {
    blob: Arc<dyn Blob>,
    codec: Compression,
    budget: Budget,
    header: Arc<Header>,
}

impl Length for Source {
    fn len(&self) -> u64 {
        self.blob.size()
    }
}

impl ChunkReader for Source {
    type T = HeaderReader;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(HeaderReader { input: header_input(&self.blob, start), unchecked: Some(Arc::clone(&self.header)) })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        require(length as u64 <= self.len().saturating_sub(start), "Parquet page offset is out of range")?;
        let _stored = self.budget.reserve(length)?;
        let (stored, declared) = (self.blob.read_range(start, length)?, self.header.uncompressed_bytes.load(Relaxed));
        self.budget.check(match self.codec {
            Compression::UNCOMPRESSED => 0,
            // The crate ignores the declared size of this obsolete variant too.
            Compression::LZ4 if self.header.split(&stored).1.starts_with(LZ4_FRAME_MAGIC) => {
                declared.max(length * MAX_LZ4_RATIO)
            }
            _ => declared,
        })?;
        Ok(stored.into())
    }
}
