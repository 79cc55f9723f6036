//! The ExecutorRun hook, which lost an argument in PostgreSQL 18.

use std::sync::OnceLock;

use crate::pg::pg_sys::{self, QueryDesc, ScanDirection};

/// Gets the query and the function that runs it. Errors pass through unguarded, so it must own nothing.
pub type Wrapper = unsafe fn(*mut QueryDesc, &dyn Fn());

static HOOKS: OnceLock<(pg_sys::ExecutorRun_hook_type, Wrapper)> = OnceLock::new();

macro_rules! hook {
    ($($once:ident)?) => {
        unsafe extern "C-unwind" {
            fn standard_ExecutorRun(query: *mut QueryDesc, direction: ScanDirection::Type, count: u64 $(, $once: bool)?);
        }

        unsafe extern "C-unwind" fn hook(query: *mut QueryDesc, direction: ScanDirection::Type, count: u64 $(, $once: bool)?) {
            let Some((previous, wrapper)) = HOOKS.get() else { return };
            let next = previous.unwrap_or(standard_ExecutorRun);
            // SAFETY: the executor's arguments are passed on unchanged.
            unsafe { wrapper(query, &|| next(query, direction, count $(, $once)?)) }
        }
    };
}

#[cfg(feature = "pg18")]
hook!();
#[cfg(not(feature = "pg18"))]
hook!(execute_once);

/// Installs the hook in this process. Only the first call has an effect.
pub fn wrap(wrapper: Wrapper) {
    // SAFETY: only the main thread uses the hook variable, and the previous hook stays in the chain.
    unsafe {
        if HOOKS.set((pg_sys::ExecutorRun_hook, wrapper)).is_ok() {
            pg_sys::ExecutorRun_hook = Some(hook);
        }
    }
}
