//! Avoids page faults and TLB misses, on which vectorized operators otherwise spend much of their time.

/// Allocations of this size get huge pages. Smaller ones are recycled by `malloc`.
const MIN_BYTES: usize = 4 << 20;

/// Advises the kernel about a new allocation, and returns it. Has no effect if transparent huge pages are disabled.
#[inline]
pub fn advise_huge_pages(memory: *mut u8, size: usize) -> *mut u8 {
    if size >= MIN_BYTES && !memory.is_null() {
        #[cfg(target_os = "linux")]
        // SAFETY: this advice changes no contents or protection, and the kernel validates the range.
        unsafe {
            // Includes the allocator's header. A mapping that was split could no longer grow in place.
            let header = memory.addr() % libc::sysconf(libc::_SC_PAGESIZE) as usize;
            libc::madvise(memory.wrapping_sub(header).cast(), header + size, libc::MADV_HUGEPAGE);
        }
    }
    memory
}

/// Keeps glibc from returning the columns of each batch to the kernel. It trims the heap at 128 kB of free memory until a mapped block is freed,
/// and from then on at twice that block's size. Unlike `mallopt`, this respects the administrator's tunables.
pub fn raise_trim_threshold() {
    static RAISED: std::sync::Once = std::sync::Once::new();
    // SAFETY: frees the unused result of `malloc`, which may be null.
    RAISED.call_once(|| unsafe { libc::free(std::hint::black_box(libc::malloc(MIN_BYTES))) });
}

/// Maps the pages of a large range that is about to be written with one system call. Has no effect before Linux 5.14.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn prefault(memory: *mut u8, size: usize) {
    #[cfg(target_os = "linux")]
    if size >= 64 << 10 {
        // SAFETY: this advice changes no contents, and the kernel rejects a range that is not mapped.
        unsafe {
            let offset = memory.addr() % libc::sysconf(libc::_SC_PAGESIZE) as usize;
            libc::madvise(memory.wrapping_sub(offset).cast(), offset + size, libc::MADV_POPULATE_WRITE);
        }
    }
}
