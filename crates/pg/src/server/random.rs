//! Random numbers, seeded per process.

use crate::error::OrochiError;
use crate::pg_sys;
use std::cell::RefCell;

thread_local! {
    /// Prefetched numbers, because each distributed commit takes two. The PID keeps a forked child from reusing them.
    static POOL: RefCell<(i32, Vec<u64>)> = const { RefCell::new((0, Vec::new())) };
}

/// A cryptographically strong 64-bit number.
pub fn number() -> u64 {
    // SAFETY: the PID is set once, when the process starts.
    let me = unsafe { pg_sys::MyProcPid };
    if let Some(number) = POOL.with_borrow_mut(|(owner, numbers)| numbers.pop().filter(|_| *owner == me)) {
        return number;
    }
    let mut numbers = [0u64; 64];
    // SAFETY: the buffer is passed with its size in bytes.
    if !unsafe { pg_sys::pg_strong_random(numbers.as_mut_ptr().cast(), size_of_val(&numbers)) } {
        OrochiError::Internal("could not generate random values".into()).raise();
    }
    POOL.set((me, numbers[1..].to_vec()));
    numbers[0]
}
