//! Random access to an S3 object, with read-ahead.

use crate::objects::client::Objects;
use crate::objects::fault::Fault;
use crate::pg::check_for_interrupts;
use orochi_formats::blob::Blob;
use orochi_formats::options::Format;
use orochi_objects::Object;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Bytes per request, and the initial and largest number of cached blocks. Parquet alternates between its columns, so
/// its cache grows whenever a block is downloaded again.
const SEQUENTIAL_CACHE: (u64, usize, usize) = (4 << 20, 2, 2);
const PARQUET_CACHE: (u64, usize, usize) = (1 << 20, 32, 256);
const READ_AHEAD_BYTES: u64 = 16 << 20;

type BlockCache = lru::LruCache<u64, Vec<u8>>;

/// When a block is needed: the number of its announcement, and its relative position within its range.
type Turn = (usize, u64);

/// The announced blocks, by offset.
#[derive(Default)]
struct Schedule {
    announcements: usize,
    turns: HashMap<u64, Turn>,
    pending: BTreeSet<(Turn, u64)>,
}

impl Schedule {
    /// Removes a block, and those of earlier announcements that the reader has skipped.
    fn advance_to(&mut self, block: u64) {
        if let Some(&turn) = self.turns.get(&block) {
            self.pending.remove(&(turn, block));
            while self.pending.first().is_some_and(|(first, _)| first.0 < turn.0) {
                self.pending.pop_first();
            }
        }
    }
}

/// One version of an object, read in cached blocks.
pub struct Version {
    objects: Objects,
    pub object: Object,
    block_bytes: u64,
    /// By offset, with the offsets that have ever been fetched.
    blocks: Mutex<(BlockCache, HashSet<u64>)>,
    max_blocks: usize,
    /// `None` for formats that are read sequentially.
    schedule: Option<Mutex<Schedule>>,
    /// The first failed request, since decoders do not preserve the type of an error.
    pub fault: OnceLock<Fault>,
}

impl Version {
    pub fn new(objects: Objects, object: Object, format: Format) -> Self {
        let (block_bytes, count, max_blocks) = if format == Format::Parquet { PARQUET_CACHE } else { SEQUENTIAL_CACHE };
        let blocks =
            Mutex::new((lru::LruCache::new(count.try_into().unwrap_or(std::num::NonZeroUsize::MIN)), HashSet::new()));
        let schedule = (format == Format::Parquet).then(Mutex::default);
        Self { objects, object, block_bytes, blocks, max_blocks, schedule, fault: OnceLock::new() }
    }

    fn fetch(&self, start: u64) -> io::Result<Vec<u8>> {
        let range = |start: u64| start..self.object.bytes.min(start + self.block_bytes);
        let count = READ_AHEAD_BYTES / self.block_bytes;
        let ahead = match &self.schedule {
            Some(schedule) => {
                let mut schedule = schedule.lock().unwrap_or_else(PoisonError::into_inner);
                schedule.advance_to(start);
                schedule.pending.iter().take(count as usize).map(|(_, block)| range(*block)).collect()
            }
            // A reader looks at the first block before it seeks to its checkpoint.
            None if start == 0 => Vec::new(),
            None => {
                (1..=count).map(|step| range(start + step * self.block_bytes)).filter(|it| !it.is_empty()).collect()
            }
        };
        let block = self.objects.get_version(&self.object, range(start), ahead);
        block.map_err(|fault| io::Error::other(self.fault.get_or_init(|| fault).detail()))
    }
}

impl Blob for Version {
    fn size(&self) -> u64 {
        self.object.bytes
    }

    fn will_read(&self, ranges: &[Range<u64>]) {
        let Some(schedule) = &self.schedule else { return };
        let schedule = &mut *schedule.lock().unwrap_or_else(PoisonError::into_inner);
        let (cached, _) = &*self.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        schedule.announcements += 1;
        for range in ranges {
            check_for_interrupts();
            let (first, end) =
                (range.start / self.block_bytes, range.end.min(self.object.bytes).div_ceil(self.block_bytes));
            for number in first..end {
                let block = number * self.block_bytes;
                let turn = (schedule.announcements, u64::MAX / (end - first) * (number - first));
                // A block that two ranges share has the earlier turn.
                if !cached.contains(&block) && schedule.turns.get(&block).is_none_or(|known| turn < *known) {
                    if let Some(later) = schedule.turns.insert(block, turn) {
                        schedule.pending.remove(&(later, block));
                    }
                    schedule.pending.insert((turn, block));
                }
            }
        }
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
