//! Temporary files shared by the processes of a parallel plan. They are removed when the last process detaches.

use super::temp_file::TempFile;
use crate::pg_sys;
use std::ffi::{CStr, c_int};

/// `O_RDONLY` (fcntl.h).
const READ_ONLY: c_int = 0;

/// A handle for a file set in shared memory.
#[derive(Debug, Clone, Copy)]
pub struct SharedFiles(*mut pg_sys::SharedFileSet);

impl SharedFiles {
    /// Initializes a set.
    ///
    /// # Safety
    /// `set` must be within `segment`, which must stay mapped while the handle is used.
    pub unsafe fn create(set: *mut pg_sys::SharedFileSet, segment: *mut pg_sys::dsm_segment) -> Self {
        // SAFETY: `set` is writable memory of the mapped `segment`, so it outlives the detach callback that this
        // registers.
        unsafe { pg_sys::SharedFileSetInit(set, segment) };
        Self(set)
    }

    /// Attaches to a set that another process has initialized.
    ///
    /// # Safety
    /// As for [`Self::create`], which must have initialized the set.
    pub unsafe fn join(set: *mut pg_sys::SharedFileSet, segment: *mut pg_sys::dsm_segment) -> Self {
        // SAFETY: `set` is an initialized set in the mapped `segment`, so it outlives the detach callback that this
        // registers.
        unsafe { pg_sys::SharedFileSetAttach(set, segment) };
        Self(set)
    }

    /// Removes all files, which nobody may use.
    pub fn clear(self) {
        // SAFETY: the handle's set is initialized, and its segment is mapped.
        unsafe { pg_sys::SharedFileSetDeleteAll(self.0) };
    }

    /// A new file, which only this process may write, and others read when it was [published](TempFile::publish).
    ///
    /// # Safety
    /// The current memory context must live as long as the file.
    pub unsafe fn write(self, name: &CStr) -> TempFile {
        // SAFETY: the set's segment is mapped, and the name is terminated. The current context outlives the new
        // `BufFile`.
        unsafe { TempFile::new(pg_sys::BufFileCreateFileSet(&raw mut (*self.0).fs, name.as_ptr())) }
    }

    /// A file that was published; `None` if there is none of that name.
    ///
    /// # Safety
    /// As for [`Self::write`].
    pub unsafe fn read(self, name: &CStr) -> Option<TempFile> {
        // SAFETY: the set's segment is mapped, and the name is terminated. The current context outlives the new
        // `BufFile`.
        unsafe {
            let file = pg_sys::BufFileOpenFileSet(&raw mut (*self.0).fs, name.as_ptr(), READ_ONLY, true);
            (!file.is_null()).then(|| TempFile::new(file))
        }
    }
}
