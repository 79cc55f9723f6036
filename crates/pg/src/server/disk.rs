//! Free space of file systems.

use std::ffi::CString;
use std::mem::MaybeUninit;

/// Bytes that the server can still write under `path`, which may be relative to the data directory. 0 if inodes are exhausted.
#[allow(clippy::useless_conversion, reason = "the field types depend on the platform")]
pub fn free_bytes(path: &str) -> Option<u64> {
    let (path, mut stats) = (CString::new(path).ok()?, MaybeUninit::uninit());
    // SAFETY: the path is terminated, and statvfs has filled the structure when it returns 0.
    let stats = unsafe { (libc::statvfs(path.as_ptr(), stats.as_mut_ptr()) == 0).then(|| stats.assume_init()) }?;
    let has_inodes = stats.f_files == 0 || stats.f_favail > 0;
    Some(if has_inodes { u64::from(stats.f_bavail).saturating_mul(stats.f_frsize.into()) } else { 0 })
}
