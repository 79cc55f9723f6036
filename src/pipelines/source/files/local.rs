//! A file on the server: its metadata, and its content as a [`Blob`].

use super::mark::{FileId, SAMPLE_BYTES};
use crate::pg::check_for_interrupts;
use orochi_formats::blob::{Blob, Content};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A file that was changed more recently may still be being written.
pub const SETTLE_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// Device and inode number.
    pub inode: (u64, u64),
    pub id: Option<FileId>,
    pub size: u64,
    pub modified: SystemTime,
    changed: SystemTime,
}

impl Stat {
    fn of(metadata: &Metadata) -> Self {
        let changed = UNIX_EPOCH + Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32);
        // A copy from another machine may have a modification time in the future.
        let modified = metadata.modified().unwrap_or(changed).min(changed);
        Self {
            inode: (metadata.dev(), metadata.ino()),
            id: FileId::of(metadata),
            size: metadata.size(),
            modified,
            changed,
        }
    }

    /// The time since the last write.
    pub fn idle_time(&self) -> Duration {
        self.modified.elapsed().unwrap_or_default()
    }

    /// Whether it was created, renamed or written within [`SETTLE_TIME`].
    pub fn is_fresh(&self) -> bool {
        self.changed.elapsed().unwrap_or_default() < SETTLE_TIME
    }
}

/// A file as it was listed.
#[derive(Clone)]
pub struct Entry {
    /// The key of its checkpoint.
    pub name: String,
    pub path: PathBuf,
    pub stat: Stat,
    pub is_symlink: bool,
    /// It does not match `path`, but may be a rotated log that did.
    pub is_outside: bool,
}

impl Entry {
    /// `None` unless the path leads to a regular file.
    pub fn of(path: &Path) -> io::Result<Option<Self>> {
        let metadata = fs::symlink_metadata(path)?;
        let is_symlink = metadata.is_symlink();
        let metadata = if is_symlink { fs::metadata(path)? } else { metadata };
        let (name, stat) = (path.to_string_lossy().into_owned(), Stat::of(&metadata));
        Ok(metadata.is_file().then(|| Self { name, path: path.into(), stat, is_symlink, is_outside: false }))
    }

    /// Fails with `NotFound` also if another file has taken the name since it was listed.
    pub fn open(&self) -> io::Result<(Arc<OpenFile>, Content)> {
        // Opening a named pipe would block.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&self.path)?;
        let stat = Stat::of(&file.metadata()?);
        if (stat.inode, stat.id) != (self.stat.inode, self.stat.id) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let file = Arc::new(OpenFile { file, stat });
        Ok((Arc::clone(&file), Content::new(file)?))
    }
}

/// A file up to the size it had when it was opened.
pub struct OpenFile {
    file: File,
    pub stat: Stat,
}

impl OpenFile {
    pub fn was_modified(&self) -> bool {
        let now = self.file.metadata().map(|metadata| Stat::of(&metadata));
        !now.is_ok_and(|now| (now.size, now.modified) == (self.stat.size, self.stat.modified))
    }
}

impl Blob for OpenFile {
    fn size(&self) -> u64 {
        self.stat.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        check_for_interrupts();
        self.file.read_exact_at(buffer, offset)
    }
}

/// The first and last stored bytes.
pub fn samples(blob: &dyn Blob) -> io::Result<[Vec<u8>; 2]> {
    let tail_start = blob.size().saturating_sub(SAMPLE_BYTES as u64);
    Ok([blob.read_range(0, SAMPLE_BYTES)?, blob.read_range(tail_start, SAMPLE_BYTES)?])
}

/// A hash of the size and the [`samples`], which include the checksum of compressed files.
pub fn fingerprint(blob: &dyn Blob) -> io::Result<u64> {
    Ok(xxh3_64_with_seed(&samples(blob)?.concat(), blob.size()))
}
