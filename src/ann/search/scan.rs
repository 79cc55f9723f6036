//! The scan callbacks of both access methods.

use super::radius::Radius;
use super::ranking::{Candidate, Ranking, Source};
use super::{Filter, Search};
use crate::ann::indexed::Tid;
use crate::pg::index::recheck::Recheck;
use crate::pg::index::scan_node::ScanNode;
use crate::pg::pg_sys::{Datum, IndexScanDesc, Relation, ScanDirection, ScanKey};
use crate::pg::{Rel, check_for_interrupts, index};

/// The state of a scan from its first `amrescan` on.
struct Scan<S> {
    node: Option<ScanNode>,
    filter: Filter,
    radii: Vec<Radius>,
    recheck: Recheck,
    query: Option<Datum>,
    /// `None` until the first row is requested, when the LIMIT is known.
    running: Option<(S, Ranking)>,
}

impl<S: Search> Source for (&mut S, &mut Filter, &mut Recheck) {
    fn advance(&mut self, out: &mut Vec<Candidate>) -> bool {
        check_for_interrupts();
        self.0.advance(self.1, out)
    }

    fn distance(&mut self, tid: Tid) -> Option<f64> {
        check_for_interrupts();
        self.2.distance(tid.into())
    }
}

/// `ambeginscan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn begin<S: Search>(index: Relation, keys: i32, orders: i32) -> IndexScanDesc {
    // SAFETY: these are the arguments of `ambeginscan`.
    unsafe { index::begin_scan(index, keys, orders, None::<Scan<S>>) }
}

/// `amrescan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn rescan<S: Search>(
    scan: IndexScanDesc,
    _keys: ScanKey,
    _key_count: i32,
    orders: ScanKey,
    order_count: i32,
) {
    // SAFETY: `begin` created the scan with this state type. The first call directly follows it, in the query's memory
    // context, and the executor node that passes `orders` outlives its scan.
    unsafe {
        let query = index::set_order(scan, orders, order_count);
        let state = index::scan_state::<Option<Scan<S>>>(scan).get_or_insert_with(|| {
            let node = ScanNode::find(orders);
            let radii = |node: ScanNode| node.quals().into_iter().filter_map(|qual| Radius::of(node, qual)).collect();
            Scan {
                node,
                filter: node.map(Filter::new).unwrap_or_default(),
                radii: node.map(radii).unwrap_or_default(),
                recheck: Recheck::new(scan, node),
                query,
                running: None,
            }
        });
        state.filter.rescan();
        (state.query, state.running) = (query, None);
    }
}

/// `amgettuple`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn next<S: Search>(scan: IndexScanDesc, _direction: ScanDirection::Type) -> bool {
    // SAFETY: `begin` created the scan with this state type.
    let Some(state) = (unsafe { index::scan_state::<Option<Scan<S>>>(scan) }) else { return false };
    let (search, ranking) = state.running.get_or_insert_with(|| {
        let radius = state.radii.iter().filter_map(Radius::evaluate).fold(f64::INFINITY, f64::min);
        // Nothing can restart an unregistered scan, as in an EvalPlanQual recheck.
        let is_exhaustive = state.node.is_none_or(|node| node.progress().is_exhaustive.get());
        let limit = state.node.map_or(Some(1), |node| Some(node.limit()?.max(node.progress().min_batch.get())));
        // SAFETY: the scan keeps its index open, and the executor keeps the ORDER BY argument until the next rescan.
        let search = state.recheck.in_row_memory(|| unsafe { S::start(Rel::new((*scan).indexRelation), state.query) });
        (search, Ranking::new(S::mode(), limit, radius).with_effort(is_exhaustive, S::EXTRA_ROUNDS))
    });
    let tid = ranking.next(&mut (search, &mut state.filter, &mut state.recheck));
    if let Some((node, size)) = state.node.zip(ranking.needed_batch()) {
        node.progress().needed_batch.set(size);
    }
    let Some(tid) = tid else { return false };
    // SAFETY: this is `amgettuple`.
    unsafe { index::found(scan, tid.block, tid.offset) };
    true
}

/// `amendscan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn end<S: Search>(scan: IndexScanDesc) {
    // SAFETY: `begin` created the scan with this state type.
    if let Some(state) = unsafe { index::scan_state::<Option<Scan<S>>>(scan) }.take() {
        state.recheck.end();
    }
}
