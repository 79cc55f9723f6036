//! Rust values whose life is bound to a PostgreSQL memory context, and contexts for pieces of work.

mod block_cache;
mod context;
pub mod context_buffer;
pub mod exhaustion;
#[cfg(not(test))]
mod libc_wrappers;
pub mod reserve;
pub mod stack;

pub use context::{Context, hash_mem_bytes, work_mem_bytes, work_mem_kilobytes};

use super::unwinding;
use crate::pg_sys;

#[repr(C)]
struct Bound<T> {
    callback: pg_sys::MemoryContextCallback,
    value: Option<T>,
}

/// Drops the value when its context is reset: at the end of the query, or after an ERROR, when nothing else would.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn drop_bound<T>(argument: *mut std::ffi::c_void) {
    if exhaustion::is_exiting() {
        return;
    }
    // SAFETY: `argument` is the Bound that `bind` registered; the callback runs once.
    unsafe { drop(Box::from_raw(argument.cast::<Bound<T>>())) }
}

/// A value owned by a memory context.
pub struct ContextOwned<T>(*mut Bound<T>);

impl<T> Clone for ContextOwned<T> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<T> Copy for ContextOwned<T> {}

impl<T> ContextOwned<T> {
    fn bind_option(value: Option<T>) -> Self {
        let raw = Box::into_raw(Box::new(Bound { callback: Default::default(), value }));
        // SAFETY: the Bound lives until its callback runs.
        unsafe {
            (*raw).callback.func = Some(drop_bound::<T>);
            (*raw).callback.arg = raw.cast();
            pg_sys::MemoryContextRegisterResetCallback(pg_sys::CurrentMemoryContext, &mut (*raw).callback);
        }
        Self(raw)
    }

    /// Binds an empty cell to the current memory context.
    pub fn bind_nothing() -> Self {
        Self::bind_option(None)
    }

    /// Binds a value to the current memory context.
    pub fn bind(value: T) -> Self {
        Self::bind_option(Some(value))
    }

    /// Binds a value to another one.
    ///
    /// # Safety
    /// `context` must be a memory context.
    pub unsafe fn bind_to(context: pg_sys::MemoryContext, value: T) -> Self {
        // SAFETY: `context` is live, and the previous one is restored.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(context);
            let bound = Self::bind(value);
            pg_sys::MemoryContextSwitchTo(before);
            bound
        }
    }

    /// Puts a value there.
    ///
    /// # Safety
    /// As for [`Self::get`].
    pub unsafe fn set(self, value: T) {
        // SAFETY: the cell lives until its context is reset, and is not borrowed.
        unsafe { (*self.0).value = Some(value) }
    }

    /// The value, unless it was taken.
    ///
    /// # Safety
    /// The context must not have been reset, and no other reference to the value may be in use.
    #[inline]
    pub unsafe fn get<'a>(self) -> Option<&'a mut T> {
        // SAFETY: the cell lives until its context is reset, and this is the only reference.
        unsafe { (*self.0).value.as_mut() }
    }

    /// Takes the value out.
    ///
    /// # Safety
    /// As for [`Self::get`].
    pub unsafe fn take(self) -> Option<T> {
        // SAFETY: the cell lives until its context is reset, and is not borrowed.
        unsafe { (*self.0).value.take() }
    }
}

/// A temporary memory context for code that leaks allocations.
pub struct ScratchContext {
    own: pg_sys::MemoryContext,
    before: pg_sys::MemoryContext,
}

impl ScratchContext {
    /// Creates a child of the current context, and switches to it until it is dropped.
    pub fn enter() -> Self {
        // SAFETY: the current context is live. After an error, the child is deleted with it.
        unsafe {
            let own = new_context(pg_sys::CurrentMemoryContext, c"Orochi scratch");
            Self { own, before: pg_sys::MemoryContextSwitchTo(own) }
        }
    }
}

impl Drop for ScratchContext {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: the parent outlives this guard, and the child is no longer current when it is deleted.
            unsafe {
                pg_sys::MemoryContextSwitchTo(self.before);
                pg_sys::MemoryContextDelete(self.own);
            }
        }
    }
}

/// A context of PostgreSQL's default sizes.
///
/// # Safety
/// `parent` must be a memory context.
pub unsafe fn new_context(parent: pg_sys::MemoryContext, name: &'static std::ffi::CStr) -> pg_sys::MemoryContext {
    // SAFETY: `parent` is live, and the name is static as PostgreSQL requires.
    unsafe {
        pg_sys::AllocSetContextCreateInternal(
            parent,
            name.as_ptr(),
            pg_sys::ALLOCSET_DEFAULT_MINSIZE as usize,
            pg_sys::ALLOCSET_DEFAULT_INITSIZE as usize,
            pg_sys::ALLOCSET_DEFAULT_MAXSIZE as usize,
        )
    }
}
