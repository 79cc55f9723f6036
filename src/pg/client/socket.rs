//! Options of a connection's socket. All functions accept the descriptor -1 of a closed connection.

use std::ffi::c_int;
use std::time::Duration;

/// From fcntl.h on Linux; the libc crate lacks it.
const F_SETSIG: c_int = 10;

/// Breaks a TCP connection whose peer has acknowledged nothing for `limit`, and probes an idle one every second.
pub fn limit_silence(socket: c_int, limit: Duration) {
    let options =
        [(libc::TCP_KEEPIDLE, 1), (libc::TCP_KEEPINTVL, 1), (libc::TCP_USER_TIMEOUT, limit.as_millis() as c_int)];
    for (option, value) in options {
        // SAFETY: the value is passed with its size. A Unix socket rejects the options, and does not need them.
        unsafe {
            libc::setsockopt(socket, libc::IPPROTO_TCP, option, (&raw const value).cast(), size_of::<c_int>() as _)
        };
    }
}

/// Whether the kernel sends this process SIGTERM when data, end of file or an error arrives. False if that could not be changed.
pub fn terminate_on_input(socket: c_int, is_enabled: bool) -> bool {
    // SAFETY: these calls take only integers, and change only the flags of this descriptor.
    unsafe {
        let flags = libc::fcntl(socket, libc::F_GETFL);
        let wanted = if is_enabled { flags | libc::O_ASYNC } else { flags & !libc::O_ASYNC };
        let set_signal = || {
            libc::fcntl(socket, libc::F_SETOWN, libc::getpid()) == 0
                && libc::fcntl(socket, F_SETSIG, libc::SIGTERM) == 0
        };
        flags >= 0 && (!is_enabled || set_signal()) && libc::fcntl(socket, libc::F_SETFL, wanted) == 0
    }
}

/// Whether data, end of file or an error is waiting.
pub fn has_input(socket: c_int) -> bool {
    await_ready(socket, false, Duration::ZERO)
}

/// Whether the socket becomes readable, or writable, in time. Serves no interrupts, so any thread may call it.
pub fn await_ready(socket: c_int, to_write: bool, timeout: Duration) -> bool {
    let events = if to_write { libc::POLLOUT } else { libc::POLLIN };
    let mut entry = libc::pollfd { fd: socket, events, revents: 0 };
    // SAFETY: the array has one entry.
    unsafe { libc::poll(&mut entry, 1, timeout.as_millis() as c_int) > 0 }
}
