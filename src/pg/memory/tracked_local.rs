//! Thread-locals that hooks can skip until their feature is used.
//!
//! In a shared library, each access to a thread-local calls the dynamic linker. The hooks test about twenty for every statement,
//! which alone would take a third of the overhead allowed on heaps.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::LocalKey;

pub struct TrackedLocal<T: 'static> {
    key: LocalKey<T>,
    is_used: AtomicBool,
}

impl<T> TrackedLocal<T> {
    pub const fn new(key: LocalKey<T>) -> Self {
        Self { key, is_used: AtomicBool::new(false) }
    }

    /// False if the process has never accessed the variable, which then has its initial value.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }
}

impl<T> Deref for TrackedLocal<T> {
    type Target = LocalKey<T>;

    #[inline]
    fn deref(&self) -> &LocalKey<T> {
        self.is_used.store(true, Relaxed);
        // Otherwise the compiler moves the call of the dynamic linker before the test of `is_used`.
        std::hint::black_box(&self.key)
    }
}

/// Declares [`TrackedLocal`] variables, with the syntax of `thread_local!`.
macro_rules! tracked_local {
    ($($(#[$attribute:meta])* static $name:ident: $type:ty = $initial:expr;)*) => {$(
        $(#[$attribute])*
        static $name: $crate::pg::memory::TrackedLocal<$type> = {
            thread_local!(static KEY: $type = $initial);
            $crate::pg::memory::TrackedLocal::new(KEY)
        };
    )*};
}
pub(crate) use tracked_local;
