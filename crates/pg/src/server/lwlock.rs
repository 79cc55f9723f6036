//! Lightweight locks in named tranches.

use super::shmem::SharedPart;
use crate::ffi::infallible;
use crate::pg_sys::{self, LWLockMode};
use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, Ordering};

/// A tranche of `COUNT` lightweight locks. Wait events show its name.
pub struct LwLock<const COUNT: usize = 1> {
    name: &'static CStr,
    locks: AtomicPtr<pg_sys::LWLockPadded>,
}

/// Holds a lock until dropped. When an ERROR unwinds, transaction abort releases it instead.
#[must_use]
pub struct LwLockGuard {
    lock: *mut pg_sys::LWLock,
}

impl LwLock {
    /// Waits for the lock in exclusive mode.
    pub fn exclusive(&self) -> LwLockGuard {
        self.exclusive_of(0)
    }

    /// Waits for the lock in shared mode.
    pub fn shared(&self) -> LwLockGuard {
        self.shared_of(0)
    }
}

impl<const COUNT: usize> LwLock<COUNT> {
    /// The locks are allocated when the server starts.
    pub const fn new(name: &'static CStr) -> Self {
        Self { name, locks: AtomicPtr::new(std::ptr::null_mut()) }
    }

    /// Acquires the lock of a partition in exclusive mode.
    #[inline]
    pub fn exclusive_of(&self, number: usize) -> LwLockGuard {
        self.acquire(number, LWLockMode::LW_EXCLUSIVE)
    }

    /// The same in shared mode.
    #[inline]
    pub fn shared_of(&self, number: usize) -> LwLockGuard {
        self.acquire(number, LWLockMode::LW_SHARED)
    }

    #[inline]
    fn acquire(&self, number: usize, mode: LWLockMode::Type) -> LwLockGuard {
        let locks = self.locks.load(Ordering::Acquire);
        if locks.is_null() {
            return LwLockGuard { lock: std::ptr::null_mut() };
        }
        // SAFETY: `locks` is the tranche's array of `COUNT` locks, which stays mapped as long as the process lives.
        unsafe {
            let lock = &raw mut (*locks.add(number % COUNT)).lock;
            infallible::LWLockAcquire(lock, mode);
            LwLockGuard { lock }
        }
    }
}

impl<const COUNT: usize> SharedPart for LwLock<COUNT> {
    fn request(&self) {
        // SAFETY: called from the request hook; the name is copied.
        unsafe { pg_sys::RequestNamedLWLockTranche(self.name.as_ptr(), COUNT as i32) }
    }

    fn attach(&self) {
        // SAFETY: the tranche was requested under this name.
        self.locks.store(unsafe { pg_sys::GetNamedLWLockTranche(self.name.as_ptr()) }, Ordering::Release);
    }
}

impl Drop for LwLockGuard {
    fn drop(&mut self) {
        if !self.lock.is_null() && !std::thread::panicking() {
            // SAFETY: this process holds the lock since `acquire`.
            unsafe { infallible::LWLockRelease(self.lock) };
        }
    }
}
