//! Scans whose planning time does not grow with the number of chunks (docs/internals/hypertables.md).
//!
//! - [`groups`]: one ColumnarScan for adjacent compressed chunks.
//! - [`ordered`]: ORDER BY time with LIMIT, which plans a chunk only when it is reached.
//! - [`unions`]: ORDER BY time above UNION ALL.

pub mod groups;
pub mod ordered;
pub mod unions;

use super::settings;
use crate::pg::node::{Planner, PlannerRel};
use crate::pg::server::shmem;
use std::cell::Cell;

/// What the statement that is being planned may use. Each value includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allowed {
    /// A cursor may move backward, or be used in WHERE CURRENT OF.
    Nothing,
    Groups,
    Ordered,
    /// The statement can be planned again if a join does not stop early.
    OrderedInJoins,
}

thread_local! {
    static ALLOWED: Cell<Allowed> = const { Cell::new(Allowed::Nothing) };
}

pub fn allowed() -> Allowed {
    ALLOWED.get()
}

/// Returns the previous value. Raises nothing.
pub fn allow(scans: Allowed) -> Allowed {
    ALLOWED.replace(scans)
}

/// The minimum number of chunks, if a table may have such a scan.
fn threshold(root: Planner, rel: PlannerRel, scan: Allowed) -> Option<usize> {
    let is_allowed = ALLOWED.get() >= scan && root.only_reads() && root.entry(rel).tablesample.is_null();
    settings::chunk_scan_threshold().filter(|_| is_allowed && shmem::is_preloaded())
}
