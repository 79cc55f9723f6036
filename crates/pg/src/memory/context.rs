//! Memory contexts: a copyable handle and an owning guard.

use super::ContextOwned;
use crate::executor::handle::handle;
use crate::node::Ref;
use crate::pg_sys;
use std::ffi::{CStr, c_char};

handle! {
    /// Invariant: a memory context that is not deleted while the handle is in use.
    Context(pg_sys::MemoryContextData)
}

impl Context {
    #[inline]
    pub fn current() -> Self {
        // SAFETY: the current context is never deleted.
        unsafe { Self::of(pg_sys::CurrentMemoryContext) }
    }

    /// Lives as long as the process.
    pub fn top() -> Self {
        // SAFETY: created before any library is loaded, and never deleted.
        unsafe { Self::of(pg_sys::TopMemoryContext) }
    }

    /// Lives until the top-level transaction ends.
    pub fn transaction() -> Self {
        // SAFETY: the variable is a live context or null, which `of` rejects.
        unsafe { Self::of(pg_sys::TopTransactionContext) }
    }

    /// Like [`Self::transaction`], but also freed when the current subtransaction aborts.
    pub fn subtransaction() -> Self {
        // SAFETY: the variable is a live context or null, which `of` rejects.
        unsafe { Self::of(pg_sys::CurTransactionContext) }
    }

    /// # Safety
    /// The structure must be at the start of a palloc'd chunk.
    pub unsafe fn containing<T>(chunk: Ref<T>) -> Self {
        // SAFETY: the header of a chunk leads to its context, which outlives the handle.
        unsafe { Self::of(pg_sys::GetMemoryChunkContext(chunk.raw().cast())) }
    }

    /// A new context with the default block sizes, which is deleted with this one.
    pub fn child(self, name: &'static CStr) -> Self {
        // SAFETY: the parent is a live context.
        unsafe { Self::of(super::new_context(self.raw(), name)) }
    }

    /// Makes this the current context, and returns the previous one.
    #[inline]
    pub fn switch_to(self) -> Self {
        // SAFETY: exchanges one live context for another.
        unsafe { Self::of(pg_sys::MemoryContextSwitchTo(self.raw())) }
    }

    /// Runs `body` in this context. After an error, its handler switches back, so this frame owns nothing.
    #[inline]
    pub fn run<R>(self, body: impl FnOnce() -> R) -> R {
        let previous = self.switch_to();
        let result = body();
        previous.switch_to();
        result
    }

    /// Drops `value` when the context is reset or deleted.
    pub fn own<T>(self, value: T) -> ContextOwned<T> {
        self.run(|| ContextOwned::bind(value))
    }

    /// Includes its descendants.
    pub fn allocated_bytes(self) -> usize {
        // SAFETY: reads the counters of a live context.
        unsafe { pg_sys::MemoryContextMemAllocated(self.raw(), true) }
    }

    /// Moves a value into the context. It is never dropped.
    #[inline]
    pub fn alloc<T>(self, value: T) -> *mut T {
        const { assert!(align_of::<T>() <= pg_sys::MAXIMUM_ALIGNOF as usize) };
        // SAFETY: the chunk has the size and alignment of a `T`.
        unsafe {
            let chunk = pg_sys::MemoryContextAlloc(self.raw(), size_of::<T>()).cast::<T>();
            chunk.write(value);
            chunk
        }
    }

    /// A maximally aligned copy.
    #[inline]
    pub fn copy_slice<T: Copy>(self, values: &[T]) -> *mut T {
        const { assert!(align_of::<T>() <= pg_sys::MAXIMUM_ALIGNOF as usize) };
        // SAFETY: the new chunk has the size and alignment of the slice.
        unsafe {
            let chunk = pg_sys::MemoryContextAlloc(self.raw(), size_of_val(values)).cast::<T>();
            chunk.copy_from_nonoverlapping(values.as_ptr(), values.len());
            chunk
        }
    }

    pub fn copy_string(self, text: &CStr) -> *mut c_char {
        self.copy_slice(text.to_bytes_with_nul()).cast()
    }

    /// # Safety
    /// Nothing that was allocated in it or in its descendants may be used afterwards.
    #[inline]
    pub unsafe fn reset(self) {
        // SAFETY: the context is live, and its contents are dead.
        unsafe { pg_sys::MemoryContextReset(self.raw()) }
    }

    /// # Safety
    /// As for [`Self::reset`]. The context must not be current, and no handle of it may be used afterwards.
    pub unsafe fn delete(self) {
        // SAFETY: the context is live, and this is its last use.
        unsafe { pg_sys::MemoryContextDelete(self.raw()) }
    }
}

pub fn work_mem_kilobytes() -> i32 {
    // SAFETY: only the main thread changes settings.
    unsafe { pg_sys::work_mem }
}

pub fn work_mem_bytes() -> usize {
    work_mem_kilobytes() as usize * 1024
}

/// `work_mem` times `hash_mem_multiplier`.
pub fn hash_mem_bytes() -> usize {
    // SAFETY: only reads two settings.
    unsafe { pg_sys::get_hash_memory_limit() }
}
