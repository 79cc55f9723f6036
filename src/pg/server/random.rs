//! Random numbers, seeded per process.

use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use std::cell::RefCell;

thread_local! {
    /// Numbers that were got in advance, for each commit on several nodes takes two; and by which process, whose children must not use them.
    static POOL: RefCell<(i32, Vec<u64>)> = const { RefCell::new((0, Vec::new())) };
}

/// A number of 64 bits that nobody else gets, in this process or another, and that cannot be guessed.
pub fn number() -> u64 {
    // SAFETY: a variable of this process.
    let me = unsafe { pg_sys::MyProcPid };
    if let Some(number) = POOL.with_borrow_mut(|(owner, numbers)| numbers.pop().filter(|_| *owner == me)) {
        return number;
    }
    let mut numbers = [0u64; 64];
    // SAFETY: there is room for so many bytes.
    if !unsafe { pg_sys::pg_strong_random(numbers.as_mut_ptr().cast(), size_of_val(&numbers)) } {
        OrochiError::Internal("could not generate random values".into()).raise();
    }
    POOL.set((me, numbers[1..].to_vec()));
    numbers[0]
}
