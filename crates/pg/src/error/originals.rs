//! Lets an ERROR pass pgrx's guards unchanged.
//!
//! A guard turns an ERROR into a panic, and the next guard raises a new ERROR from its message, detail and hint. That
//! loses context, object names, positions, text that is not UTF-8, and any SQLSTATE that PostgreSQL does not define.
//!
//! So `build.rs` has the linker redirect two of this library's calls. When a guard copies an ERROR, the original is
//! saved, and the copy gets a ticket in place of its line number. When a report with a ticket is finished, the original
//! is raised instead. PostgreSQL and other libraries are not affected.

use crate::ffi::unguarded;
use crate::pg_sys::ErrorData;
use std::cell::Cell;
use std::ffi::c_int;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// Several errors are in flight only if destructors raise and catch others during unwinding.
const MAX_IN_FLIGHT: usize = 8;

/// Tickets are negative, unlike line numbers.
type Ticket = c_int;
type Saved = Option<(Ticket, NonNull<ErrorData>)>;

thread_local! {
    static IN_FLIGHT: [Cell<Saved>; MAX_IN_FLIGHT] = const { [const { Cell::new(None) }; _] };
}

fn position(ticket: Ticket) -> usize {
    ticket.unsigned_abs() as usize % MAX_IN_FLIGHT
}

/// An ERROR as it was raised. Invariant: it owns the `assoc_context` of its data, which holds all of it.
pub(super) struct Original {
    ticket: Ticket,
    data: NonNull<ErrorData>,
}

impl Original {
    /// Claims the original of a report; `None` if its line number is no ticket.
    pub fn take(line: c_int) -> Option<Self> {
        IN_FLIGHT.with(|all| {
            let slot = &all[position(line)];
            let (ticket, data) = slot.get()?;
            if ticket != line {
                return None;
            }
            slot.set(None);
            Some(Self { ticket, data })
        })
    }

    /// Leaves it for the guard that ends the panic with its ticket.
    pub fn save(self) {
        let this = ManuallyDrop::new(self);
        let unclaimed = IN_FLIGHT.with(|all| all[position(this.ticket)].replace(Some((this.ticket, this.data))));
        if let Some((ticket, data)) = unclaimed {
            drop(Self { ticket, data });
        }
    }

    pub fn data(&self) -> &ErrorData {
        // SAFETY: the data is in the context that `self` owns.
        unsafe { self.data.as_ref() }
    }
}

impl Drop for Original {
    fn drop(&mut self) {
        // SAFETY: `self` owns the context, which has no callbacks that could fail.
        unsafe { unguarded::MemoryContextDelete(self.data().assoc_context) }
    }
}

// PRIVATE: [session] Wraps this library's calls of `CopyErrorData` and `errfinish` at link time, and resets the
// interrupt counters as `errfinish` does.
// Check: pgrx's guards pass the line number from the first to the second.
/// The unit test program has no server to link with.
#[cfg(not(test))]
mod wrappers {
    use super::{Cell, ErrorData, ManuallyDrop, NonNull, Original, Ticket, c_int, unguarded};
    use crate::memory::reserve;
    use crate::pg_sys;
    use std::ffi::c_char;

    // Declared without guards, which would call these wrappers again.
    unsafe extern "C-unwind" {
        fn AllocSetContextCreateInternal(
            parent: pg_sys::MemoryContext,
            name: *const c_char,
            minimum: usize,
            first_block: usize,
            largest_block: usize,
        ) -> pg_sys::MemoryContext;
        fn MemoryContextSetParent(context: pg_sys::MemoryContext, parent: pg_sys::MemoryContext);
        fn pstrdup(text: *const c_char) -> *mut c_char;
    }

    thread_local! {
        static LAST_TICKET: Cell<Ticket> = const { Cell::new(0) };
    }

    /// Copies the current ERROR into a new memory context.
    ///
    /// # Safety
    /// An ERROR must be on PostgreSQL's error stack.
    unsafe fn copy_into_own_context() -> NonNull<ErrorData> {
        // SAFETY: the copy is made outside of `ErrorContext`, as required, and is never null.
        unsafe {
            let memory = AllocSetContextCreateInternal(
                pg_sys::TopMemoryContext,
                c"Orochi original error".as_ptr(),
                pg_sys::ALLOCSET_SMALL_MINSIZE as usize,
                pg_sys::ALLOCSET_SMALL_INITSIZE as usize,
                pg_sys::ALLOCSET_SMALL_MAXSIZE as usize,
            );
            let previous = pg_sys::MemoryContextSwitchTo(memory);
            let data = &mut *unguarded::CopyErrorData();
            // Older minor releases take these for constants, but pgrx allocates them in `ErrorContext`.
            for name in [&mut data.filename, &mut data.funcname] {
                if !name.is_null() {
                    *name = pstrdup(*name);
                }
            }
            pg_sys::MemoryContextSwitchTo(previous);
            NonNull::from(data)
        }
    }

    // SAFETY: the linker reserves this name for the wrapper.
    #[unsafe(export_name = "__wrap_CopyErrorData")]
    unsafe extern "C-unwind" fn copy_error_data() -> *mut ErrorData {
        reserve::release_on_oom();
        let ticket = LAST_TICKET.get().checked_sub(1).unwrap_or(-1);
        LAST_TICKET.set(ticket);
        // SAFETY: a guard calls this right after it has caught an ERROR, and owns the copy.
        unsafe {
            Original { ticket, data: copy_into_own_context() }.save();
            let copy = unguarded::CopyErrorData();
            (*copy).lineno = ticket;
            // pgrx would leak its copy of the name.
            (*copy).domain = std::ptr::null();
            copy
        }
    }

    // SAFETY: the linker reserves this name for the wrapper.
    #[unsafe(export_name = "__wrap_errfinish")]
    unsafe extern "C-unwind" fn finish_report(file: *const c_char, line: c_int, function: *const c_char) {
        let Some(original) = Original::take(line).map(ManuallyDrop::new) else {
            // SAFETY: this is the function that the caller meant, with the same arguments.
            return unsafe { unguarded::errfinish(file, line, function) };
        };
        // SAFETY: the flush discards the guard's report. The original then lives until the next flush, which ends its
        // handling. This frame has no destructor that the jump could skip.
        unsafe {
            unguarded::FlushErrorState();
            MemoryContextSetParent(original.data().assoc_context, pg_sys::ErrorContext);
            // `errfinish` does this for every ERROR, and destructors have run since the first one.
            pg_sys::InterruptHoldoffCount = 0;
            pg_sys::QueryCancelHoldoffCount = 0;
            unguarded::ReThrowError(original.data.as_ptr())
        }
    }
}
