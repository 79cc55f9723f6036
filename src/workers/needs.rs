//! Schedules the next start of a maintenance worker in an idle database.
//!
//! Subsystems register callbacks in `_PG_init`, and a worker calls them before it exits.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Time until the subsystem has something to do in this database; `None` if it has not unless somebody changes something. It runs in a
/// transaction with a snapshot.
pub type Need = fn() -> Option<Duration>;

/// Each database with the extension is checked this often, in case a request was lost.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

static NEEDS: Mutex<Vec<Need>> = Mutex::new(Vec::new());

/// Adds a need. Only in `_PG_init`.
pub fn register(need: Need) {
    NEEDS.lock().unwrap_or_else(PoisonError::into_inner).push(need);
}

/// Time until the first of the needs.
pub fn next() -> Duration {
    // Copied, so that one that raises does not leave the list locked.
    let needs = NEEDS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    needs.iter().filter_map(|need| need()).chain([RECHECK_INTERVAL]).min().unwrap_or(RECHECK_INTERVAL)
}
