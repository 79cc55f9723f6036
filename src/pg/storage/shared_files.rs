//! Temporary files shared by the processes of a parallel plan. They are removed when the last process detaches.

use super::temp_file::TempFile;
use crate::pg::pg_sys;
use std::ffi::{CStr, c_int};

/// `O_RDONLY` (fcntl.h).
const READ_ONLY: c_int = 0;

/// Access to the files of a set, which lies in shared memory.
#[derive(Debug, Clone, Copy)]
pub struct SharedFiles(*mut pg_sys::SharedFileSet);

impl SharedFiles {
    /// Begins a set.
    ///
    /// # Safety
    /// `place` must lie in this segment, and stay there until nobody uses the set.
    pub unsafe fn create(place: *mut pg_sys::SharedFileSet, segment: *mut pg_sys::dsm_segment) -> Self {
        // SAFETY: the caller's promise.
        unsafe { pg_sys::SharedFileSetInit(place, segment) };
        Self(place)
    }

    /// Uses the set that another process has begun.
    ///
    /// # Safety
    /// As for [`Self::create`], by which the set must have been made.
    pub unsafe fn join(place: *mut pg_sys::SharedFileSet, segment: *mut pg_sys::dsm_segment) -> Self {
        // SAFETY: the caller's promise.
        unsafe { pg_sys::SharedFileSetAttach(place, segment) };
        Self(place)
    }

    /// Removes all files, which nobody may use.
    pub fn clear(self) {
        // SAFETY: the set exists.
        unsafe { pg_sys::SharedFileSetDeleteAll(self.0) };
    }

    /// A new file, which only this process may write, and others read when it was [published](TempFile::publish).
    ///
    /// # Safety
    /// The current memory context must live as long as the file.
    pub unsafe fn write(self, name: &CStr) -> TempFile {
        // SAFETY: the caller's promise; the set exists.
        unsafe { TempFile::new(pg_sys::BufFileCreateFileSet(&raw mut (*self.0).fs, name.as_ptr())) }
    }

    /// A file that was published; `None` if there is none of that name.
    ///
    /// # Safety
    /// As for [`Self::write`].
    pub unsafe fn read(self, name: &CStr) -> Option<TempFile> {
        // SAFETY: the caller's promise; the set exists.
        unsafe {
            let file = pg_sys::BufFileOpenFileSet(&raw mut (*self.0).fs, name.as_ptr(), READ_ONLY, true);
            (!file.is_null()).then(|| TempFile::new(file))
        }
    }
}
