//! Wrappers of PostgreSQL's C API, grouped by PostgreSQL's subsystems. The extension imports them as `crate::pg`.
//!
//! A function wraps one facility, states what it needs, and returns a guard or a plain value. Code that serves one feature belongs in the
//! `sys` module of its subsystem. Items are `pub` only if the extension uses them.
//!
//! | Module | Wraps |
//! |---|---|
//! | [`access`] | Relations, heap tuples, pages, low-level B-tree access |
//! | [`catalog`] | Catalog lookups and updates, privileges, security labels, statistics |
//! | [`commands`] | REINDEX, TRUNCATE, triggers, progress reporting |
//! | [`compat`] | Differences between major versions. `until16.rs` and `since17.rs` export the same names, as do `until17.rs` and `since18.rs` |
//! | [`copy`] | COPY: input as lines or datums, multi-row inserts, the client protocol |
//! | [`error`] | Typed errors and error reporting |
//! | [`executor`] | Slots, plan states, expression evaluation |
//! | [`ffi`] | C functions. Import [`pg_sys`], not pgrx's: it does not inline the error guard of common functions, which shortens builds |
//! | [`fmgr`] | Function call frames, aggregate states, diverted calls |
//! | [`index`] | Index builds, pages, options, VACUUM |
//! | [`logical`] | Publications and subscriptions |
//! | [`memory`] | Memory contexts, the out-of-memory reserve, stack depth |
//! | [`node`] | Query and plan trees; expressions that cannot raise an error |
//! | [`parallel`] | Parallel contexts, dynamic shared memory, barriers |
//! | [`partition`] | Partition bounds, tuple routing, partition DDL |
//! | [`server`] | Shared memory, LWLocks, background workers, signals, settings, running a table's functions as its owner |
//! | [`session_state`] | State that a session keeps between calls, and what an abort does to it |
//! | [`sort`] | Sorting with PostgreSQL's comparators |
//! | [`spi`] | Internal SQL statements |
//! | [`statement`] | Triggers, result relations and subqueries outside a plan |
//! | [`storage`] | Buffer manager, lock manager, temporary files |
//! | [`transaction`] | Snapshots, subtransactions, visibility horizons, commit |
//! | [`types`] | Varlenas, jsonb, dates, time zones, text and binary representations |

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
