//! Repeats the startup phase of the wire protocol on this backend's socket, for a new libpq connection at the other end.

use crate::compat::session::{self, port};
use crate::ffi::externs::guarded;
use crate::ffi::headers;
use crate::pg_sys;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};

// libpq/libpq.h and utils/timeout.h
guarded! {
    fn secure_open_server(port: *mut c_void) -> c_int;
    fn secure_close(port: *mut c_void);
    fn secure_write(port: *mut c_void, bytes: *const u8, length: usize) -> isize;
    fn pq_startmsgread();
    fn pq_endmsgread();
    fn pq_getbytes(bytes: *mut u8, length: usize) -> c_int;
    fn RegisterTimeout(id: c_int, handler: Option<unsafe extern "C-unwind" fn()>) -> c_int;
    fn enable_timeout_after(id: c_int, milliseconds: c_int);
    fn disable_timeout(id: c_int, keep_indicator: bool);
}

const TIMEOUT_MS: c_int = 10_000;
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const CANCEL_REQUEST: u128 = 80_877_102;

static SOCKET: AtomicI32 = AtomicI32::new(-1);
static TIMEOUT_ID: OnceLock<c_int> = OnceLock::new();

/// The packet that cancels this backend's statement, as a big-endian number. `None` if the key is longer than in protocol 3.0.
pub fn cancel_packet() -> Option<u128> {
    session::cancel_key().map(|key| 16 << 96 | CANCEL_REQUEST << 64 | (super::my_pid() as u128) << 32 | u128::from(key))
}

// PRIVATE: [session] Clears `whereToSendOutput`, to exit without a message to the client.
// Check: The end of a session in `PostgresMain`.
/// Ends this backend without a message.
pub fn disconnect() -> ! {
    // SAFETY: the exit callbacks abort the transaction, as when the client has disconnected.
    unsafe {
        pg_sys::whereToSendOutput = pg_sys::CommandDest::DestNone;
        pg_sys::proc_exit(0);
    }
    #[allow(unreachable_code, reason = "only some versions declare that proc_exit does not return")]
    std::process::abort()
}

// PRIVATE: [speed] [Connection handover](docs/internals/cluster.md#connection-handover) repeats the startup on a
// backend's socket, with `ExitOnAnyError` set. `orochi.enable_connection_handover` disables it.
// Without it: 9x when sessions take turns for one read.
// Check: `ProcessStartupPacket`, `secure_open_server`; new session state.
/// Call it during a simple query. Ends the backend unless the text of the new client's first query is `proof`. The current query's result answers that one.
pub fn accept(uses_tls: bool, proof: &str) {
    // The TLS handshake serves no interrupts.
    extern "C-unwind" fn on_timeout() {
        // SAFETY: the call is async-signal-safe, and the socket stays open until the process ends.
        unsafe { libc::shutdown(SOCKET.load(SeqCst), libc::SHUT_RDWR) };
    }
    // SAFETY: a backend that executes a simple query has a port, and is not reading a message.
    unsafe {
        SOCKET.store((*port()).sock, SeqCst);
        let timeout =
            *TIMEOUT_ID.get_or_init(|| RegisterTimeout(headers::TimeoutId::USER_TIMEOUT as c_int, Some(on_timeout)));
        // An error must not return an unauthenticated client to the main loop.
        let exits_on_error = std::ptr::replace(&raw mut pg_sys::ExitOnAnyError, true);
        enable_timeout_after(timeout, TIMEOUT_MS);
        if first_query(uses_tls).is_none_or(|text| text.strip_suffix(b"\0") != Some(proof.as_bytes())) {
            disconnect();
        }
        disable_timeout(timeout, false);
        pg_sys::ExitOnAnyError = exits_on_error;
    }
}

fn first_query(uses_tls: bool) -> Option<Vec<u8>> {
    if uses_tls {
        // PRIVATE: [session] Takes the socket out of `MyProcPort` while it closes the TLS session, so that no alert is
        // sent.
        // Check: `secure_close`, `be_tls_close`.
        // SAFETY: the port is this backend's. Without a socket, it sends no closing alert, which the new client could not decrypt.
        unsafe {
            (*port()).sock = -1;
            secure_close(port().cast());
            (*port()).sock = SOCKET.load(SeqCst);
        }
        read_packet().filter(|packet| *packet == SSL_REQUEST)?;
        write(b"S")?;
        // SAFETY: the port has no TLS session, as before a login.
        (unsafe { secure_open_server(port().cast()) } == 0).then_some(())?;
    }
    read_packet()?;
    // AuthenticationOk, BackendKeyData without the key, and ReadyForQuery.
    write(
        &[b"R\0\0\0\x08\0\0\0\0K\0\0\0\x0c".as_slice(), &super::my_pid().to_be_bytes(), b"\0\0\0\0Z\0\0\0\x05I"]
            .concat(),
    )?;
    read(1).filter(|kind| kind == b"Q")?;
    read_packet()
}

fn read_packet() -> Option<Vec<u8>> {
    let length = u32::from_be_bytes(*read(4)?.first_chunk()?) as usize;
    read(length.checked_sub(4).filter(|length| *length <= headers::MAX_STARTUP_PACKET_LENGTH as usize)?)
}

fn read(length: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length];
    // SAFETY: the buffer has that length, and no other message is being read.
    unsafe {
        pq_startmsgread();
        let status = pq_getbytes(bytes.as_mut_ptr(), length);
        pq_endmsgread();
        (status == 0).then_some(bytes)
    }
}

fn write(bytes: &[u8]) -> Option<()> {
    // SAFETY: the port is this backend's, and the buffer has that length.
    (unsafe { secure_write(port().cast(), bytes.as_ptr(), bytes.len()) } == bytes.len() as isize).then_some(())
}
