//! Multi-pass top-N: scans successive ranges of the first sort key until enough rows are found.
//!
//! Stripes are scanned in row order. If that is the reverse of the sort order, every stripe would displace the
//! candidates. Zone maps give a key range that holds enough rows.

use crate::columnar::store::Store;
use crate::columnar::stripe;
use crate::execution::columnar_scan::lineage::ScanColumn;
use crate::execution::columnar_scan::node::ColumnarScan;
use crate::execution::columnar_scan::zone_filter::all_can_pass;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use crate::pg::node::{NodeRef, child};
use orochi_encoding::Zone;
use orochi_kernels::order::{KeyOrder, SortKey, ranges};

/// Fewer vectors are read in one go.
const MIN_VECTORS: usize = 16;
/// Lower estimates are mostly guesses, and a further pass costs less than a first one that is too wide.
const MIN_SELECTIVITY: f64 = 0.01;

/// The key range of one pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pass {
    /// Keys of the values.
    pub range: Zone,
    /// Whether NULL is among them.
    pub nulls: bool,
}

impl Pass {
    /// Everything.
    pub const ALL: Pass = Pass { range: Zone { min: 0, max: u64::MAX }, nulls: true };
}

/// Whether a child calls `random()`. A second pass would then see other rows or values, and skipping rows would shift the draws of a seed.
pub fn has_draws(child: ExecNode) -> bool {
    let plan = child.plan();
    child!(plan.qual).into_iter().chain(child!(plan.targetlist)).any(NodeRef::is_volatile)
}

/// Whether a child can be read twice for little more than once: a scan of which no worker has a part.
pub fn can_rescan(child: ExecNode) -> bool {
    if has_draws(child) {
        return false;
    }
    ColumnarScan::of(child).is_some_and(|scan| {
        // SAFETY: the scan is the calling node's child, and is not running.
        let state = unsafe { scan.state() };
        state.prepare();
        !state.is_parallel()
    })
}

/// The child, if it scans one columnar table. Other children are too costly to repeat, so their scans read in zone map order instead.
pub fn table_scan(child: ExecNode) -> Option<ColumnarScan> {
    ColumnarScan::of(child).filter(|scan| scan.chunks().is_empty() && !scan.reads_heap())
}

/// The passes for the first `limit` rows by a key from `origin`. Together they cover all values.
pub fn passes(child: ExecNode, origin: &ScanColumn, key: &SortKey, limit: usize) -> Result<Vec<Pass>, OrochiError> {
    let zones = match table_scan(child).filter(|_| matches!(key.way, KeyOrder::Exact(_)) && can_rescan(child)) {
        Some(scan) => zones(scan, origin)?,
        None => Vec::new(),
    };
    if zones.len() < MIN_VECTORS {
        return Ok(vec![Pass::ALL]);
    }
    let rows: f64 = zones.iter().map(|(_, rows)| f64::from(*rows)).sum();
    let passing = child.plan().plan_rows.max(rows * MIN_SELECTIVITY).clamp(1.0, rows);
    let ranges = ranges(key, zones, limit as f64 * rows / passing);
    let last = ranges.len() - 1;
    let pass = |(number, range)| Pass { range, nulls: number == if key.nulls_first { 0 } else { last } };
    Ok(ranges.into_iter().enumerate().map(pass).collect())
}

/// Zones of the vectors that a scan would read, and how many values they have.
fn zones(scan: ColumnarScan, origin: &ScanColumn) -> Result<Vec<(Zone, u32)>, OrochiError> {
    let mut found = Vec::new();
    let Some(store) = Store::open(scan.table()) else { return Ok(found) };
    let filter = origin.filter.0.borrow();
    for described in stripe::list(&store, scan.node().executor().snapshot())? {
        let stripe = stripe::open_described(&store, described)?;
        let column = stripe.footer().columns().get(origin.column);
        let entries = match &origin.field {
            _ if !all_can_pass(filter.conditions(), &store, &stripe, None)? => continue,
            Some(field) => Vec::from_iter((0..stripe.footer().vector_count()).map(field.entries(&store, &stripe)?)),
            None if column.is_none_or(|column| column.column_type.order != origin.order) => continue,
            None => stripe.directory(&store, origin.column)?.entries().iter().copied().map(Some).collect(),
        };
        for (vector, entry) in entries.iter().enumerate() {
            if let Some(entry) = entry
                && let Some(zone) = entry.zone
                && all_can_pass(filter.conditions(), &store, &stripe, Some(vector))?
            {
                found.push((zone, u32::from(entry.rows) - u32::from(entry.null_count)));
            }
        }
    }
    Ok(found)
}
