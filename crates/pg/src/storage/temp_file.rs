//! PostgreSQL's temporary files. They honor `temp_file_limit` and `temp_tablespaces`, and are removed when the query
//! completes or fails.

use crate::error::OrochiError;
use crate::pg_sys;

/// A file that is written to its end, then read from its start.
pub struct TempFile {
    file: *mut pg_sys::BufFile,
    /// What is read after its end.
    following: Option<Box<TempFile>>,
}

impl TempFile {
    /// Takes ownership of an open file.
    ///
    /// # Safety
    /// `file` must not be used in any other way.
    pub unsafe fn new(file: *mut pg_sys::BufFile) -> Self {
        Self { file, following: None }
    }

    /// This file and then others, to be read as one; all must be at their starts.
    pub fn chain(files: impl Iterator<Item = Self>) -> Option<Self> {
        files.fold(None, |following, file| Some(Self { following: following.map(Box::new), ..file }))
    }

    /// Lets other processes read a file that was made for them, and closes it.
    pub fn publish(self) {
        // SAFETY: `self.file` is open: only `close` closes it, and that consumes its single owner.
        unsafe { pg_sys::BufFileExportFileSet(self.file) };
        self.close();
    }

    /// An empty file.
    ///
    /// # Safety
    /// The current memory context must live as long as the file.
    pub unsafe fn create() -> Self {
        // SAFETY: the `BufFile` is new and has no other owner. It is allocated in the current context, which outlives
        // it.
        unsafe {
            pg_sys::PrepareTempTablespaces();
            Self::new(pg_sys::BufFileCreateTemp(false))
        }
    }

    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) {
        // SAFETY: the file is open; its function only reads the bytes.
        unsafe { pg_sys::BufFileWrite(self.file, bytes.as_ptr().cast_mut().cast(), bytes.len()) };
    }

    /// Seeks to the start.
    pub fn rewind(&mut self) -> Result<(), OrochiError> {
        // SAFETY: `self.file` is open: only `close` closes it, and that consumes its single owner.
        match unsafe { pg_sys::BufFileSeek(self.file, 0, 0, 0) } {
            0 => Ok(()),
            _ => Err(OrochiError::Internal("could not rewind a temporary file".into())),
        }
    }

    /// Seeks to a byte offset, which must not be beyond the end.
    pub fn seek(&mut self, offset: usize) -> Result<(), OrochiError> {
        // SAFETY: `self.file` is open until `close` consumes it. An offset beyond the first segment carries over into
        // the others.
        match unsafe { pg_sys::BufFileSeek(self.file, 0, offset as _, 0) } {
            0 => Ok(()),
            _ => Err(OrochiError::Internal(format!("could not seek to offset {offset} of a temporary file"))),
        }
    }

    /// Fills the buffer; false at the end of the file.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<bool, OrochiError> {
        // SAFETY: the file is open and the buffer as long as stated.
        match unsafe { pg_sys::BufFileRead(self.file, buffer.as_mut_ptr().cast(), buffer.len()) } {
            0 if !buffer.is_empty() => match self.following.take() {
                Some(following) => {
                    std::mem::replace(self, *following).close();
                    self.read(buffer)
                }
                None => Ok(false),
            },
            len if len == buffer.len() => Ok(true),
            len => Err(OrochiError::Internal(format!(
                "could read only {len} of {} bytes of a temporary file",
                buffer.len()
            ))),
        }
    }

    /// Fills the buffer from a byte offset; false if that is beyond the end.
    pub fn read_from(&mut self, offset: u64, buffer: &mut [u8]) -> Result<bool, OrochiError> {
        // PRIVATE: [layout] Copies the segment size of temporary files.
        // Check: `MAX_PHYSICAL_FILESIZE`.
        /// `MAX_PHYSICAL_FILESIZE` of buffile.c.
        const SEGMENT: u64 = 1 << 30;
        // SAFETY: `self.file` is open: only `close` closes it, and that consumes its single owner.
        let status = unsafe { pg_sys::BufFileSeek(self.file, (offset / SEGMENT) as i32, (offset % SEGMENT) as _, 0) };
        Ok(status == 0 && self.read(buffer)?)
    }

    /// Removes the file.
    pub fn close(self) {
        // SAFETY: `self.file` is open: only `close` closes it, and that consumes its single owner.
        unsafe { pg_sys::BufFileClose(self.file) };
        if let Some(following) = self.following {
            following.close();
        }
    }
}
