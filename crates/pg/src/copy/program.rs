//! The shell command of a COPY with PROGRAM.

use crate::error::OrochiError;
use crate::{check_for_interrupts, pg_sys};
use std::ffi::CStr;
use std::io;

/// After an error, the abort of the transaction closes the pipe.
pub struct Program<'a> {
    command: &'a CStr,
    pipe: *mut libc::FILE,
}

impl<'a> Program<'a> {
    fn start(command: &'a CStr, mode: &CStr) -> Result<Self, OrochiError> {
        // SAFETY: both strings are terminated.
        let program = Self { command, pipe: unsafe { pg_sys::OpenPipeStream(command.as_ptr(), mode.as_ptr()) }.cast() };
        if program.pipe.is_null() { Err(program.failure(io::Error::last_os_error())) } else { Ok(program) }
    }

    pub fn for_writing(command: &'a CStr) -> Result<Self, OrochiError> {
        Self::start(command, c"w")
    }

    /// Runs a command, and passes on all its output.
    pub fn read_all(command: &'a CStr, each: &mut dyn FnMut(&[u8])) -> Result<(), OrochiError> {
        let (program, mut buffer) = (Self::start(command, c"r")?, vec![0_u8; 64 << 10]);
        loop {
            check_for_interrupts();
            // SAFETY: the pipe is open, and the length is the buffer's.
            match unsafe { libc::read(libc::fileno(program.pipe), buffer.as_mut_ptr().cast(), buffer.len()) } {
                0 => return program.finish(),
                ..0 => return Err(program.failure(io::Error::last_os_error())),
                length => each(&buffer[..length as usize]),
            }
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), OrochiError> {
        // SAFETY: the pipe is open, and the length is the slice's.
        let written = unsafe { libc::fwrite(bytes.as_ptr().cast(), 1, bytes.len(), self.pipe) };
        if written == bytes.len() { Ok(()) } else { Err(self.failure(io::Error::last_os_error())) }
    }

    /// Waits for the command to exit.
    pub fn finish(self) -> Result<(), OrochiError> {
        // SAFETY: this consumes the open pipe. The description is a new, terminated string.
        unsafe {
            match pg_sys::ClosePipeStream(self.pipe.cast()) {
                0 => Ok(()),
                -1 => Err(self.failure(io::Error::last_os_error())),
                status => Err(self.failure(CStr::from_ptr(pg_sys::wait_result_to_str(status)).to_string_lossy())),
            }
        }
    }

    fn failure(&self, why: impl ToString) -> OrochiError {
        // A cancel request also signals the command.
        check_for_interrupts();
        OrochiError::OperationFailed {
            what: format!("program \"{}\" failed", self.command.to_string_lossy()),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_EXTERNAL_ROUTINE_EXCEPTION,
            detail: why.to_string(),
            hint: None,
        }
    }
}
