//! The disk cache: one file for each downloaded range, named after it. Readers verify checksums, so files are never synced.

use super::lock;
use super::ranges::RangeCache;
use crate::blob::BlobId;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// A file counts as at least this large, which bounds the number of files and the memory of the index.
const MIN_FILE_BYTES: u64 = 16 << 10;
const SUFFIX: &str = ".orochi";

pub struct DiskCache {
    directory: PathBuf,
    pub is_enabled: bool,
    files: Mutex<RangeCache<()>>,
    /// Why the last write failed.
    problem: Mutex<Option<String>>,
}

impl DiskCache {
    /// Adopts the cache files in a directory, and deletes the oldest beyond `capacity`.
    pub fn open(directory: &Path, capacity: u64) -> Self {
        let files = Mutex::new(RangeCache::new(capacity));
        let cache =
            Self { directory: directory.to_owned(), is_enabled: capacity > 0, files, problem: Mutex::default() };
        if cache.is_enabled {
            cache.report(&fs::create_dir_all(directory));
        }
        let describe =
            |file: fs::DirEntry| Some((parse(file.file_name().to_str()?)?, file.metadata().ok()?.modified().ok()));
        let mut found: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().filter_map(describe).collect();
        found.sort_by_key(|(_, modified)| *modified);
        found.into_iter().for_each(|((blob, range), _)| cache.add(blob, range));
        cache
    }

    pub fn problem(&self) -> Option<String> {
        lock(&self.problem).clone()
    }

    /// The range of the file that contains `wanted`.
    pub fn find(&self, blob: BlobId, wanted: Range<u64>) -> Option<Range<u64>> {
        lock(&self.files).get(blob, wanted).map(|(range, ())| range)
    }

    /// Blocks on I/O. A file that is unreadable or fails `is_intact` is deleted.
    pub fn read(&self, blob: BlobId, wanted: Range<u64>, is_intact: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
        let range = self.find(blob, wanted.clone())?;
        let (path, mut bytes) = (self.path(blob, &range), vec![0; (wanted.end - wanted.start) as usize]);
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, wanted.start - range.start));
        if read.is_ok() && is_intact(&bytes) {
            return Some(bytes);
        }
        lock(&self.files).remove(blob, range.start);
        fs::remove_file(path).ok();
        None
    }

    /// Blocks on I/O. A failure only shows in [`Self::problem`].
    pub fn write(&self, blob: BlobId, range: Range<u64>, bytes: &[u8]) {
        let path = self.path(blob, &range);
        let written = fs::create_dir_all(&self.directory).and_then(|()| fs::write(&path, bytes));
        self.report(&written);
        if written.is_ok() {
            self.add(blob, range);
        } else {
            fs::remove_file(path).ok();
        }
    }

    fn add(&self, blob: BlobId, range: Range<u64>) {
        let size = (range.end - range.start).max(MIN_FILE_BYTES);
        let evicted = lock(&self.files).insert(blob, range, (), size);
        for (blob, range) in evicted {
            fs::remove_file(self.path(blob, &range)).ok();
        }
    }

    fn report(&self, result: &io::Result<()>) {
        *lock(&self.problem) = result.as_ref().err().map(io::Error::to_string);
    }

    fn path(&self, blob: BlobId, range: &Range<u64>) -> PathBuf {
        self.directory.join(format!("{:016x}-{:x}-{:x}-{:x}{SUFFIX}", blob.group, blob.number, range.start, range.end))
    }
}

fn parse(name: &str) -> Option<(BlobId, Range<u64>)> {
    let fields = name.strip_suffix(SUFFIX)?.split('-').map(|field| u64::from_str_radix(field, 16).ok());
    let [group, number, start, end] = fields.collect::<Option<Vec<_>>>()?[..] else { return None };
    (start < end).then_some((BlobId { group, number: number.try_into().ok()? }, start..end))
}
