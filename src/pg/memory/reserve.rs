//! An emergency memory reserve, released when an allocation fails so that the error can be reported.
//!
//! Allocations fail under an address space limit, or with `vm.overcommit_memory = 2`, which PostgreSQL recommends.
//! pgrx's guard copies an ERROR before unwinding. If that copy fails too, the guard recurses until PostgreSQL's error
//! stack overflows, which ends every session. Rust's standard library also aborts on a failed allocation. So each
//! process has a reserve. A callback at the bottom of the error context stack releases it before the guard sees the
//! ERROR, and the allocator releases it when a small allocation fails. [`exhaustion`] handles the rest.

use super::exhaustion;
use crate::pg::error::OrochiError;
use crate::pg::ffi::unguarded::{geterrcode, palloc, pfree};
use crate::pg::pg_sys;
use orochi_kernels::page_faults::advise_huge_pages;
use pgrx::PgSqlErrorCode;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::UnsafeCell;
use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering::Relaxed};

/// Bytes. For a memory context that is full PostgreSQL asks for eight mebibytes, then for half of that, down to one; here two contexts find what they
/// need. Nothing is written there, so that only address space is taken.
const SIZE: usize = 15 << 18;
const LAYOUT: Layout = Layout::new::<[u8; SIZE]>();
/// Who asks for more bytes than this copes with a refusal.
const SMALL: usize = 64 << 10;

static RESERVE: AtomicPtr<u8> = AtomicPtr::new(null_mut());
/// The allocator has used the reserve, and nobody has been told.
static USED: AtomicBool = AtomicBool::new(false);

struct Callback(UnsafeCell<pg_sys::ErrorContextCallback>);

// SAFETY: a process of PostgreSQL has one thread that reports.
unsafe impl Sync for Callback {}

static CALLBACK: Callback = Callback(UnsafeCell::new(pg_sys::ErrorContextCallback {
    previous: null_mut(),
    callback: Some(on_report),
    arg: null_mut(),
}));

unsafe extern "C-unwind" fn on_report(_: *mut c_void) {
    exhaustion::forget_refusal();
    exhaustion::explain_termination();
    make_room();
}

/// Within a report: gives up the reserve if it is about memory that was refused.
pub fn make_room() {
    // SAFETY: within a report there is error data.
    if unsafe { geterrcode() } == PgSqlErrorCode::ERRCODE_OUT_OF_MEMORY as i32 && !give_up() {
        exhaustion::exit_unless_reportable();
    }
}

/// Sees to it that there is a reserve. Called whenever a statement starts, by hooks also: it raises nothing.
pub fn hold() {
    exhaustion::forget_refusal();
    if RESERVE.load(Relaxed).is_null() {
        // SAFETY: the size is not zero.
        let reserve = unsafe { System.alloc(LAYOUT) };
        RESERVE.store(reserve, Relaxed);
        USED.fetch_and(reserve.is_null(), Relaxed);
    }
    // SAFETY: the stack's elements are valid as long as they are on it. What is below them stays there when they leave, until an ERROR empties the stack.
    unsafe {
        let mut place = &raw mut pg_sys::error_context_stack;
        while *place != CALLBACK.0.get() {
            if (*place).is_null() {
                *place = CALLBACK.0.get();
                return;
            }
            place = &raw mut (**place).previous;
        }
    }
}

/// Raises PostgreSQL's own ERROR if there is no memory for a reserve. For hooks, before anything that is guarded.
///
/// # Safety
/// No caller may own anything.
#[inline]
pub unsafe fn require() {
    if RESERVE.load(Relaxed).is_null() {
        // SAFETY: the caller's promise.
        unsafe { pfree(palloc(SIZE)) };
        hold();
    }
}

/// Frees the reserve; false if that has been done.
fn give_up() -> bool {
    let reserve = RESERVE.swap(null_mut(), Relaxed);
    if !reserve.is_null() {
        // SAFETY: allocated by `hold` with this layout, and nobody else's since the swap.
        unsafe { System.dealloc(reserve, LAYOUT) };
    }
    !reserve.is_null()
}

/// An error if the allocator has used the reserve: there may be no memory for what comes next.
#[inline]
pub fn check() -> Result<(), OrochiError> {
    if USED.load(Relaxed) { Err(refused()) } else { Ok(()) }
}

#[cold]
fn refused() -> OrochiError {
    USED.store(false, Relaxed);
    OrochiError::OutOfMemory { detail: "The operating system refused a memory allocation.".into() }
}

/// The system's allocator, which gives up the reserve before it refuses a few bytes.
pub struct Allocator;

// SAFETY: all is done by the system's allocator; a request that was refused is repeated as it was.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise.
        advise_huge_pages(asked(layout.size(), || unsafe { System.alloc(layout) }), layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise.
        asked(layout.size(), || unsafe { System.alloc_zeroed(layout) })
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's promise; what is refused leaves the memory as it is.
        advise_huge_pages(asked(size, || unsafe { System.realloc(memory, layout, size) }), size)
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[inline]
fn asked(size: usize, ask: impl Fn() -> *mut u8) -> *mut u8 {
    let memory = ask();
    if memory.is_null() { asked_again(size, ask) } else { memory }
}

#[cold]
fn asked_again(size: usize, ask: impl Fn() -> *mut u8) -> *mut u8 {
    exhaustion::note_refusal();
    if size > SMALL || !give_up() {
        return null_mut();
    }
    USED.store(true, Relaxed);
    ask()
}
