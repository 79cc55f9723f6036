//! The COPY sub-protocol for a stream of bytes.

use crate::error::OrochiError;
use crate::ffi::externs::guarded;
use crate::ffi::headers;
use crate::{check_for_interrupts, pg_sys};
use pgrx::PgSqlErrorCode::{ERRCODE_CONNECTION_FAILURE, ERRCODE_PROTOCOL_VIOLATION, ERRCODE_QUERY_CANCELED};
use std::ffi::{c_char, c_int};

const COPY_IN_RESPONSE: u8 = b'G';
const COPY_OUT_RESPONSE: u8 = b'H';
const COPY_DATA: u8 = b'd';
const COPY_DONE: u8 = b'c';
const COPY_FAIL: u8 = b'f';
const FLUSH: u8 = b'H';
const SYNC: u8 = b'S';
const BINARY: u8 = 1;
const SEND_BYTES: usize = 256 << 10;

guarded! {
    /// Starts reading a message (libpq/libpq.h).
    fn pq_startmsgread();
    /// Reads its type, or returns EOF (libpq/libpq.h).
    fn pq_getbyte() -> c_int;
    /// Reads its body, or returns EOF (libpq/libpq.h).
    fn pq_getmessage(body: pg_sys::StringInfo, limit: c_int) -> c_int;
}

/// The front of `PQcommMethods` (libpq/libpq.h).
#[repr(C)]
struct Methods {
    reset: unsafe extern "C-unwind" fn(),
    flush: unsafe extern "C-unwind" fn() -> c_int,
    flush_if_writable: unsafe extern "C-unwind" fn() -> c_int,
    is_send_pending: unsafe extern "C-unwind" fn() -> bool,
    put_message: unsafe extern "C-unwind" fn(c_char, *const c_char, usize) -> c_int,
}

headers::assert_layout!(Methods = headers::PQcommMethods { flush: flush, put_message: putmessage });

unsafe extern "C" {
    static mut PqCommMethods: *const Methods;
}

/// Queues a protocol message, if there is a client. Allocates nothing and raises nothing.
pub fn put(kind: u8, body: &[u8]) {
    // SAFETY: a backend with a client has set the methods. A failure to send only sets the flag of a lost connection.
    unsafe {
        if pg_sys::whereToSendOutput == pg_sys::CommandDest::DestRemote {
            ((*PqCommMethods).put_message)(kind as c_char, body.as_ptr().cast(), body.len());
        }
    }
}

fn begin(kind: u8, columns: usize) -> Result<(), OrochiError> {
    // SAFETY: only the main thread uses the variable.
    if unsafe { pg_sys::whereToSendOutput } != pg_sys::CommandDest::DestRemote {
        return Err(OrochiError::Unsupported {
            what: "COPY with STDIN or STDOUT needs a client connection".into(),
            hint: None,
        });
    }
    put(kind, &[&[BINARY][..], &(columns as u16).to_be_bytes(), &[0, BINARY].repeat(columns)].concat());
    Ok(())
}

pub fn begin_output(columns: usize) -> Result<(), OrochiError> {
    begin(COPY_OUT_RESPONSE, columns)
}

pub fn send(bytes: &[u8]) {
    bytes.chunks(SEND_BYTES).for_each(|chunk| put(COPY_DATA, chunk));
}

pub fn end_output() {
    put(COPY_DONE, &[]);
}

/// Asks the client for its data, and passes on all of it.
pub fn receive(columns: usize, each: &mut dyn FnMut(&[u8])) -> Result<(), OrochiError> {
    begin(COPY_IN_RESPONSE, columns)?;
    // SAFETY: a backend with a client has set the methods.
    let buffer = unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| ((*PqCommMethods).flush)());
        pg_sys::makeStringInfo()
    };
    let (sqlstate, detail) = loop {
        check_for_interrupts();
        // SAFETY: the body is used before the buffer is filled again. Cancellation is held so that no message is read in part.
        let message = unsafe {
            pg_sys::QueryCancelHoldoffCount += 1;
            pq_startmsgread();
            let kind =
                u8::try_from(pq_getbyte()).ok().filter(|_| pq_getmessage(buffer, headers::LARGE_MESSAGE_LIMIT) == 0);
            pg_sys::QueryCancelHoldoffCount -= 1;
            kind.map(|kind| (kind, std::slice::from_raw_parts((*buffer).data.cast::<u8>(), (*buffer).len as usize)))
        };
        match message {
            Some((COPY_DATA, body)) => each(body),
            Some((COPY_DONE, _)) => return Ok(()),
            Some((FLUSH | SYNC, _)) => {}
            Some((COPY_FAIL, why)) => {
                break (
                    ERRCODE_QUERY_CANCELED,
                    format!("The client reported: {:.500}", String::from_utf8_lossy(why).replace('\0', "")),
                );
            }
            Some((kind, _)) => break (ERRCODE_PROTOCOL_VIOLATION, format!("Message type 0x{kind:02X} is unexpected.")),
            None => break (ERRCODE_CONNECTION_FAILURE, "The client has closed the connection.".into()),
        }
    };
    Err(OrochiError::OperationFailed { what: "COPY from stdin failed".into(), sqlstate, detail, hint: None })
}
