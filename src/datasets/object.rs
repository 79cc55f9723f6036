//! Random access to an S3 object.

use crate::objects::client::Objects;
use crate::objects::fault::Fault;
use crate::pg::check_for_interrupts;
use orochi_formats::blob::Blob;
use orochi_formats::options::Format;
use orochi_objects::Object;
use std::collections::HashSet;
use std::io;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Bytes per request, and the initial and largest number of cached blocks. Parquet alternates between its columns, so
/// its cache grows whenever a block is downloaded again.
const SEQUENTIAL_CACHE: (u64, usize, usize) = (4 << 20, 2, 2);
const PARQUET_CACHE: (u64, usize, usize) = (1 << 20, 32, 256);

type BlockCache = lru::LruCache<u64, Vec<u8>>;

/// One version of an object, read in cached blocks.
pub struct Version {
    objects: Objects,
    pub object: Object,
    block_bytes: u64,
    /// By offset, with the offsets that have ever been fetched.
    blocks: Mutex<(BlockCache, HashSet<u64>)>,
    max_blocks: usize,
    /// The first failed request, since decoders do not preserve the type of an error.
    pub fault: OnceLock<Fault>,
}

impl Version {
    pub fn new(objects: Objects, object: Object, format: Format) -> Self {
        let (block_bytes, count, max_blocks) = if format == Format::Parquet { PARQUET_CACHE } else { SEQUENTIAL_CACHE };
        let blocks =
            Mutex::new((lru::LruCache::new(count.try_into().unwrap_or(std::num::NonZeroUsize::MIN)), HashSet::new()));
        Self { objects, object, block_bytes, blocks, max_blocks, fault: OnceLock::new() }
    }

    fn fetch(&self, start: u64) -> io::Result<Vec<u8>> {
        let range = start..self.object.bytes.min(start + self.block_bytes);
        let block = self.objects.get_if_match(&self.object.key, Some(range), &self.object.etag);
        block.map_err(|fault| io::Error::other(self.fault.get_or_init(|| fault).detail()))
    }
}

impl Blob for Version {
    fn size(&self) -> u64 {
        self.object.bytes
    }

    fn read_exact_at(&self, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        check_for_interrupts();
        let (blocks, fetched) = &mut *self.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        while !buffer.is_empty() {
            let within = offset % self.block_bytes;
            let start = offset - within;
            if blocks.cap().get() < self.max_blocks && !blocks.contains(&start) && !fetched.insert(start) {
                blocks.resize(blocks.cap().saturating_add(1));
            }
            let block = blocks.try_get_or_insert(start, || self.fetch(start))?;
            match io::Write::write(&mut buffer, block.get(within as usize..).unwrap_or_default())? {
                0 => return Err(io::Error::other("the object is shorter than its listed size")),
                copied => offset += copied as u64,
            }
        }
        Ok(())
    }
}
