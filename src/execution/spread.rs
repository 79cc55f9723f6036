//! Hash-partitions rows that exceed the memory limit into spill files, which are processed one at a time.

use super::record_block::Block;
use super::shared_state::SharedState;
use crate::pg::storage::temp_file::TempFile;

/// Files that rows are spread over at a time, unless there is memory for more.
pub const FILES: usize = 1 << BITS;
/// Bits of a hash that tell these files apart.
pub const BITS: u32 = 4;
const MOST_BITS: u32 = 6;
/// Bytes that an open file takes with its block.
const FILE_MEMORY: usize = 32 << 10;

/// Bits for as many files as take a quarter of some memory: the more there are, the fewer have to be spread again.
pub fn bits_within(memory: usize) -> u32 {
    (memory / 4 / FILE_MEMORY).max(FILES).ilog2().min(MOST_BITS)
}

/// Files that are being written, each of which is made for its first row.
#[derive(Default)]
pub struct Spread(Vec<Option<(TempFile, Block)>>);

/// What a row has taken.
pub struct Written {
    /// Whether it was the first of its file.
    pub opened: bool,
    /// Bytes that have gone to the file with it.
    pub bytes: u64,
}

impl Spread {
    /// Begins to write to the files that so many bits tell apart, unless it has begun.
    pub fn open(&mut self, bits: u32) {
        self.0.resize_with(1 << bits, || None);
    }

    /// Whether rows are being written.
    pub fn is_open(&self) -> bool {
        !self.0.is_empty()
    }

    /// Appends the record of a row to the file that the lowest bits of `hash` tell. Others see it if `shared` says by what name.
    ///
    /// # Safety
    /// The current memory context must live as long as the files.
    pub unsafe fn write(&mut self, hash: u64, record: &[u8], shared: Option<(SharedState, &str)>) -> Written {
        let part = hash as usize & self.0.len().wrapping_sub(1);
        let mut written = Written { opened: false, bytes: 0 };
        if let Some(place) = self.0.get_mut(part) {
            let (file, block) = place.get_or_insert_with(|| {
                written.opened = true;
                // SAFETY: the caller's promise.
                let file =
                    unsafe { shared.map_or_else(|| TempFile::create(), |(shared, name)| shared.write(name, part)) };
                (file, Block::default())
            });
            written.bytes = block.push(file, record);
        }
        written
    }

    /// Writes the rows that wait; how many bytes that takes.
    pub fn flush(&mut self) -> u64 {
        self.0.iter_mut().flatten().map(|(file, block)| block.flush(file)).sum()
    }

    /// Takes the files, each in its place, with what has been flushed.
    pub fn take(&mut self) -> impl Iterator<Item = Option<TempFile>> + use<> {
        std::mem::take(&mut self.0).into_iter().map(|open| open.map(|(file, _)| file))
    }

    /// Lets others read what was written for them.
    pub fn publish(&mut self) {
        self.take().flatten().for_each(TempFile::publish);
    }
}
