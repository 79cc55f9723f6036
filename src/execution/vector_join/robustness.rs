//! Prefers VectorJoin to row-based joins that are cheaper only if a row estimate is right.
//!
//! Correlated filters make estimates too low by orders of magnitude, and a nested loop slower by as much. The price of avoiding it is limited
//! to a multiple of the scans that the loop needs anyway, so a plan that only follows indexes keeps its loops.

use super::planning::JoinPlan;
use crate::execution::batch_path::{batch_cost, produces_batches};
use crate::execution::custom_path::{BatchPath, BatchPathRef};
use crate::execution::lookup_cost::PLANNING_COST;
use crate::pg::memory::stack;
use crate::pg::node::{PathView, Planner, PlannerRel, Ref, field, nodes, relids};
use crate::pg::pg_sys::{JoinPath, Path, RelOptInfo};
use crate::pg::session_state::Scoped;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// How much more VectorJoin may cost than a nested loop and than other joins, as multiples of their scans.
const LOOP_MARGIN: f64 = 4.0;
const ROW_JOIN_MARGIN: f64 = 0.5;
/// A loop in a join of more tables has a wider margin.
const FEW_TABLES: f64 = 4.0;
/// Scans of fewer rows do not count.
const MIN_ROWS: f64 = 10_000.0;

/// Copies of the cheapest paths, by relation and by whether they are partial. `add_path` frees the originals when a cheaper loop arrives.
type Cheapest = BTreeMap<(*mut RelOptInfo, bool), Ref<Path>>;

thread_local! {
    static CHEAPEST: RefCell<Option<(Planner, Cheapest)>> = const { RefCell::new(None) };
}

/// Call before a path is added to its relation.
pub(super) fn remember(root: Planner, path: Ref<BatchPath<JoinPlan>>) {
    let header = path.header();
    CHEAPEST.with_borrow_mut(|cheapest| {
        // An estimate can call a function that plans another query, whose paths are freed earlier.
        let Some((_, cheapest)) = cheapest.as_mut().filter(|(owner, _)| *owner == root) else { return };
        let key = (header.parent, header.parallel_workers > 0);
        if cheapest.get(&key).is_none_or(|known| header.total_cost < known.total_cost) {
            cheapest.insert(key, path.duplicate().header());
        }
    });
}

/// The VectorJoin paths of one join search. It holds those of an enclosing search meanwhile.
pub struct Candidates {
    _scope: Scoped<RefCell<Option<(Planner, Cheapest)>>>,
}

impl Candidates {
    pub fn collect(root: Planner) -> Self {
        Self { _scope: Scoped::set(&CHEAPEST, Some((root, Cheapest::new()))) }
    }

    /// For a join that has all its paths, and that no other path uses yet.
    pub fn replace_risky_paths(&self, root: Planner, join: PlannerRel) {
        for is_partial in [false, true] {
            let ours = CHEAPEST.with_borrow_mut(|cheapest| cheapest.as_mut()?.1.remove(&(join.raw(), is_partial)));
            let Some(ours) = ours.filter(|_| needs_all_rows(root)) else { continue };
            let is_risky = |path: &mut Ref<Path>| {
                let first_keys = nodes!(path.pathkeys).get(0).zip(nodes!(root.query_pathkeys).get(0));
                let may_stop_early =
                    root.tuple_fraction > 0.0 && first_keys.is_some_and(|(own, wanted)| own.is(wanted));
                let margin = margin(*path);
                path.param_info.is_null()
                    && !may_stop_early
                    && margin > 0.0
                    && ours.total_cost <= path.total_cost + margin
            };
            let mut lists = [join.paths(), join.partial_paths()];
            if lists[usize::from(is_partial)].extract_if(.., is_risky).count() > 0 {
                let [serial, partial] = lists;
                join.set_paths(serial, partial);
                if is_partial { join.add_partial_path(ours) } else { join.add_path(ours) }
            }
        }
    }
}

/// False if a LIMIT may need an unsorted path with a low startup cost.
pub(super) fn needs_all_rows(root: Planner) -> bool {
    let query = root.query();
    root.tuple_fraction == 0.0
        || query.hasAggs
        || query.hasWindowFuncs
        || [query.sortClause, query.groupClause, query.distinctClause].iter().any(|list| !list.is_null())
}

fn margin(path: Ref<Path>) -> f64 {
    match path.view() {
        PathView::NestPath(_) => loop_margin(path),
        PathView::HashPath(_) | PathView::MergePath(_) => ROW_JOIN_MARGIN * scan_cost(path),
        _ => 0.0,
    }
}

/// Errors multiply with each join, so the margin grows with the number of tables.
fn loop_margin(path: Ref<Path>) -> f64 {
    let scans = scan_cost(path);
    let join = path.rel();
    let tables = relids!(join.relids).iter().count() as f64;
    if tables <= FEW_TABLES || scans == 0.0 {
        return LOOP_MARGIN * scans;
    }
    (LOOP_MARGIN * scans + PLANNING_COST * tables) * (tables - FEW_TABLES + 1.0)
}

/// The cost of the large vectorized scans in a tree of joins.
fn scan_cost(path: Ref<Path>) -> f64 {
    stack::check_depth();
    let sides = |join: &JoinPath| {
        // SAFETY: a join path has both inputs, which live until planning ends.
        [join.outerjoinpath, join.innerjoinpath].map(|side| scan_cost(unsafe { Ref::of(side) })).iter().sum()
    };
    match path.view() {
        PathView::NestPath(join) => sides(&join.jpath),
        PathView::HashPath(join) => sides(&join.jpath),
        PathView::MergePath(join) => sides(&join.jpath),
        PathView::GatherPath(gather) => field!(gather.subpath).map_or(0.0, scan_cost),
        PathView::GatherMergePath(gather) => field!(gather.subpath).map_or(0.0, scan_cost),
        PathView::MaterialPath(material) => field!(material.subpath).map_or(0.0, scan_cost),
        PathView::SortPath(sort) => field!(sort.subpath).map_or(0.0, scan_cost),
        PathView::CustomPath(custom) if !custom.custom_paths.is_null() => {
            nodes!(custom.custom_paths).items().map(scan_cost).sum()
        }
        _ if path.rel().tuples >= MIN_ROWS && path.param_info.is_null() && produces_batches(path) => batch_cost(path),
        _ => 0.0,
    }
}
