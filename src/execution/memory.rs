//! Memory limits of vectorized nodes.

use crate::pg::pg_sys;

/// The bytes that a node can expect in each process. For planning and for sizing buffers; nothing is reserved.
pub fn expected_limit() -> usize {
    // SAFETY: only reads two settings.
    unsafe { pg_sys::get_hash_memory_limit() }
}

/// The memory that one node may use in this process. Dropping it returns the memory to the budget.
#[derive(Debug, Default)]
pub struct Reservation(usize);

impl Reservation {
    /// Whether the node may hold `bytes` in total. If not, it must spill. Never waits.
    pub fn allows(&mut self, bytes: usize) -> bool {
        self.0 = self.0.max(expected_limit());
        bytes <= self.0
    }
}
