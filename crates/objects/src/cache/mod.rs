//! The read cache that all sessions share, in memory and on disk. It stores only bytes whose checksums it has verified.
//!
//! Adjacent blocks that are missing form a segment, which takes one request. A segment is in the cache from the moment it is planned,
//! so concurrent readers share the download, and prefetches count against the memory limit.

mod disk;
pub mod ranges;

use super::blob::{self, BlobId, Block, Downloads, PART};
use super::client::Bucket;
use super::config::CacheConfig;
use super::fault::Fault;
use bytes::Bytes;
use disk::DiskCache;
use ranges::RangeCache;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::spawn_blocking;

/// Size limit of a segment of several blocks.
const MAX_SEGMENT_BYTES: u64 = 1 << 20;
/// Approximate memory of a cache entry without its data.
pub const ENTRY_OVERHEAD: u64 = 256;
const CONCURRENT_PREFETCHES: usize = 32;
/// Segments beyond this many are only loaded when they are read.
const QUEUED_PREFETCHES: usize = 2048;
/// Downloads of a block that fails its checksum.
const CHECKSUM_ATTEMPTS: usize = 3;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Segment {
    blob: BlobId,
    blocks: Vec<Block>,
    bytes: OnceCell<Result<Bytes, Fault>>,
}

impl Segment {
    fn first_damaged(&self, bytes: &[u8]) -> Option<&Block> {
        let start = blob::span(&self.blocks).start;
        self.blocks.iter().find(|block| !block.is_intact(start, bytes))
    }
}

pub(crate) struct Cache {
    memory: Mutex<RangeCache<Arc<Segment>>>,
    disk: Arc<DiskCache>,
    running: Semaphore,
    queued: Arc<Semaphore>,
}

impl Cache {
    pub fn new(config: &CacheConfig) -> Self {
        Self {
            memory: Mutex::new(RangeCache::new(config.memory_bytes)),
            disk: Arc::new(DiskCache::open(&config.directory, config.disk_bytes)),
            running: Semaphore::new(CONCURRENT_PREFETCHES),
            queued: Arc::new(Semaphore::new(QUEUED_PREFETCHES)),
        }
    }

    /// Why the disk cache cannot be written.
    pub fn disk_problem(&self) -> Option<String> {
        self.disk.problem()
    }

    /// Reads a block, and those of the adjacent blocks in `window` that take no further request. Returns their offset and bytes.
    pub async fn read(
        &self,
        bucket: &Bucket,
        (blob, block): (BlobId, Block),
        window: &[Block],
        downloads: &mut Downloads,
    ) -> Result<(u64, Bytes), Fault> {
        let mut attempts = 0;
        loop {
            let cached = lock(&self.memory).get(blob, block.range()).map(|(_, segment)| segment.clone());
            // A retry reads the block alone, because the damage may be in a neighbor.
            let segment = match cached {
                _ if attempts > 0 => self.add(blob, vec![block], downloads),
                Some(segment) => segment,
                None => {
                    let run = self.missing_runs(blob, window).into_iter().find(|run| run.contains(&block));
                    self.add(blob, run.unwrap_or_else(|| vec![block]), downloads)
                }
            };
            let (found, wanted) = (blob::span(&segment.blocks), blob::span(window));
            match segment.bytes.get_or_init(|| self.load(bucket, &segment)).await {
                Ok(bytes) => {
                    let (start, end) = (found.start.max(wanted.start), found.end.min(wanted.end));
                    return Ok((start, bytes.slice((start - found.start) as usize..(end - found.start) as usize)));
                }
                Err(fault) => {
                    lock(&self.memory).remove(blob, found.start);
                    attempts += 1;
                    let is_damage = matches!(fault, Fault::ChecksumMismatch { .. } | Fault::Truncated { .. });
                    if !is_damage || attempts == CHECKSUM_ATTEMPTS {
                        return Err(fault.clone());
                    }
                }
            }
        }
    }

