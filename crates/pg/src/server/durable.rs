//! File operations that survive a power failure. A new, renamed or removed name is durable only once its directory is synced.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: impl AsRef<Path>) -> io::Result<()> {
    File::open(path.as_ref().with_file_name("."))?.sync_all()
}

/// Replaces a file atomically. `content` gets the inode of the new file. Only one process may write a file at a time.
pub fn replace(path: impl AsRef<Path>, content: impl FnOnce(u64) -> io::Result<Vec<u8>>) -> io::Result<()> {
    let mut staged = path.as_ref().as_os_str().to_owned();
    staged.push(".new");
    let mut file = File::create(&staged)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    let inode = file.metadata()?.ino();
    file.write_all(&content(inode)?)?;
    file.sync_all()?;
    fs::rename(&staged, &path)?;
    sync_parent(path)
}

/// Removes a file, which need not exist.
pub fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    match fs::remove_file(&path) {
        Ok(()) => sync_parent(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
