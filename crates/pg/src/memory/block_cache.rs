//! Recycles the allocations that hold the columns of a batch.
//!
//! Every operator allocates and frees a few of them for each batch. They are too large for glibc's thread cache, and its bins
//! take longer than many kernels do. The block that was freed last is also the one that is still in the CPU cache.

use std::alloc::Layout;
use std::sync::Mutex;

/// Sizes are rounded up to a multiple of the step, plus the slack for a reference count or alignment.
const STEP: usize = 1 << 10;
const SLACK: usize = 64;
const MIN_STEPS: usize = 2;
const MAX_STEPS: usize = 8;
/// What `malloc` guarantees.
const ALIGNMENT: usize = 16;
/// With this many blocks of each size, a process keeps at most 570 kB.
const DEPTH: usize = 16;

struct FreeBlocks {
    addresses: [usize; DEPTH],
    len: usize,
}

/// Nobody waits for these locks: another thread or a signal handler uses the system's allocator instead.
static FREE: [Mutex<FreeBlocks>; MAX_STEPS - MIN_STEPS + 1] =
    [const { Mutex::new(FreeBlocks { addresses: [0; DEPTH], len: 0 }) }; _];

/// Allocations that can take each other's place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeClass {
    steps: usize,
}

impl SizeClass {
    #[inline]
    pub fn of(layout: Layout) -> Option<Self> {
        let steps = layout.size().saturating_sub(SLACK).div_ceil(STEP);
        let is_cached = (MIN_STEPS..=MAX_STEPS).contains(&steps) && layout.align() <= ALIGNMENT;
        is_cached.then_some(Self { steps })
    }

    #[inline]
    pub fn take(self) -> Option<*mut u8> {
        let mut free = FREE[self.steps - MIN_STEPS].try_lock().ok()?;
        free.len = free.len.checked_sub(1)?;
        Some(std::ptr::with_exposed_provenance_mut(free.addresses[free.len]))
    }

    /// Returns false if the block has to be freed.
    #[inline]
    pub fn keep(self, block: *mut u8) -> bool {
        let Ok(mut free) = FREE[self.steps - MIN_STEPS].try_lock() else { return false };
        let position = free.len;
        if position == DEPTH {
            return false;
        }
        free.addresses[position] = block.expose_provenance();
        free.len += 1;
        true
    }
}

/// The layout that the system's allocator gets for a request. Within a class, all are plain `malloc` blocks of one size.
#[inline]
pub(super) fn rounded(layout: Layout) -> Layout {
    let of_class = |class: SizeClass| Layout::from_size_align(class.steps * STEP + SLACK, layout.align()).ok();
    SizeClass::of(layout).and_then(of_class).unwrap_or(layout)
}
