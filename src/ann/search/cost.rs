//! The cost model of nearest-neighbour index scans.
//!
//! The startup cost is the first round; the total cost is that of producing every row as a candidate. The planner
//! interpolates by LIMIT and selectivity, so an exact plan over a B-tree wins when a filter is selective.

use super::Search;
use crate::ann::indexed::vector_bytes;
use crate::pg::index::path::{Demand, OrderedPath};
use crate::pg::pg_sys::BLCKSZ;

/// Cost of visiting an index page, relative to `random_page_cost`. Most are cached.
const INDEX_PAGE: f64 = 0.1;
/// Cost of fetching a candidate from the table, likewise; the planner spreads its own estimate over all rows.
const TABLE_FETCH: f64 = 0.6;
/// Bytes of vectors that can be compared for one `cpu_operator_cost`.
const BYTES_PER_OPERATOR: f64 = 256.0;
/// The assumed value of a LIMIT that is not known at plan time.
const TYPICAL_LIMIT: f64 = 10.0;

#[derive(Debug, Clone, Copy)]
pub struct Work {
    /// Index pages visited.
    pub pages: f64,
    /// Bytes of codes compared.
    pub bytes: f64,
}

#[derive(Debug, Clone, Copy)]
pub struct Effort {
    /// The first round.
    pub first: Work,
    /// The number of candidates that it yields.
    pub rows: f64,
    /// Each further candidate.
    pub per_row: Work,
}

/// Sorting is faster, so a query for all rows only gets the index when the exact plan is disabled.
pub fn estimate<S: Search>(path: &OrderedPath) -> Option<(f64, f64)> {
    (path.demand != Demand::All || path.is_forced).then(|| costs(path, S::effort(path.index.rel(), path.index_tuples)))
}

/// Startup and total cost.
fn costs(path: &OrderedPath, effort: Effort) -> (f64, f64) {
    let cost = |work: Work| {
        work.pages * INDEX_PAGE * path.random_page_cost + work.bytes / BYTES_PER_OPERATOR * path.operator_cost
    };
    let startup = cost(Work { pages: effort.first.pages.min(path.index_pages), ..effort.first });
    let (limit, scale) = match path.demand {
        Demand::All => (path.rows, 1.0),
        Demand::Rows(limit) => (limit, 1.0),
        Demand::Fraction(fraction) => (TYPICAL_LIMIT, (TYPICAL_LIMIT / (fraction * path.rows)).min(1.0)),
    };
    let candidates = limit * path.index_tuples / path.rows;
    // Never zero, because a join may consume more rows than the LIMIT.
    let beyond_first_round = (1.0 - effort.rows / candidates).max(0.25);
    let per_row = cost(effort.per_row) * beyond_first_round + TABLE_FETCH * path.random_page_cost;
    let discount = discount(path);
    (startup * discount, (startup + per_row * scale * path.index_tuples) * discount)
}

/// The share of an exact search's cost that the planner sees: it ignores TOAST and the number of dimensions.
/// Scaling the index's cost by the same share keeps the comparison fair.
fn discount(path: &OrderedPath) -> f64 {
    let bytes = vector_bytes(path.index.rel()) as f64;
    let pages = bytes / f64::from(BLCKSZ);
    let is_toasted = pages > 0.24 && path.table_pages_per_row < pages / 2.0;
    let toast = if is_toasted { (1.0 + pages) * path.random_page_cost } else { 0.0 };
    let hidden = path.rows * (toast + bytes / BYTES_PER_OPERATOR * path.operator_cost);
    path.seq_scan_cost / (path.seq_scan_cost + hidden)
}
