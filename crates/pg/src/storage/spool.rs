//! Random access to a stream, through a temporary file.

use super::temp_file::TempFile;
use crate::error::OrochiError;
use crate::{check_for_interrupts, unwinding};
use orochi_formats::blob::Blob;
use std::cell::RefCell;
use std::io;

/// Must be dropped before the memory context in which it was filled.
pub struct Spool {
    file: RefCell<Option<TempFile>>,
    size: u64,
}

// SAFETY: the `parquet` crate requires these bounds of a `Blob`, but its readers start no threads.
unsafe impl Send for Spool {}
// SAFETY: the `parquet` crate's readers start no threads, so only the main thread borrows the cell.
unsafe impl Sync for Spool {}

impl Spool {
    pub fn fill(produce: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), OrochiError>) -> Result<Self, OrochiError> {
        // SAFETY: the type's contract keeps the memory context alive.
        let (mut file, mut size) = (unsafe { TempFile::create() }, 0);
        produce(&mut |bytes| {
            file.write(bytes);
            size += bytes.len() as u64;
        })?;
        Ok(Self { file: Some(file).into(), size })
    }
}

impl Blob for Spool {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        check_for_interrupts();
        match self.file.borrow_mut().as_mut().map(|file| file.read_from(offset, buffer)) {
            Some(Ok(true)) => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.file.take().filter(|_| !unwinding()).into_iter().for_each(TempFile::close);
    }
}
