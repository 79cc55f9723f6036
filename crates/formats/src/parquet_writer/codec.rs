//! Page compression.

use crate::memory::try_reserve;
use parquet::basic::Compression;
use std::io::{self, Write};

#[derive(Clone, Copy)]
pub enum Codec {
    Uncompressed,
    Snappy,
    Lz4,
    Gzip { level: u32 },
    Zstd { level: i32 },
}

pub enum Compressor {
    Uncompressed,
    Snappy(Box<snap::raw::Encoder>),
    Lz4,
    Gzip(flate2::Compression),
    Zstd(zstd::bulk::Compressor<'static>),
}

impl Compressor {
    pub fn new(codec: Codec) -> io::Result<Self> {
        Ok(match codec {
            Codec::Uncompressed => Self::Uncompressed,
            Codec::Snappy => Self::Snappy(Box::new(snap::raw::Encoder::new())),
            Codec::Lz4 => Self::Lz4,
            Codec::Gzip { level } => Self::Gzip(flate2::Compression::new(level)),
            Codec::Zstd { level } => Self::Zstd(zstd::bulk::Compressor::new(level)?),
        })
    }

    pub fn compression(&self) -> Compression {
        match self {
            Self::Uncompressed => Compression::UNCOMPRESSED,
            Self::Snappy(_) => Compression::SNAPPY,
            Self::Lz4 => Compression::LZ4_RAW,
            Self::Gzip(_) => Compression::GZIP(Default::default()),
            Self::Zstd(_) => Compression::ZSTD(Default::default()),
        }
    }

    pub fn compress(&mut self, page: Vec<u8>) -> io::Result<Vec<u8>> {
        // More than the worst case of any codec.
        let (mut out, bound) = (Vec::new(), page.len() + page.len() / 5 + 128);
        try_reserve(&mut out, bound)?;
        out.resize(bound, 0);
        let length = match self {
            Self::Uncompressed => return Ok(page),
            Self::Snappy(encoder) => encoder.compress(&page, &mut out)?,
            Self::Lz4 => lz4_flex::block::compress_into(&page, &mut out).map_err(io::Error::other)?,
            Self::Zstd(encoder) => encoder.compress_to_buffer(&page, &mut out[..])?,
            Self::Gzip(level) => {
                let mut encoder = flate2::write::GzEncoder::new(&mut out[..], *level);
                encoder.write_all(&page)?;
                bound - encoder.finish()?.len()
            }
        };
        out.truncate(length);
        Ok(out)
    }
}
