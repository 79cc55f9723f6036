//! The planner's cost of reading cold stripes, on top of that of local ones. It assumes empty caches.

use super::estimate::Estimate;
use crate::objects::settings;
use crate::pg::pg_sys::BLCKSZ;

/// A scan prefetches, so it waits for about one of this many stripes.
const STRIPES_PER_WAIT: f64 = 8.0;
/// Lookups read growing windows, which cover a stripe after about this many requests.
const MAX_WAITS_PER_STRIPE: f64 = 10.0;

/// For a columnar scan.
pub fn of_scan(estimate: &Estimate) -> f64 {
    let stripes = (estimate.cold_stripes * estimate.vectors).max(1.0);
    let vectors = estimate.vector_count * estimate.vectors * estimate.cold_share;
    cost(estimate, 1.0 + (stripes - 1.0) / STRIPES_PER_WAIT, vectors)
}

/// For fetching stripe rows by TID. The columns of a row are requested concurrently.
pub fn of_fetches(estimate: &Estimate, rows: f64) -> f64 {
    let vectors = estimate.touched(rows).min(estimate.vector_count * estimate.vectors) * estimate.cold_share;
    cost(estimate, vectors.min(estimate.cold_stripes * MAX_WAITS_PER_STRIPE), vectors)
}

fn cost(estimate: &Estimate, waits: f64, vectors: f64) -> f64 {
    let pages = vectors * estimate.vector_bytes * estimate.columns / f64::from(BLCKSZ);
    if pages > 0.0 { waits * settings::request_cost() + pages * settings::page_cost() } else { 0.0 }
}
