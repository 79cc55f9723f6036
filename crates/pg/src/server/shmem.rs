//! Areas in PostgreSQL's main shared memory, and the two hooks that set them up.
//!
//! Each belongs to the module that registers it: a value of fixed size made of atomics (see [`Area`]). What must change together is guarded by a lock. All of
//! it is zero after a start and after a crash restart: nothing here needs to survive.

use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::pg_sys;

/// One value of type `T` in shared memory, the same in all processes.
///
/// `T` changes through its own atomics, as there is no other access than a shared reference. It must not point to
/// memory of one process; that it owns none is checked when the program is compiled.
pub struct Area<T: Default + Sync + 'static> {
    name: &'static CStr,
    value: AtomicPtr<T>,
}

/// An area or a lock, as the hooks see it.
pub trait SharedPart: Sync {
    /// Adds it to what the server asks for. Only in the request hook.
    fn request(&self);
    /// Creates it, or finds it. Only in the startup hook.
    fn attach(&self);
    /// Forgets it, before the memory is unmapped.
    fn detach(&self) {}
}

impl<T: Default + Sync + 'static> Area<T> {
    /// The memory is allocated when the server starts. `name` must be unique in the server.
    pub const fn new(name: &'static CStr) -> Self {
        const { assert!(!std::mem::needs_drop::<T>(), "shared memory holds plain values only") };
        Self { name, value: AtomicPtr::new(std::ptr::null_mut()) }
    }

    /// The value, or None where the library is not preloaded (or the server has not set the area up yet).
    #[inline]
    pub fn get(&self) -> Option<&'static T> {
        // SAFETY: null, or set by `attach` to an initialised value that stays mapped until `detach`.
        unsafe { self.value.load(Ordering::Acquire).as_ref() }
    }
}

impl<T: Default + Sync + 'static> SharedPart for Area<T> {
    fn request(&self) {
        // SAFETY: called from the request hook, where this is allowed.
        unsafe { pg_sys::RequestAddinShmemSpace(pg_sys::MAXALIGN(size_of::<T>())) }
    }

    fn attach(&self) {
        let mut found = false;
        // SAFETY: called from the startup hook under AddinShmemInitLock. ShmemInitStruct raises when it is out of
        // memory, otherwise it returns at least `size` bytes aligned to a cache line.
        let value = unsafe { pg_sys::ShmemInitStruct(self.name.as_ptr(), size_of::<T>(), &mut found) }.cast::<T>();
        if !found {
            // SAFETY: `value` has the size and alignment of a `T`, and no other process sees it yet.
            unsafe { value.write(T::default()) };
        }
        self.value.store(value, Ordering::Release);
    }

    fn detach(&self) {
        self.value.store(std::ptr::null_mut(), Ordering::Release);
    }
}

/// What has been registered.
static PARTS: Mutex<Vec<&'static dyn SharedPart>> = Mutex::new(Vec::new());
/// This process has shared memory, or has it from the postmaster.
static ATTACHED: AtomicBool = AtomicBool::new(false);
/// The hooks that other libraries have set before.
static PREVIOUS: OnceLock<(pg_sys::shmem_request_hook_type, pg_sys::shmem_startup_hook_type)> = OnceLock::new();

/// Adds an area or a lock. Only in `_PG_init`, by the module that owns it.
pub fn register(part: &'static dyn SharedPart) {
    PARTS.lock().unwrap_or_else(PoisonError::into_inner).push(part);
}

fn parts() -> Vec<&'static dyn SharedPart> {
    PARTS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// True if the library was in `shared_preload_libraries` when the server started. Without that, plain functions
/// and types work; columnar tables, workers and counters do not.
pub fn is_preloaded() -> bool {
    ATTACHED.load(Ordering::Relaxed)
}

/// Installs the hooks that allocate the registered parts, if the library is being preloaded. Once, in `_PG_init`.
pub fn init() {
    if !super::preloading() {
        return;
    }
    // SAFETY: the postmaster runs no threads, and the hooks are read after all libraries are loaded.
    unsafe {
        if PREVIOUS.set((pg_sys::shmem_request_hook, pg_sys::shmem_startup_hook)).is_ok() {
            pg_sys::shmem_request_hook = Some(request_hook);
            pg_sys::shmem_startup_hook = Some(startup_hook);
        }
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn request_hook() {
    if let Some((Some(previous), _)) = PREVIOUS.get() {
        // SAFETY: the predecessor expects to be called as the server calls us.
        unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| previous()) };
    }
    parts().iter().for_each(|part| part.request());
}

#[pgrx::pg_guard]
extern "C-unwind" fn startup_hook() {
    // PRIVATE: [layout] Copies the number of `AddinShmemInitLock`.
    // Check: `lwlocknames.h`.
    /// `AddinShmemInitLock`, which C code knows as a macro.
    const ADDIN_SHMEM_INIT_LOCK: usize = 21;
    if let Some((_, Some(previous))) = PREVIOUS.get() {
        // SAFETY: the predecessor expects to be called as the server calls us.
        unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| previous()) };
    }
    // SAFETY: the array of built-in locks is there before this hook runs. An ERROR in between ends the server.
    unsafe {
        let lock = &raw mut (*pg_sys::MainLWLockArray.add(ADDIN_SHMEM_INIT_LOCK)).lock;
        pg_sys::LWLockAcquire(lock, pg_sys::LWLockMode::LW_EXCLUSIVE);
        parts().iter().for_each(|part| part.attach());
        pg_sys::LWLockRelease(lock);
    }
    ATTACHED.store(true, Ordering::Relaxed);
    // SAFETY: the callback raises nothing. The postmaster's children do not inherit it.
    unsafe { pg_sys::on_shmem_exit(Some(detach), pg_sys::Datum::from(0)) };
}

/// A single-user backend unmaps shared memory before its thread-local values are dropped.
#[pgrx::pg_guard]
extern "C-unwind" fn detach(_code: i32, _argument: pg_sys::Datum) {
    ATTACHED.store(false, Ordering::Relaxed);
    parts().iter().for_each(|part| part.detach());
}
