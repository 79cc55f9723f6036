//! Socket options and waits. Except for [`poll_with_latch`], all functions accept the descriptor -1 of a closed connection.

use crate::pg::pg_sys;
use std::ffi::{c_int, c_long};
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
    poll(socket, events, timeout.as_millis() as c_int)
}

/// Waits for `POLLIN` or `POLLOUT`. False after the timeout or a signal.
pub fn poll(socket: c_int, events: i16, milliseconds: c_int) -> bool {
    let mut one = libc::pollfd { fd: socket, events, revents: 0 };
    // SAFETY: the array has one entry.
    unsafe { libc::poll(&mut one, 1, milliseconds) > 0 }
}

/// Like [`poll`], but also returns when the latch is set, and resets it. The caller must then check for interrupts.
pub fn poll_with_latch(socket: c_int, events: i16, milliseconds: c_int) -> bool {
    let flag = |event: i16, flag: u32| if events & event != 0 { flag } else { 0 };
    let ready = flag(libc::POLLIN, pg_sys::WL_SOCKET_READABLE) | flag(libc::POLLOUT, pg_sys::WL_SOCKET_WRITEABLE);
    let all = (ready | pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH) as c_int;
    // SAFETY: the latch is this process's own; a socket that is not open raises an error.
    let happened = unsafe {
        let happened = pg_sys::WaitLatchOrSocket(
            pg_sys::MyLatch,
            all,
            socket,
            c_long::from(milliseconds),
            pg_sys::PG_WAIT_EXTENSION,
        );
        pg_sys::ResetLatch(pg_sys::MyLatch);
        happened
    };

    happened as u32 & ready != 0
}
