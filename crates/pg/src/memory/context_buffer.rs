//! A growing byte buffer in a memory context. Unlike a `Vec`, it counts toward the memory at which hash aggregation spills,
//! and a failed allocation is an ordinary ERROR.

use crate::pg_sys::{self, MemoryContext};
use std::ptr::NonNull;

/// Freed with its context.
pub struct ContextBuffer {
    context: MemoryContext,
    data: *mut u8,
    len: usize,
    capacity: usize,
}

impl ContextBuffer {
    /// # Safety
    /// The context must not be reset while the buffer is in use.
    pub unsafe fn new(context: MemoryContext) -> Self {
        Self { context, data: NonNull::dangling().as_ptr(), len: 0, capacity: 0 }
    }

    pub fn append(&mut self, bytes: &[u8]) {
        let len = self.len + bytes.len();
        // SAFETY: `data` is a chunk of the live context whenever the capacity is not zero, and holds `len` bytes before the copy.
        unsafe {
            if len > self.capacity {
                let capacity = len.next_power_of_two();
                self.data = match self.capacity {
                    0 => pg_sys::MemoryContextAlloc(self.context, capacity).cast(),
                    _ => pg_sys::repalloc(self.data.cast(), capacity).cast(),
                };
                self.capacity = capacity;
            }
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.data.add(self.len), bytes.len());
        }
        self.len = len;
    }

    pub fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: `append` has initialized this many bytes, and the pointer is never null.
        unsafe { std::slice::from_raw_parts_mut(self.data, self.len) }
    }
}
