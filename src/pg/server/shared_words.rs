//! Shared memory whose size a setting decides, in parts that have a lock each.

use super::lwlock::LwLockGuard;
use super::shmem::SharedPart;
use pgrx::pg_sys;
use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, Ordering};

pub const PARTS: usize = 16;

/// Words that all processes see.
pub struct SharedWords {
    /// Of the memory, and of waits for its locks.
    name: &'static CStr,
    /// Bytes of all parts together.
    size: fn() -> usize,
    /// Prepares a part, in which there may be anything.
    clear: fn(&mut [u64]),
    words: AtomicPtr<u64>,
    locks: AtomicPtr<pg_sys::LWLockPadded>,
}

impl SharedWords {
    /// Memory that is not there yet. `size` must say the same for as long as the server runs.
    pub const fn new(name: &'static CStr, size: fn() -> usize, clear: fn(&mut [u64])) -> Self {
        Self {
            name,
            size,
            clear,
            words: AtomicPtr::new(std::ptr::null_mut()),
            locks: AtomicPtr::new(std::ptr::null_mut()),
        }
    }

    /// Words of a part.
    #[inline]
    pub fn part_len(&self) -> usize {
        (self.size)() / size_of::<u64>() / PARTS
    }

    #[inline]
    fn lock(&self, part: usize, mode: pg_sys::LWLockMode::Type) -> Option<(LwLockGuard, *mut u64)> {
        let (words, part) = (self.words.load(Ordering::Acquire), part % PARTS);
        // SAFETY: once `attach` has set the words there are as many locks as parts, and these have that length.
        (!words.is_null()).then(|| unsafe {
            let lock = &raw mut (*self.locks.load(Ordering::Relaxed).add(part)).lock;
            (LwLockGuard::acquire(lock, mode), words.add(part * self.part_len()))
        })
    }

    /// Looks at a part, which must take no more than a moment; `None` if there is no memory.
    #[inline]
    pub fn read<T>(&self, part: usize, look: impl FnOnce(&[u64]) -> Option<T>) -> Option<T> {
        let (_lock, words) = self.lock(part, pg_sys::LWLockMode::LW_SHARED)?;
        // SAFETY: nobody changes the part while the lock is held.
        look(unsafe { std::slice::from_raw_parts(words, self.part_len()) })
    }

    /// Changes one likewise.
    pub fn write(&self, part: usize, change: impl FnOnce(&mut [u64])) {
        if let Some((_lock, words)) = self.lock(part, pg_sys::LWLockMode::LW_EXCLUSIVE) {
            // SAFETY: nobody else looks at the part while the lock is held.
            change(unsafe { std::slice::from_raw_parts_mut(words, self.part_len()) });
        }
    }

    fn bytes(&self) -> usize {
        self.part_len() * PARTS * size_of::<u64>()
    }
}

impl SharedPart for SharedWords {
    fn request(&self) {
        // SAFETY: called from the request hook; the name is copied.
        unsafe {
            pg_sys::RequestAddinShmemSpace(self.bytes());
            pg_sys::RequestNamedLWLockTranche(self.name.as_ptr(), PARTS as i32);
        }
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
            self.locks.store(pg_sys::GetNamedLWLockTranche(self.name.as_ptr()), Ordering::Relaxed);
            self.words.store(words, Ordering::Release);
        }
    }
}
