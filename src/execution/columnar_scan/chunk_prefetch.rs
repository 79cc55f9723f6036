//! Prefetching across chunks: a scan below an Append starts the downloads of the scans that follow it.

use super::node;
use crate::columnar::read::cursor;
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, far::lookahead::Lookahead};
use crate::objects::settings;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{AppendRelInfo, AppendState, CustomScanState, NodeTag, PlanState, Scan};
use crate::pg::server::process;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{OidExt, Rel};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// The scans of one table's partitions, in the order in which this process runs them. They live as long as the plan.
struct Chunks {
    scans: Vec<*mut CustomScanState>,
    lookahead: RefCell<Lookahead>,
}

/// A scan's position among them.
pub struct Sibling(Rc<Chunks>, usize);

/// Introduces the columnar scans below an Append to each other.
///
/// # Safety
/// `append` must be initialized, and not running.
pub unsafe fn link(append: &AppendState) {
    // SAFETY: an initialized Append has `as_nplans` initialized children, and each columnar scan has a Scan as its plan.
    unsafe {
        // With run-time pruning, it is not known which scans will run.
        let prunes = append.as_valid_subplans.is_null();
        if append.as_nplans < 3 || prunes || !settings::are_complete() {
            return;
        }
        let relations = pointers::<AppendRelInfo>((*(*append.ps.state).es_plannedstmt).appendRelations);
        let partitions = relations.into_iter().map(|info| &*info).filter(|info| info.parent_reloid.is_valid());
        let parents: HashMap<_, _> = partitions.map(|info| (info.child_relid, info.parent_relid)).collect();
        // Partitions share their conditions, so evaluating these early raises no error that the query would have avoided.
        let mut tables = HashMap::<_, Vec<_>>::new();
        let children = std::slice::from_raw_parts(append.appendplans, append.as_nplans as usize);
        for scan in children.iter().filter_map(|child| scan_below(*child)) {
            let relation = (*(*scan).ss.ps.plan.cast::<Scan>()).scanrelid;
            let table = std::iter::successors(Some(relation), |child| parents.get(child).copied()).last();
            tables.entry(table).or_default().push(scan);
        }
        for mut scans in tables.into_values() {
            // The leader of a Parallel Append starts at the end.
            if (*append.ps.plan).parallel_aware && !process::is_parallel_worker() {
                scans.reverse();
            }
            let chunks = Rc::new(Chunks { scans, lookahead: RefCell::default() });
            for (position, scan) in chunks.scans.iter().enumerate() {
                node::state(*scan).sibling = Some(Sibling(chunks.clone(), position));
            }
        }
    }
}

/// The columnar scan that a node is, or that it sorts or aggregates.
///
/// # Safety
/// `plan` must be initialized.
unsafe fn scan_below(mut plan: *mut PlanState) -> Option<*mut CustomScanState> {
    // SAFETY: each cast follows the node's tag, and the children of an initialized node are initialized.
    unsafe {
        while !plan.is_null() {
            if let Some(scan) = node::batch_giver(plan) {
                return Some(scan);
            }
            plan = match (*plan).type_ {
                NodeTag::T_AggState | NodeTag::T_SortState => (*plan).lefttree,
                NodeTag::T_CustomScanState => match pointers((*plan.cast::<CustomScanState>()).custom_ps)[..] {
                    [child] => child,
                    _ => return None,
                },
                _ => return None,
            };
        }
    }
    None
}

impl Sibling {
    /// Call when the scan begins.
    ///
    /// # Safety
    /// No reference to the state of a later scan may be in use.
    pub unsafe fn prefetch_following(&self) -> Result<(), OrochiError> {
        let Self(chunks, position) = self;
        let following = position + 1..chunks.scans.len();
        // SAFETY: `link` collected initialized columnar scans of the running plan.
        chunks.lookahead.borrow_mut().advance(following, |next, budget| unsafe { prefetch(chunks.scans[next], budget) })
    }
}

/// Prefetches the beginning of a scan that has not begun, and returns its bytes.
///
/// # Safety
/// `scan` must be an initialized columnar scan, to whose state there is no other reference.
unsafe fn prefetch(scan: *mut CustomScanState, budget: u64) -> Result<u64, OrochiError> {
    // SAFETY: an initialized scan has an open relation, and its executor state has a registered snapshot.
    let (state, table, snapshot) = unsafe {
        (node::state(scan), Rel::new((*scan).ss.ss_currentRelation), Snap::new((*(*scan).ss.ps.state).es_snapshot))
    };
    let Some(store) = state.sibling.as_ref().and_then(|_| Store::open(table)) else { return Ok(0) };
    // SAFETY: `state` belongs to `scan`.
    unsafe { node::evaluate(scan, state) };
    let mut bytes = 0;
    for described in stripe::list(&store, snapshot)? {
        if bytes >= budget {
            break;
        }
        bytes += cursor::prefetch_stripe(&store, described, &state.filter, budget - bytes)?;
    }
    Ok(bytes)
}
