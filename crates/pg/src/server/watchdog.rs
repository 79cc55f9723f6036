//! Cancels a background worker's current work, wherever it waits or computes, once another process stops sending keepalives.

use super::timer;
use crate::compat::workers::set_signal_handler;
use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(500);
/// Counting ticks instead of time ignores a pause of the whole machine.
const MAX_SILENT_TICKS: u32 = 8;

static IS_ARMED: AtomicBool = AtomicBool::new(false);
static HAS_KEEPALIVE: AtomicBool = AtomicBool::new(false);
static SILENT_TICKS: AtomicU32 = AtomicU32::new(0);

/// Call once, in a background worker.
pub fn install() {
    // SAFETY: the handler only stores atomics, and background workers have no other use for this signal.
    unsafe { set_signal_handler(libc::SIGUSR2 as u32, on_keepalive) };
    timer::every(TICK, on_tick);
}

pub fn arm() {
    SILENT_TICKS.store(0, SeqCst);
    IS_ARMED.store(true, SeqCst);
}

pub fn disarm() {
    IS_ARMED.store(false, SeqCst);
    super::clear_cancel();
}

/// Whether a keepalive has arrived since the last call.
pub fn take_keepalive() -> bool {
    HAS_KEEPALIVE.swap(false, SeqCst)
}

/// `pid` must be that of a worker with a watchdog.
pub fn keep_alive(pid: i32) {
    send(pid, libc::SIGUSR2);
}

/// Cancels a worker's current work at once.
pub fn cancel(pid: i32) {
    send(pid, libc::SIGINT);
}

fn send(pid: i32, signal: c_int) {
    if pid > 0 {
        // SAFETY: `kill` takes no pointer and is async-signal-safe. A positive PID addresses one process, never a group.
        unsafe { libc::kill(pid, signal) };
    }
}

extern "C-unwind" fn on_keepalive(_: c_int) {
    SILENT_TICKS.store(0, SeqCst);
    HAS_KEEPALIVE.store(true, SeqCst);
}

/// The cancellation is repeated, because a wait for a synchronous standby consumes one.
extern "C-unwind" fn on_tick() {
    if IS_ARMED.load(SeqCst) && SILENT_TICKS.fetch_add(1, SeqCst) >= MAX_SILENT_TICKS {
        cancel(std::process::id().cast_signed());
    }
}
