//! Rows that take more memory than they may are spread over temporary files by a hash of their keys, and then looked at file by file.

use super::records;
use super::shared_state::SharedState;
use crate::pg::temp_file::TempFile;

/// Files that rows are spread over at a time.
pub const FILES: usize = 16;
/// Bits of a hash that tell these files apart.
pub const BITS: u32 = 4;

/// Files that are being written, each of which is made for its first row.
#[derive(Default)]
pub struct Spread(Vec<Option<TempFile>>);

/// What a row has taken.
pub struct Written {
    /// Whether it was the first of its file.
    pub opened: bool,
    /// Bytes in the file.
    pub bytes: u64,
}

impl Spread {
    /// Begins to write, unless it has begun.
    pub fn open(&mut self) {
        self.0.resize_with(FILES, || None);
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
        let part = hash as usize % FILES;
        let mut written = Written { opened: false, bytes: 0 };
        if let Some(place) = self.0.get_mut(part) {
            let file = place.get_or_insert_with(|| {
                written.opened = true;
                // SAFETY: the caller's promise.
                unsafe { shared.map_or_else(|| TempFile::create(), |(shared, name)| shared.write(name, part)) }
            });
            written.bytes = records::write(file, record);
        }
        written
    }

    /// Takes the files, each in its place.
    pub fn take(&mut self) -> impl Iterator<Item = Option<TempFile>> + use<> {
        std::mem::take(&mut self.0).into_iter()
    }

    /// Lets others read what was written for them.
    pub fn publish(&mut self) {
        self.take().flatten().for_each(TempFile::publish);
    }
}
