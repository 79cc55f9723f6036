//! Periodic timers on the monotonic clock. PostgreSQL's timeouts use the wall clock, and pause when that is set back.

use crate::error::OrochiError;
use crate::pg_sys::{Latch, MyLatch};
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::time::Duration;

/// Runs in a signal handler: it may use atomics and the clock, and send signals.
pub type Callback = unsafe extern "C-unwind" fn();

// Unguarded, because a signal handler calls it.
unsafe extern "C" {
    fn SetLatch(latch: *mut Latch);
}

// PRIVATE: [session] Installs a handler for SIGRTMIN.
// Check: `PostgresMain` and `BackgroundWorkerMain` use no real-time signal.
/// Calls `callback` and sets the latch every `period`, whatever the process does otherwise, until it exits.
pub fn every(period: Duration, callback: Callback) {
    let interval = libc::timespec { tv_sec: period.as_secs() as libc::time_t, tv_nsec: period.subsec_nanos().into() };
    let schedule = libc::itimerspec { it_interval: interval, it_value: interval };
    // SAFETY: zero is valid for both structures, and the kernel copies them. PostgreSQL uses no real-time signals.
    let is_started = unsafe {
        let (mut action, mut event): (libc::sigaction, libc::sigevent) = (std::mem::zeroed(), std::mem::zeroed());
        (action.sa_sigaction, action.sa_flags) = (on_signal as *const () as usize, libc::SA_SIGINFO | libc::SA_RESTART);
        (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGRTMIN());
        event.sigev_value.sival_ptr = callback as *mut c_void;
        let mut timer = null_mut();
        libc::sigaction(libc::SIGRTMIN(), &action, null_mut()) == 0
            && libc::timer_create(libc::CLOCK_MONOTONIC, &mut event, &mut timer) == 0
            && libc::timer_settime(timer, 0, &schedule, null_mut()) == 0
    };
    if !is_started {
        let detail = format!("Could not create a timer: {}.", std::io::Error::last_os_error());
        OrochiError::OutOfMemory { detail }.raise();
    }
}

unsafe extern "C" fn on_signal(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: a timer's signal carries the callback that `every` gave it. That and `SetLatch` are async-signal-safe.
    unsafe {
        if (*info).si_code == libc::SI_TIMER {
            let errno = *libc::__errno_location();
            std::mem::transmute::<*mut c_void, Callback>((*info).si_value().sival_ptr)();
            SetLatch(MyLatch);
            *libc::__errno_location() = errno;
        }
    }
}
