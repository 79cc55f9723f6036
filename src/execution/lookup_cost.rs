//! The price of PostgreSQL's index scans in a comparison with Orochi's plans.
//!
//! PostgreSQL charges a disk seek for each heap page, which is about ten times what a cached page takes. Among its own plans that
//! error is harmless, but a vectorized scan is so cheap that it would replace lookups that are much faster. So lookups are priced as if
//! all their pages were cached. `make bench NAME=scan-costs` measures the constants.

use crate::pg::node::costs;

/// Orochi's plan must be this many times cheaper than the lookups that it replaces.
const MARGIN: f64 = 2.0;
/// Descending a B-tree, in units of `cpu_tuple_cost`.
const DESCENT_COST: f64 = 30.0;
/// Reading an index entry and its row, in the same unit.
const ENTRY_COST: f64 = 2.0;
/// Pinning and locking a cached heap page, and the CPU's cache misses on it, in the same unit.
const PAGE_COST: f64 = 38.0;

/// Planning and starting the vectorized nodes for one table, in units of `seq_page_cost`.
pub const PLANNING_COST: f64 = 20.0;
/// Lookups usually keep their plan, so looking for another one may add only this share to their price.
const PLANNING_SHARE: f64 = 0.2;

/// The price of reading index entries and heap pages.
pub fn of_entries(entries: f64, pages: f64) -> f64 {
    (entries * ENTRY_COST + pages * PAGE_COST) * costs::cpu_tuple_cost() / MARGIN
}

/// The same with the descent to the first entry.
pub fn of_lookup(entries: f64, pages: f64) -> f64 {
    DESCENT_COST * costs::cpu_tuple_cost() / MARGIN + of_entries(entries, pages)
}

/// What PostgreSQL charges for entries and pages, if no page is visited twice.
pub fn planned_for_entries(entries: f64, pages: f64) -> f64 {
    entries * ENTRY_COST * costs::cpu_tuple_cost() + pages * costs::random_page_cost()
}

/// The price of a scan that fetches `rows` rows, and that PostgreSQL costs as `planned`. That cost is the lower one if the rows are adjacent.
pub fn of_scan(planned: f64, rows: f64) -> f64 {
    of_lookup(rows, rows).min(of_adjacent_rows(planned))
}

/// The price of a scan that visits few pages for its rows, so that PostgreSQL's cost is realistic.
pub fn of_adjacent_rows(planned: f64) -> f64 {
    planned / MARGIN
}

/// The price up to which lookups in so many tables finish before another plan would have repaid its planning.
pub fn negligible(tables: usize) -> f64 {
    PLANNING_COST * tables as f64 / PLANNING_SHARE
}
