//! Runs a query in state inherited from another backend.
//!
//! These frames own nothing and are unguarded, so that errors keep all their fields.

use super::{hidden, trigger_depth};
use crate::pg::executor::output_styles;
use crate::pg::pg_sys::QueryDesc;
use crate::pg::server::setting_changes;
use crate::pg::statement;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// From now on, the executor hooks call [`with_inherited`].
pub fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

#[inline]
pub fn is_enabled() -> bool {
    IS_ENABLED.load(Relaxed)
}

/// # Safety
/// `query` must have started, and `body` must run or finish it.
pub unsafe fn with_inherited(query: *mut QueryDesc, body: &dyn Fn()) {
    // SAFETY: a started query has a plan.
    unsafe {
        let run = || hidden::during(&|| trigger_depth::at_minimum(&|| output_styles::around_query(query, body)));
        if statement::is_deparsed((*(*query).plannedstmt).stmt_location) {
            setting_changes::record(&run)
        } else {
            run()
        }
    }
}
