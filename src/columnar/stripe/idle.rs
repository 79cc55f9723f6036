//! Returns the memory of a session's caches once it has not used them for a while.

use super::{cache, cold, value};
use crate::columnar::settings;
use crate::pg::server::idle_timer;
use std::cell::Cell;
use std::time::Instant;

/// What the cache may keep of metadata, which costs little memory and much time to rebuild.
const KEPT_BYTES: usize = 2 << 20;

thread_local! {
    /// The end of the last transaction that used the cache, unless it has been released since.
    static LAST_USE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Call when a transaction ends. Raises nothing.
#[inline]
pub fn at_transaction_end() {
    if cache::take_use() && cache::bytes() > KEPT_BYTES {
        LAST_USE.set(Some(Instant::now()));
    }
    if let Some(last_use) = LAST_USE.get() {
        release_if_due(last_use);
    }
}

#[inline(never)]
fn release_if_due(last_use: Instant) {
    let timeout = settings::cache_idle_timeout();
    if timeout.is_zero() {
        return;
    }
    match timeout.checked_sub(last_use.elapsed()) {
        Some(remaining) => idle_timer::run_empty_transaction_after(remaining),
        None => release(),
    }
}

fn release() {
    LAST_USE.set(None);
    cache::shrink(KEPT_BYTES);
    cold::release();
    value::release();
    super::SCRATCH.take();
    // Freed blocks below the top of the heap stay resident otherwise.
    #[cfg(target_env = "gnu")]
    // SAFETY: takes no pointer, and locks each arena itself.
    unsafe {
        libc::malloc_trim(0)
    };
}
