//! Block compression of vectors.

use std::cell::RefCell;

use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};
use zstd::zstd_safe::{CCtx, CParameter, DCtx, compress_bound};

use crate::bytes::reserve;
use crate::types::Compression;
use crate::{EncodingError, Result};

/// Vectors below this size are stored as they are: a method's own overhead eats the gain.
const MIN_INPUT: usize = 32;

/// How the bytes of a vector are compressed on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    None,
    Lz4,
    Zstd,
}

impl Method {
    pub(crate) fn code(self) -> u8 {
        match self {
            Method::None => 0,
            Method::Lz4 => 1,
            Method::Zstd => 2,
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Method::None => "none",
            Method::Lz4 => "lz4",
            Method::Zstd => "zstd",
        }
    }

    pub(crate) fn from_code(code: u8) -> Result<Self> {
        match code {
            0 => Ok(Method::None),
            1 => Ok(Method::Lz4),
            2 => Ok(Method::Zstd),
            code => Err(EncodingError::UnknownCode { what: "vector compression", code }),
        }
    }
}

/// The method in use with its working memory.
enum Engine {
    None,
    Lz4(Box<CompressTable>),
    Zstd(CCtx<'static>),
}

/// Compresses one vector after the other.
pub(crate) struct VectorCompressor {
    engine: Engine,
    output: Vec<u8>,
}

impl VectorCompressor {
    pub fn new(compression: Compression) -> Result<Self> {
        let engine = match compression {
            Compression::None => Engine::None,
            Compression::Lz4 => Engine::Lz4(Box::default()),
            Compression::Zstd { level } => {
                let failed = EncodingError::Compress { method: "zstd" };
                let Some(mut context) = CCtx::try_create() else { return Err(failed) };
                context.set_parameter(CParameter::CompressionLevel(level.clamp(1, 19))).map_err(|_| failed)?;
                Engine::Zstd(context)
            }
        };
        Ok(VectorCompressor { engine, output: Vec::new() })
    }

    /// Whether vectors are compressed by what occurs often in them, which symbols would only hide.
    pub fn counts(&self) -> bool {
        matches!(self.engine, Engine::Zstd(_))
    }

    /// Whether it leaves all vectors as they are.
    pub fn is_off(&self) -> bool {
        matches!(self.engine, Engine::None)
    }

    /// The first bytes of the vector that was compressed last.
    pub fn output(&self, len: usize) -> &[u8] {
        &self.output[..len]
    }

    /// Bytes of the buffer that compressed vectors go through.
    pub fn memory(&self) -> usize {
        self.output.capacity()
    }

    /// Gives the buffer back if it has more than `limit` bytes.
    pub fn trim(&mut self, limit: usize) {
        if self.output.capacity() > limit {
            self.output = Vec::new();
        }
    }

    /// `input` as it is to be stored: compressed if that leaves `limit` bytes or fewer.
    pub fn compress<'a>(&'a mut self, input: &'a [u8], limit: usize) -> Result<(Method, &'a [u8])> {
        if input.len() < MIN_INPUT || limit == 0 {
            return Ok((Method::None, input));
        }
        let (method, len) = match &mut self.engine {
            Engine::None => return Ok((Method::None, input)),
            Engine::Lz4(table) => (Method::Lz4, compress_lz4(table, input, &mut self.output)?),
            Engine::Zstd(context) => (Method::Zstd, compress_zstd(context, input, &mut self.output)?),
        };
        match self.output.get(..len) {
            Some(output) if len < input.len() && len <= limit => Ok((method, output)),
            _ => Ok((Method::None, input)),
        }
    }
}

fn compress_lz4(table: &mut CompressTable, input: &[u8], output: &mut Vec<u8>) -> Result<usize> {
    let bound = get_maximum_output_size(input.len());
    if output.len() < bound {
        reserve(output, bound - output.len())?;
        output.resize(bound, 0);
    }
    compress_into_with_table(input, output, table).map_err(|_| EncodingError::Compress { method: "lz4" })
}

fn compress_zstd(context: &mut CCtx<'_>, input: &[u8], output: &mut Vec<u8>) -> Result<usize> {
    output.clear();
    reserve(output, compress_bound(input.len()))?;
    context.compress2(output, input).map_err(|_| EncodingError::Compress { method: "zstd" })
}

/// Decompresses `input` into `output`, which it has to fill exactly.
pub(crate) fn decompress(method: Method, input: &[u8], output: &mut [u8]) -> Result<()> {
    let (name, written) = match method {
        Method::None if input.len() == output.len() => {
            output.copy_from_slice(input);
            return Ok(());
        }
        Method::None => {
            return Err(EncodingError::inconsistent(
                "vector",
                "stored and raw lengths of an uncompressed vector differ",
            ));
        }
        Method::Lz4 => ("lz4", decompress_into(input, output).ok()),
        Method::Zstd => ("zstd", decompress_zstd(input, output)?),
    };
    if written == Some(output.len()) { Ok(()) } else { Err(EncodingError::Decompress { method: name }) }
}

thread_local! {
    /// A decompression context is 160 kB; making one for each vector would cost more than small vectors do.
    static DECOMPRESSION: RefCell<Option<DCtx<'static>>> = const { RefCell::new(None) };
}
const CONTEXT_BYTES: u64 = 160_000;

/// The bytes that were written, `None` if the input is no frame or has too many.
fn decompress_zstd(input: &[u8], output: &mut [u8]) -> Result<Option<usize>> {
    DECOMPRESSION.with_borrow_mut(|slot| {
        if slot.is_none() {
            *slot = DCtx::try_create();
        }
        let context = slot.as_mut().ok_or(EncodingError::OutOfMemory { bytes: CONTEXT_BYTES })?;
        Ok(context.decompress(output, input).ok())
    })
}
