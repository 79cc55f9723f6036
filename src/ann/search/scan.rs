//! The scan of both access methods.
//!
//! An index has no entry for a NULL vector, nor for a zero vector under cosine distance. Their rows sort last, so a complete scan
//! reads them from the table if it is asked for more rows than the index has.

use super::radius::Radius;
use super::ranking::{Candidate, Ranking, Scope, Source};
use super::{Filter, Mode, Search};
use crate::ann::indexed::{Tid, tid_of};
use crate::ann::sys::access_method::OrderedScan;
use crate::ann::sys::recheck::Recheck;
use crate::ann::sys::restart::Progress;
use crate::ann::sys::scan_node::ScanNode;
use crate::pg::access::tid;
use crate::pg::index::path::OrderedPath;
use crate::pg::node::costs;
use crate::pg::{Rel, check_for_interrupts, index};
use orochi_vectors::hnsw::codec::{is_indexed, may_give_nan};
use orochi_vectors::space::Metric;

/// The state of a scan from its first `amrescan` on.
pub struct Scan<S> {
    index: Rel<'static>,
    node: Option<ScanNode>,
    filter: Filter,
    radii: Vec<Radius>,
    recheck: Recheck,
    /// `None` until the first row is requested, when the LIMIT is known.
    running: Option<Running<S>>,
}

/// The state for one query vector.
struct Running<S> {
    search: S,
    ranking: Ranking,
    /// Whether the distance limits let NULL and NaN pass.
    admits_null: bool,
    admits_nan: bool,
    /// Rows beyond the distance limit, if the table may have to be searched for zero vectors. They need no detoasting then.
    distant: Option<Vec<Tid>>,
    /// The rows without an index entry, once the ranking has ended.
    unindexed: Option<std::vec::IntoIter<Tid>>,
}

struct IndexSource<'a, S> {
    search: &'a mut S,
    filter: &'a mut Filter,
    recheck: &'a mut Recheck,
    distant: Option<&'a mut Vec<Tid>>,
}

impl<S: Search> Source for IndexSource<'_, S> {
    fn advance(&mut self, scope: Scope, out: &mut Vec<Candidate>) -> bool {
        check_for_interrupts();
        let has_more = self.search.advance(scope, self.filter, out);
        if let Some(distant) = &mut self.distant {
            distant.extend(out.iter().filter(|row| row.bound > scope.radius).map(|row| row.tid));
        }
        has_more
    }

    fn distance(&mut self, tid: Tid) -> Option<f64> {
        check_for_interrupts();
        self.recheck.distance(tid.into())
    }
}

impl<S: Search> OrderedScan for Scan<S> {
    fn costs(path: &OrderedPath) -> Option<(f64, f64)> {
        super::cost::estimate::<S>(path)
    }

    fn new(index: Rel<'static>, node: Option<ScanNode>, recheck: Recheck) -> Self {
        let radii = |node: ScanNode| node.quals().into_iter().filter_map(|qual| Radius::of(node, qual)).collect();
        let filter = node.map(Filter::new).unwrap_or_default();
        Self { index, node, filter, radii: node.map(radii).unwrap_or_default(), recheck, running: None }
    }

    fn rescan(&mut self) {
        self.filter.rescan();
        self.running = None;
    }

    fn next(&mut self) -> Option<tid::Tid> {
        self.next_tid().map(Into::into)
    }

    fn end(self) {
        self.recheck.end();
    }
}

impl<S: Search> Scan<S> {
    /// `None` for a scan that nothing can restart, as in an EvalPlanQual recheck.
    fn progress(&self) -> Option<&Progress> {
        self.node.as_ref().map(ScanNode::progress)
    }

    fn start(&mut self) -> Running<S> {
        let search = self.recheck.with_query(|query| S::start(self.index, query));
        let (mut radius, mut admits_nan) = (f64::INFINITY, true);
        for (qual, limit) in self.radii.iter().filter_map(|qual| Some((qual, qual.evaluate()?))) {
            radius = radius.min(limit);
            admits_nan &= qual.admits_nan();
        }
        let admits_null = radius == f64::INFINITY;
        let zero_test = if admits_nan && !admits_null { zero_test(self.index) } else { None };
        let index = self.index;
        let gives_nan = |query: &[u8]| may_give_nan(index::support_code(index, 1), query);
        if zero_test.is_some() && self.recheck.with_query(|query| query.is_some_and(gives_nan)) {
            radius = f64::INFINITY;
        }
        let progress = self.progress();
        let limit = progress.map_or(Some(1), Progress::first_batch);
        let ranking = Ranking::new(S::mode(), limit, radius).with_effort(
            progress.is_none_or(Progress::needs_all_rows),
            progress.is_some_and(Progress::may_stop_early),
            S::EXTRA_ROUNDS,
        );
        Running { search, ranking, admits_null, admits_nan, distant: zero_test.map(|_| Vec::new()), unindexed: None }
    }

    fn next_tid(&mut self) -> Option<Tid> {
        if self.running.is_none() {
            self.running = Some(self.start());
        }
        let Self { index, node, filter, recheck, running, .. } = self;
        let running = running.as_mut()?;
        if let Some(unindexed) = &mut running.unindexed {
            return unindexed.next();
        }
        let Running { search, ranking, distant, .. } = running;
        let tid = ranking.next(&mut IndexSource { search, filter, recheck, distant: distant.as_mut() });
        let progress = node.as_ref().map(ScanNode::progress);
        if let Some((progress, size)) = progress.zip(ranking.needed_batch()) {
            progress.needed_batch.set(size);
        }
        if tid.is_some() || S::mode() != Mode::Complete {
            return tid;
        }
        if let Some(progress) = progress.filter(|progress| progress.may_stop_early()) {
            progress.has_stopped_early.set(true);
            return None;
        }
        // A forced scan without LIMIT lists the contents of the index, as in pgvector.
        if search.is_capped()
            || (progress.is_some_and(|progress| progress.is_unlimited.get()) && !costs::enable_seqscan())
        {
            return None;
        }
        let rows = running.find_unindexed(*index, recheck);
        running.unindexed.insert(rows.into_iter()).next()
    }
}

impl<S> Running<S> {
    /// The qualifying rows that have no index entry: zero vectors, whose distance is NaN, and then NULLs.
    fn find_unindexed(&mut self, index: Rel, recheck: &mut Recheck) -> Vec<Tid> {
        let is_zero = zero_test(index).filter(|_| self.admits_nan);
        if is_zero.is_none() && !self.admits_null {
            return Vec::new();
        }
        let mut distant = self.distant.take().unwrap_or_default();
        distant.sort_unstable();
        let rows = recheck.unindexed_rows(|tid| distant.binary_search(&tid_of(tid)).is_ok(), is_zero);
        rows.into_iter().map(tid_of).collect()
    }
}

/// A test for zero vectors, if the index omits them.
fn zero_test(index: Rel) -> Option<impl Fn(&[u8]) -> bool + Copy> {
    let class = index::support_code(index, 1);
    (Metric::of(class) == Some(Metric::Cosine)).then_some(move |key: &[u8]| !is_indexed(class, key))
}
