//! An emergency memory reserve, released when an allocation fails so that the error can be reported.
//!
//! Allocations fail under an address space limit, or with `vm.overcommit_memory = 2`, which PostgreSQL recommends.
//! pgrx's guard copies an ERROR before unwinding. If that copy fails too, the guard recurses until PostgreSQL's error
//! stack overflows, which ends every session. Rust's standard library also aborts on a failed allocation. So each
//! process has a reserve. A callback at the bottom of the error context stack releases it before the guard sees the
//! ERROR, and the allocator releases it when a small allocation fails. [`exhaustion`] handles the rest.

use super::block_cache::{self, SizeClass};
use super::exhaustion;
use crate::error::OrochiError;
use crate::ffi::unguarded::{geterrcode, palloc, pfree};
use crate::pg_sys;
use orochi_kernels::page_faults::advise_huge_pages;
use pgrx::PgSqlErrorCode;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::UnsafeCell;
use std::ffi::c_void;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering::Relaxed};

/// In bytes. A full memory context requests 8 MB, and halves that down to 1 MB on failure, so this serves two contexts. It is never
/// written, and takes only address space.
const SIZE: usize = 15 << 18;
const LAYOUT: Layout = Layout::new::<[u8; SIZE]>();
/// Larger allocations are expected to handle failure.
const SMALL: usize = 64 << 10;

static RESERVE: AtomicPtr<u8> = AtomicPtr::new(null_mut());
/// The allocator has used the reserve, and that has not been reported.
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
    release_on_oom();
}

/// Releases the reserve if the current report is an out-of-memory error.
pub(crate) fn release_on_oom() {
    // SAFETY: within a report there is error data.
    if unsafe { geterrcode() } == PgSqlErrorCode::ERRCODE_OUT_OF_MEMORY as i32 && !release() {
        exhaustion::exit_unless_reportable();
    }
}

// PRIVATE: [session] Appends a callback to the bottom of the error context stack.
// Check: `errfinish` calls it before it jumps; error recovery in `PostgresMain` empties the stack.
/// Ensures that there is a reserve. Called at the start of each statement, also by unguarded hooks, so it raises no error.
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

/// Whether the error context stack has no callback other than the reserve's.
pub(crate) fn is_only_error_context() -> bool {
    // SAFETY: copies a pointer that only this process's main thread changes.
    let top = unsafe { pg_sys::error_context_stack };
    top.is_null() || top == CALLBACK.0.get()
}

/// Raises PostgreSQL's own ERROR if there is no memory for a reserve. For hooks, before anything that is guarded.
///
/// # Safety
/// No caller may own anything.
#[inline]
pub unsafe fn require() {
    if RESERVE.load(Relaxed).is_null() {
        // SAFETY: frees the chunk that it has just allocated.
        unsafe { pfree(palloc(SIZE)) };
        hold();
    }
}

/// Frees the reserve; false if that has been done.
fn release() -> bool {
    let reserve = RESERVE.swap(null_mut(), Relaxed);
    if !reserve.is_null() {
        // SAFETY: allocated by `hold` with this layout, and the swap has transferred ownership.
        unsafe { System.dealloc(reserve, LAYOUT) };
    }
    !reserve.is_null()
}

/// Fails if the allocator has used the reserve, because the next allocation might not succeed.
#[inline]
pub fn check() -> Result<(), OrochiError> {
    if USED.load(Relaxed) { Err(refused()) } else { Ok(()) }
}

#[cold]
fn refused() -> OrochiError {
    USED.store(false, Relaxed);
    OrochiError::OutOfMemory { detail: "The operating system refused a memory allocation.".into() }
}

/// The system allocator behind the [`block_cache`]. It releases the reserve before it fails a small allocation.
pub struct Allocator;

// SAFETY: every block comes from the system's allocator with its rounded layout, which covers the request. A cached block has
// been freed, and has the size of that layout and `malloc`'s alignment. A request that was refused is repeated as it was.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if let Some(block) = SizeClass::of(layout).and_then(SizeClass::take) {
            return block;
        }
        let layout = block_cache::rounded(layout);
        // SAFETY: `GlobalAlloc` guarantees a layout of nonzero size.
        advise_huge_pages(with_retry(layout.size(), || unsafe { System.alloc(layout) }), layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if let Some(block) = SizeClass::of(layout).and_then(SizeClass::take) {
            // SAFETY: the block is unused, and at least as large as the request.
            unsafe { block.write_bytes(0, layout.size()) };
            return block;
        }
        let layout = block_cache::rounded(layout);
        // SAFETY: `GlobalAlloc` guarantees a layout of nonzero size.
        with_retry(layout.size(), || unsafe { System.alloc_zeroed(layout) })
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: `GlobalAlloc` guarantees that the new size is valid with this alignment.
        let size = block_cache::rounded(unsafe { Layout::from_size_align_unchecked(size, layout.align()) }).size();
        let layout = block_cache::rounded(layout);
        // SAFETY: `memory` came from `System` with this layout, and a failed attempt leaves it valid for the retry.
        advise_huge_pages(with_retry(size, || unsafe { System.realloc(memory, layout, size) }), size)
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        if !SizeClass::of(layout).is_some_and(|class| class.keep(memory)) {
            // SAFETY: `memory` came from `System` with this layout.
            unsafe { System.dealloc(memory, block_cache::rounded(layout)) }
        }
    }
}

#[inline]
fn with_retry(size: usize, ask: impl Fn() -> *mut u8) -> *mut u8 {
    let memory = ask();
    if memory.is_null() { asked_again(size, ask) } else { memory }
}

#[cold]
fn asked_again(size: usize, ask: impl Fn() -> *mut u8) -> *mut u8 {
    exhaustion::note_refusal();
    if size > SMALL || !release() {
        return null_mut();
    }
    USED.store(true, Relaxed);
    ask()
}
