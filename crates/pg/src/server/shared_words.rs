//! Shared memory sized by a setting, in partitions with one lock each.

use super::lwlock::LwLock;
use super::shmem::SharedPart;
use crate::pg_sys;
use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, Ordering};

pub const PARTS: usize = 16;

/// Words that all processes see.
pub struct SharedWords {
    /// Of the memory, and of waits for its locks.
    name: &'static CStr,
    /// Bytes of all parts together.
    size: fn() -> usize,
    /// Initializes a part.
    clear: fn(&mut [u64]),
    words: AtomicPtr<u64>,
    locks: LwLock<PARTS>,
}

impl SharedWords {
    /// The memory is allocated when the server starts. `size` must be constant while the server runs.
    pub const fn new(name: &'static CStr, size: fn() -> usize, clear: fn(&mut [u64])) -> Self {
        Self { name, size, clear, words: AtomicPtr::new(std::ptr::null_mut()), locks: LwLock::new(name) }
    }

    /// Words of a part.
    #[inline]
    pub fn part_len(&self) -> usize {
        (self.size)() / size_of::<u64>() / PARTS
    }

    /// Where a part begins, if there is memory.
    #[inline]
    fn start(&self, part: usize) -> Option<*mut u64> {
        let words = self.words.load(Ordering::Acquire);
        (!words.is_null()).then(|| words.wrapping_add(part % PARTS * self.part_len()))
    }

    /// Reads a part under its lock, so `read` must be brief. `None` if there is no memory.
    #[inline]
    pub fn read<T>(&self, part: usize, read: impl FnOnce(&[u64]) -> Option<T>) -> Option<T> {
        let (words, _lock) = (self.start(part)?, self.locks.shared_of(part));
        // SAFETY: `attach` has allocated parts of that length, and the shared lock excludes writers.
        read(unsafe { std::slice::from_raw_parts(words, self.part_len()) })
    }

    /// Changes a part under its exclusive lock.
    pub fn write(&self, part: usize, change: impl FnOnce(&mut [u64])) {
        if let Some(words) = self.start(part) {
            let _lock = self.locks.exclusive_of(part);
            // SAFETY: `attach` has allocated parts of that length, and the exclusive lock excludes all other access.
            change(unsafe { std::slice::from_raw_parts_mut(words, self.part_len()) });
        }
    }

    fn bytes(&self) -> usize {
        self.part_len() * PARTS * size_of::<u64>()
    }
}

impl SharedPart for SharedWords {
    fn request(&self) {
        // SAFETY: it only adds to a size, which PostgreSQL allows in the request hook.
        unsafe { pg_sys::RequestAddinShmemSpace(self.bytes()) };
        self.locks.request();
    }

    fn attach(&self) {
        if self.part_len() == 0 {
            return;
        }
        let mut found = false;
        // SAFETY: called from the startup hook under AddinShmemInitLock, for what was requested. The memory is aligned to a cache line, and no other process
        // sees it yet unless it was found.
        unsafe {
            let words = pg_sys::ShmemInitStruct(self.name.as_ptr(), self.bytes(), &mut found).cast::<u64>();
            if !found {
                let all = std::slice::from_raw_parts_mut(words, self.part_len() * PARTS);
                all.chunks_exact_mut(self.part_len()).for_each(self.clear);
            }
            self.locks.attach();
            self.words.store(words, Ordering::Release);
        }
    }
}
