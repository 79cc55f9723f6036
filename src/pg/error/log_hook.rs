//! A link in the chain of `emit_log_hook`.

use std::sync::OnceLock;

use crate::pg::pg_sys::{self, ErrorData};

pub struct LogHook(OnceLock<pg_sys::emit_log_hook_type>);

impl LogHook {
    pub const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Puts `hook` first in the chain. Later calls do nothing.
    pub fn install(&self, hook: unsafe extern "C-unwind" fn(*mut ErrorData)) {
        // SAFETY: only the main thread uses the variable, and the library is never unloaded.
        self.0.get_or_init(|| unsafe { std::ptr::replace(&raw mut pg_sys::emit_log_hook, Some(hook)) });
    }

    /// The hook to which the installed one has to pass each report.
    pub fn previous(&self) -> pg_sys::emit_log_hook_type {
        self.0.get().copied().flatten()
    }
}
