//! Detects inputs that make a parser allocate far more than its limits allow.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

pub const READER_BYTES: usize = 32 << 20;
/// The reader's limit, and the copies of a message of the maximum size.
const MAX_BYTES: usize = READER_BYTES + 6 * orochi_formats::MAX_MESSAGE_BYTES;

static CURRENT: AtomicUsize = AtomicUsize::new(0);
static PEAK: AtomicUsize = AtomicUsize::new(0);

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every request is passed unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let total = CURRENT.fetch_add(layout.size(), Relaxed) + layout.size();
        PEAK.fetch_max(total, Relaxed);
        // Aborts the run instead of exhausting the machine. The seed reproduces it.
        if total > 2 * MAX_BYTES {
            return std::ptr::null_mut();
        }
        // SAFETY: `GlobalAlloc` requires a non-zero size of this method too.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        CURRENT.fetch_sub(layout.size(), Relaxed);
        // SAFETY: `alloc` got this block from the system allocator with the same layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

pub fn check_peak() {
    let peak = PEAK.swap(0, Relaxed);
    assert!(peak <= MAX_BYTES, "allocated {peak} bytes");
}
