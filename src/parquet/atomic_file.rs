//! A file that gets its name only when it is complete.
//!
//! Until then it has no name, so even a killed process leaves nothing behind. Where the file system lacks `O_TMPFILE`,
//! it has a hidden one.

use crate::pg::server::session_settings;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// As PostgreSQL's COPY creates files.
const MODE: u32 = 0o644;
/// Writeback starts after each of these, so that little remains for the final fsync.
const WRITEBACK_BYTES: usize = 8 << 20;

pub struct AtomicFile {
    file: File,
    /// `None` for a pipe or device, which is written directly.
    staging: Option<Staging>,
    syncs: bool,
    unsynced_bytes: usize,
}

struct Staging {
    target: PathBuf,
    temporary: PathBuf,
    is_linked: bool,
}

impl AtomicFile {
    pub fn create(path: &Path) -> io::Result<Self> {
        let (target, replaced) = match File::options().write(true).open(path) {
            Ok(file) if !file.metadata()?.is_file() => {
                return Ok(Self { file, staging: None, syncs: false, unsynced_bytes: 0 });
            }
            Ok(file) => (path.canonicalize()?, Some(file.metadata()?)),
            Err(error) if error.kind() == ErrorKind::NotFound => (path.into(), None),
            Err(error) => return Err(error),
        };
        let temporary =
            target.with_file_name(format!(".orochi-{:016x}.tmp", RandomState::new().hash_one(std::process::id())));
        let unnamed = File::options().write(true).custom_flags(libc::O_TMPFILE).open(target.with_file_name("."));
        let unnamed = unnamed.and_then(|file| fs::metadata(descriptor_path(&file)).map(|_| file));
        let is_linked = unnamed.is_err();
        let file = unnamed.or_else(|_| File::create_new(&temporary))?;
        // Both can be refused, by the file system or for a foreign group. The file then stays private.
        if replaced.as_ref().is_none_or(|old| {
            std::os::unix::fs::fchown(&file, None, Some(old.gid())).is_ok() || old.mode() & 0o004 != 0
        }) {
            file.set_permissions(Permissions::from_mode(replaced.map_or(MODE, |old| old.mode() & 0o777))).ok();
        }
        Ok(Self {
            file,
            staging: Some(Staging { target, temporary, is_linked }),
            syncs: session_settings::equals(c"fsync", c"on"),
            unsynced_bytes: 0,
        })
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unsynced_bytes += bytes.len();
        if self.syncs && self.unsynced_bytes >= WRITEBACK_BYTES {
            self.unsynced_bytes = 0;
            // SAFETY: a hint for an open descriptor, without pointers. The fsync reports any failure.
            unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
        }
        self.file.write_all(bytes)
    }

    pub fn finish(self) -> io::Result<()> {
        let Some(mut staging) = self.staging else { return Ok(()) };
        if self.syncs {
            self.file.sync_all()?;
        }
        if !staging.is_linked {
            let (from, to) =
                (CString::new(descriptor_path(&self.file))?, CString::new(staging.temporary.as_os_str().as_bytes())?);
            // SAFETY: both paths are terminated.
            if unsafe {
                libc::linkat(libc::AT_FDCWD, from.as_ptr(), libc::AT_FDCWD, to.as_ptr(), libc::AT_SYMLINK_FOLLOW)
            } != 0
            {
                return Err(io::Error::last_os_error());
            }
            staging.is_linked = true;
        }
        fs::rename(&staging.temporary, &staging.target)?;
        staging.is_linked = false;
        if self.syncs {
            // Not every directory can be opened or synced.
            File::open(staging.target.with_file_name(".")).and_then(|directory| directory.sync_all()).ok();
        }
        Ok(())
    }
}

fn descriptor_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_linked {
            fs::remove_file(&self.temporary).ok();
        }
    }
}
