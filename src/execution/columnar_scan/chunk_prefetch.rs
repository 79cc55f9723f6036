//! Prefetching across chunks: a scan below an Append starts the downloads of the scans that follow it.

use super::node::{self, ColumnarScan};
use crate::columnar::read::cursor;
use crate::columnar::store::Store;
use crate::columnar::stripe;
use crate::columnar::stripe::cold::lookahead::Lookahead;
use crate::objects::settings;
use crate::pg::OidExt;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use crate::pg::node::{PlanView, Ref, items};
use crate::pg::pg_sys::AppendState;
use crate::pg::server::process;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// The scans of one table's partitions, in the order in which this process runs them. They live as long as the plan.
struct Chunks {
    scans: Vec<ColumnarScan>,
    lookahead: RefCell<Lookahead>,
}

/// A scan's position among them.
pub struct Sibling(Rc<Chunks>, usize);

/// Introduces the columnar scans below an Append to each other.
pub fn link(append: Ref<AppendState>) {
    // With run-time pruning, it is not known which scans will run.
    let prunes = append.as_valid_subplans.is_null();
    if append.as_nplans < 3 || prunes || !settings::are_complete() {
        return;
    }
    let Some(statement) = append.exec_node().executor().statement() else { return };
    let partitions = items!(statement.appendRelations, AppendRelInfo).filter(|info| info.parent_reloid.is_valid());
    let parents: HashMap<_, _> = partitions.map(|info| (info.child_relid, info.parent_relid)).collect();
    // Partitions share their conditions, so evaluating these early raises no error that the query would have avoided.
    let mut tables = HashMap::<_, Vec<_>>::new();
    for scan in append.members().filter_map(scan_below) {
        let relation = scan.index() as u32;
        let table = std::iter::successors(Some(relation), |child| parents.get(child).copied()).last();
        tables.entry(table).or_default().push(scan);
    }
    for mut scans in tables.into_values() {
        // The leader of a Parallel Append starts at the end.
        if append.exec_node().plan().parallel_aware && !process::is_parallel_worker() {
            scans.reverse();
        }
        let chunks = Rc::new(Chunks { scans, lookahead: RefCell::default() });
        for (position, scan) in chunks.scans.iter().enumerate() {
            // SAFETY: the plan has not started, so nothing has borrowed the state.
            unsafe { scan.state() }.sibling = Some(Sibling(chunks.clone(), position));
        }
    }
}

/// The columnar scan that a node is, or that it sorts or aggregates.
fn scan_below(node: ExecNode) -> Option<ColumnarScan> {
    let input = |node: &ExecNode| match node.plan().view() {
        PlanView::Agg(_) | PlanView::Sort(_) => node.outer(),
        _ => node.as_custom()?.children().try_into().ok().map(|[child]: [ExecNode; 1]| child),
    };
    std::iter::successors(Some(node), input).find_map(ColumnarScan::of).filter(|scan| !scan.reads_heap())
}

impl Sibling {
    /// Call when the scan begins.
    ///
    /// # Safety
    /// No reference to the state of a later scan may be in use.
    pub unsafe fn prefetch_following(&self) -> Result<(), OrochiError> {
        let Self(chunks, position) = self;
        let following = position + 1..chunks.scans.len();
        chunks.lookahead.borrow_mut().advance(following, |next, budget| {
            // SAFETY: only this scan is running, and the others come later in the Append.
            prefetch(unsafe { chunks.scans[next].state() }, budget)
        })
    }
}

/// Prefetches the beginning of a scan that has not begun, and returns its bytes.
fn prefetch(state: &node::State, budget: u64) -> Result<u64, OrochiError> {
    let (table, snapshot) = (state.scan.table(), state.scan.node().executor().snapshot());
    let Some(store) = state.sibling.as_ref().and_then(|_| Store::open(table)) else { return Ok(0) };
    state.evaluate();
    let mut bytes = 0;
    for described in stripe::list(&store, snapshot)? {
        if bytes >= budget {
            break;
        }
        bytes += cursor::prefetch_stripe(&store, described, &state.filter, budget - bytes)?;
    }
    Ok(bytes)
}
