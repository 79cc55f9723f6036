//! Wrappers for PostgreSQL internals, grouped by PostgreSQL's subsystems.
//!
//! Everything here is thin: a function wraps one PostgreSQL facility, states what it needs, and hands back a
//! guard or a plain value. Version conditions live in [`compat`] alone.

pub mod access;
pub mod catalog;
pub mod commands;
pub mod compat;
pub mod copy;
pub mod error;
pub mod executor;
pub mod ffi;
pub mod fmgr;
pub mod index;
pub mod logical;
pub mod memory;
pub mod node;
mod oid;
pub mod parallel;
pub mod partition;
pub mod server;
pub mod session_state;
pub mod sort;
pub mod spi;
pub mod statement;
pub mod storage;
pub mod transaction;
pub mod types;

pub use access::relation::{OpenRel, Rel, qualified_name};
pub use ffi::pg_sys;
pub use oid::OidExt;
pub use storage::lock_mode::LockMode;

/// PostgreSQL's `CHECK_FOR_INTERRUPTS()`. Unlike pgrx's macro, it does not inline an error guard.
#[inline]
pub fn check_for_interrupts() {
    // SAFETY: the flag is an integer that signal handlers set, and the guard turns the ERROR of a cancellation into a panic.
    unsafe {
        if (&raw const pg_sys::InterruptPending).read_volatile() != 0 {
            pg_sys::ProcessInterrupts();
        }
    }
}

/// True while a Rust panic (which carries a PostgreSQL ERROR) unwinds. A guard's `Drop` must then leave its
/// resource to transaction abort, because releasing it could raise a second error.
#[inline]
pub fn unwinding() -> bool {
    std::thread::panicking()
}