    /// Starts loading blocks, which are in ascending order. Retries and errors are left to their reader.
    pub fn prefetch(self: &Arc<Self>, bucket: &Bucket, blob: BlobId, blocks: &[Block], downloads: &mut Downloads) {
        for run in self.missing_runs(blob, blocks) {
            let segment = Arc::downgrade(&self.add(blob, run, downloads));
            let Ok(queued) = self.queued.clone().try_acquire_owned() else { continue };
            let (cache, bucket) = (self.clone(), bucket.with_retry_limit(Duration::ZERO));
            tokio::spawn(async move {
                let _permits = (queued, cache.running.acquire().await);
                if let Some(segment) = segment.upgrade() {
                    let load = || Box::pin(async { cache.load(&bucket, &segment).await.map(Ok) });
                    segment.bytes.get_or_try_init(load).await.ok();
                }
            });
        }
    }

    /// Groups the blocks that are not in memory into runs that one request or one cache file can supply.
    fn missing_runs(&self, blob: BlobId, blocks: &[Block]) -> Vec<Vec<Block>> {
        let (mut runs, mut last_file, mut memory) = (Vec::<Vec<Block>>::new(), None, lock(&self.memory));
        for block in blocks.iter().filter(|block| block.len > 0 && memory.get(blob, block.range()).is_none()) {
            let file = self.disk.find(blob, block.range());
            let continues = |run: &[Block]| {
                let span = blob::span(run);
                span.end == block.offset && block.range().end - span.start <= MAX_SEGMENT_BYTES
            };
            match runs.last_mut() {
                Some(run) if file == last_file && continues(run) => run.push(*block),
                _ => runs.push(vec![*block]),
            }
            last_file = file;
        }
        runs
    }

    fn add(&self, blob: BlobId, blocks: Vec<Block>, downloads: &mut Downloads) -> Arc<Segment> {
        let range = blob::span(&blocks);
        let len = range.end - range.start;
        if self.disk.find(blob, range.clone()).is_none() {
            downloads.requests += blob::parts(range.clone()).count() as u64;
            downloads.bytes += len;
            downloads.blocks += blocks.len() as u64;
        }
        let size = len + ENTRY_OVERHEAD + (blocks.capacity() * size_of::<Block>()) as u64;
        let segment = Arc::new(Segment { blob, blocks, bytes: OnceCell::new() });
        lock(&self.memory).insert(blob, range, segment.clone(), size);
        segment
    }

    async fn load(&self, bucket: &Bucket, segment: &Arc<Segment>) -> Result<Bytes, Fault> {
        let (blob, range) = (segment.blob, blob::span(&segment.blocks));
        if self.disk.find(blob, range.clone()).is_some() {
            let (disk, segment, range) = (self.disk.clone(), segment.clone(), range.clone());
            let read = move || disk.read(blob, range, |bytes| segment.first_damaged(bytes).is_none());
            if let Ok(Some(bytes)) = spawn_blocking(read).await {
                return Ok(bytes.into());
            }
        }
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        for part in blob::parts(range.clone()) {
            let (key, start, len) = (blob.key(part.start / PART), part.start % PART, part.end - part.start);
            let found = bucket.get(&key, Some(start..start + len), None).await?;
            if found.len() as u64 != len {
                return Err(Fault::Truncated { key: bucket.full_key(&key) });
            }
            bytes.extend_from_slice(&found);
        }
        if let Some(damaged) = segment.first_damaged(&bytes) {
            return Err(Fault::ChecksumMismatch { key: bucket.full_key(&blob.key(damaged.offset / PART)) });
        }
        let bytes = Bytes::from(bytes);
        if self.disk.is_enabled {
            let (disk, bytes) = (self.disk.clone(), bytes.clone());
            spawn_blocking(move || disk.write(blob, range, &bytes)).await.ok();
        }
        Ok(bytes)
    }
}
