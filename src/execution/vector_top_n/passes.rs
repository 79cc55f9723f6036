//! Multi-pass top-N: scans successive ranges of the first sort key until enough rows are found.
//!
//! Stripes are scanned in row order. If that is the reverse of the sort order, every stripe would displace the
//! candidates. Zone maps give a key range that holds enough rows.

use crate::columnar::store::Store;
use crate::columnar::stripe;
use crate::execution::columnar_scan::lineage::ScanColumn;
use crate::execution::columnar_scan::node;
use crate::execution::columnar_scan::zone_filter::all_can_pass;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{CustomScanState, PlanState};
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::Zone;
use orochi_kernels::order::{KeyOrder, SortKey, ranges};

/// Fewer vectors are read in one go.
const MIN_VECTORS: usize = 16;

/// What one reading looks for.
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

/// Whether a child can be read twice for little more than once: a scan of which no worker has a part.
///
/// # Safety
/// `child` must have begun, and nothing have been read of it.
pub unsafe fn can_repeat(child: *mut PlanState) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        node::batch_giver(child).is_some_and(|scan| {
            node::prepare(scan, node::state(scan));
            (*(*scan).ss.ss_currentScanDesc).rs_parallel.is_null()
        })
    }
}

/// The readings of a child for the first `limit` rows by a key that comes from `origin`; together they look for everything.
///
/// # Safety
/// `child` must have begun, and nothing have been read of it.
pub unsafe fn passes(
    child: *mut PlanState,
    origin: &ScanColumn,
    key: &SortKey,
    limit: usize,
) -> Result<Vec<Pass>, OrochiError> {
    // SAFETY: the caller's promise.
    let zones = unsafe {
        match node::batch_giver(child).filter(|_| matches!(key.way, KeyOrder::Exact(_)) && can_repeat(child)) {
            Some(scan) => zones(scan, origin)?,
            None => Vec::new(),
        }
    };
    if zones.len() < MIN_VECTORS {
        return Ok(vec![Pass::ALL]);
    }
    let rows: f64 = zones.iter().map(|(_, rows)| f64::from(*rows)).sum();
    // SAFETY: as above.
    let passing = unsafe { (*(*child).plan).plan_rows.clamp(1.0, rows) };
    let ranges = ranges(key, zones, limit as f64 * rows / passing);
    let last = ranges.len() - 1;
    let pass = |(number, range)| Pass { range, nulls: number == if key.nulls_first { 0 } else { last } };
    Ok(ranges.into_iter().enumerate().map(pass).collect())
}

/// Zones of the vectors that a scan would read, and how many values they have.
///
/// # Safety
/// As for [`passes`].
unsafe fn zones(scan: *mut CustomScanState, origin: &ScanColumn) -> Result<Vec<(Zone, u32)>, OrochiError> {
    // SAFETY: the caller's promise; the relation is open, and the snapshot that of the query.
    unsafe {
        let mut found = Vec::new();
        let Some(store) = Store::open(Rel::new((*scan).ss.ss_currentRelation)) else { return Ok(found) };
        let filter = origin.filter.0.borrow();
        for described in stripe::list(&store, Snap::new((*(*scan).ss.ps.state).es_snapshot))? {
            let stripe = stripe::open_described(&store, described)?;
            let column = stripe.footer().columns().get(origin.column);
            if column.is_none_or(|column| column.column_type.order != origin.order)
                || !all_can_pass(filter.conditions(), &store, &stripe, None)?
            {
                continue;
            }
            for (vector, entry) in stripe.directory(&store, origin.column)?.entries().iter().enumerate() {
                if let Some(zone) = entry.zone
                    && all_can_pass(filter.conditions(), &store, &stripe, Some(vector))?
                {
                    found.push((zone, u32::from(entry.rows) - u32::from(entry.null_count)));
                }
            }
        }
        Ok(found)
    }
}
