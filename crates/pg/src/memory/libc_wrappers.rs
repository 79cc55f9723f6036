//! Reports failed allocations of the statically linked C libraries. `build.rs` has the linker redirect their calls here.
//!
//! An optimized librdkafka dereferences the result of `malloc` unchecked, on threads that block all signals.

use super::exhaustion::{self, note_refusal};
use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

macro_rules! wrap {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty, $has_failed:expr;)*) => {$(
        // SAFETY: the linker reserves this name for the wrapper.
        #[unsafe(export_name = concat!("__wrap_", stringify!($name)))]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            unsafe extern "C" {
                #[link_name = concat!("__real_", stringify!($name))]
                fn real($($argument: $type),*) -> $result;
            }
            // SAFETY: this is the function that the caller meant, with the same arguments.
            let result = unsafe { real($($argument),*) };
            let has_failed = $has_failed;
            if has_failed(result) {
                note_refusal();
            }
            result
        }
    )*};
}

// PRIVATE: [session] Wraps `malloc` and its relatives at link time, for this library and the C libraries in it.
// Check: The `--wrap` options in `build.rs`; `AllocSetAlloc` and the server's other calls stay unwrapped.
wrap! {
    malloc(size: usize) -> *mut c_void, <*mut c_void>::is_null;
    calloc(count: usize, size: usize) -> *mut c_void, <*mut c_void>::is_null;
    realloc(old: *mut c_void, size: usize) -> *mut c_void, |new: *mut c_void| new.is_null() && size > 0;
    strdup(text: *const c_char) -> *mut c_char, <*mut c_char>::is_null;
    strndup(text: *const c_char, size: usize) -> *mut c_char, <*mut c_char>::is_null;
}

/// More than this library's thread-local storage.
const THREAD_LOCAL_BYTES: usize = 1 << 20;

/// May unwind, as `pthread_exit` does.
type ThreadBody<R> = unsafe extern "C-unwind" fn(*mut c_void) -> R;

unsafe extern "C" {
    fn __real_pthread_create(
        id: *mut c_void,
        attributes: *const c_void,
        body: ThreadBody<*mut c_void>,
        data: *mut c_void,
    ) -> c_int;
    fn __real_thrd_create(id: *mut c_void, body: ThreadBody<c_int>, data: *mut c_void) -> c_int;
}

// SAFETY: the linker reserves this name for the wrapper.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_pthread_create(
    id: *mut c_void,
    attributes: *const c_void,
    body: ThreadBody<*mut c_void>,
    data: *mut c_void,
) -> c_int {
    // SAFETY: the caller's arguments, or a body that calls the caller's.
    create_thread(body, data, |body, data| unsafe { __real_pthread_create(id, attributes, body, data) })
}

// SAFETY: the linker reserves this name for the wrapper.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_thrd_create(id: *mut c_void, body: ThreadBody<c_int>, data: *mut c_void) -> c_int {
    // SAFETY: the caller's arguments, or a body that calls the caller's.
    create_thread(body, data, |body, data| unsafe { __real_thrd_create(id, body, data) })
}

struct Start<R> {
    body: ThreadBody<R>,
    data: *mut c_void,
    is_ready: AtomicBool,
}

fn create_thread<R>(
    body: ThreadBody<R>,
    data: *mut c_void,
    create: impl FnOnce(ThreadBody<R>, *mut c_void) -> c_int,
) -> c_int {
    if !exhaustion::is_active() {
        return create(body, data);
    }
    exhaustion::unblock_signals();
    let start = Start { body, data, is_ready: AtomicBool::new(false) };
    let status = create(start_thread, (&raw const start).cast_mut().cast());
    if status != 0 {
        // Given this error, librdkafka either crashes or waits forever for the threads that it has started.
        exhaustion::exit_if_possible();
    }
    while status == 0 && !start.is_ready.load(SeqCst) {
        std::thread::sleep(Duration::from_micros(200));
    }
    status
}

/// glibc allocates a loaded library's thread-local storage on first use, and exits with status 127 if it cannot. So a
/// new thread first proves that the memory exists and takes it, while its creator waits.
unsafe extern "C-unwind" fn start_thread<R>(start: *mut c_void) -> R {
    fn use_thread_local() {
        thread_local!(static ANY: Cell<bool> = const { Cell::new(false) });
        // SAFETY: the cell belongs to this thread.
        ANY.with(|any| unsafe { any.as_ptr().write_volatile(true) });
    }
    let start = start.cast::<Start<R>>();
    // SAFETY: frees the unused result of `malloc`. The creator keeps `start` alive until `is_ready` is set.
    unsafe {
        // The compiler knows neither `__real_malloc` nor the result of a volatile read, so both calls stay, in this order.
        libc::free(malloc(THREAD_LOCAL_BYTES));
        std::ptr::read_volatile(&(use_thread_local as fn()))();
        let Start { body, data, .. } = *start;
        (*start).is_ready.store(true, SeqCst);
        body(data)
    }
}
