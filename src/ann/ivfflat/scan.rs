//! Searches: the first round scans `ivfflat.probes` lists. Each round yields its entries as candidates for reranking.

use super::layout::{self, NO_PAGE, TID_BYTES};
use super::lists::Lists;
use crate::ann::indexed::stored_query;
use crate::ann::search::{Candidate, Effort, Filter, Mode, Scope, Search, Work, settings};
use crate::ann::stored::raw_elements;
use crate::pg::index::index_pages::read;
use crate::pg::storage::buffer_hints::prefetch;
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::ivfflat::centroids::assignment_space;
use orochi_vectors::ivfflat::codec::Probe;
use orochi_vectors::space::Metric;

/// Later rounds of a complete scan read this fraction of the first round's lists, and at least that many lists.
const LATER_ROUND_DIVISOR: usize = 8;
const MIN_LATER_ROUND: usize = 2;
/// A centroid says little about the largest inner product in its list. So later rounds of such a search are this many times
/// larger, and one in this many of their lists is chosen by L2 distance.
const INNER_PRODUCT_FACTOR: usize = 3;

pub struct ListSearch {
    lists: Lists<'static>,
    query: Vec<u8>,
    /// The lists not scanned yet, the nearest first.
    remaining: std::vec::IntoIter<u32>,
    /// How many of them the next round scans.
    round: usize,
    later_round: usize,
}

impl Search for ListSearch {
    const EXTRA_ROUNDS: usize = 8;

    fn start(index: Rel<'static>, query: Option<&[u8]>) -> Self {
        let lists = Lists::open(index);
        let query = stored_query(lists.space, query.map_or_else(Vec::new, |query| raw_elements(query).to_vec()));
        let mut ranked = lists.ranked(lists.space, &query);
        let (round, is_complete) = (settings::probes(), Self::mode() == Mode::Complete);
        let mut later_round = if is_complete { (round / LATER_ROUND_DIVISOR).max(MIN_LATER_ROUND) } else { round };
        if is_complete && lists.space.metric == Metric::InnerProduct {
            ranked = interleave(&ranked, &lists.ranked(assignment_space(lists.space), &query), round);
            later_round *= INNER_PRODUCT_FACTOR;
        }
        ranked.truncate(settings::max_probes().max(round));
        Self { lists, query, remaining: ranked.into_iter(), round, later_round }
    }

    fn mode() -> Mode {
        settings::ivfflat_mode()
    }

    fn advance(&mut self, _scope: Scope, filter: &mut Filter, out: &mut Vec<Candidate>) -> bool {
        let lists = &self.lists;
        for list in self.remaining.by_ref().take(self.round) {
            let (first, probe) =
                lists.with_list(list, |head, centroid| (head.first, lists.codec.probe(&self.query, centroid)));
            match filter.is_active() {
                true => scan_filtered(lists, first, &probe, filter, out),
                false => scan_all(lists, first, &probe, out),
            }
        }
        self.round = self.later_round;
        self.remaining.len() > 0
    }

    fn is_capped(&self) -> bool {
        settings::max_probes().max(settings::probes()) < self.lists.count() as usize
    }

    fn effort(index: Rel, tuples: f64) -> Effort {
        let lists = Lists::open(index);
        let count = f64::from(lists.count());
        let probes = (settings::probes() as f64).min(count);
        let rows = tuples * probes / count;
        let per_row = Work { pages: (lists.layout.capacity as f64).recip(), bytes: lists.codec.bytes() as f64 };
        let first = Work {
            pages: count / lists.lists_per_page() as f64 + (rows * per_row.pages).max(probes),
            bytes: count * lists.space.bytes() as f64 + rows * per_row.bytes,
        };
        Effort { first, rows, per_row }
    }
}

/// Merges two orders of all lists. The first `probes` lists are those by inner product.
fn interleave(by_product: &[u32], by_l2: &[u32], probes: usize) -> Vec<u32> {
    let (mut orders, mut is_taken) = ([by_product.iter(), by_l2.iter()], vec![false; by_l2.len()]);
    let next = |position: usize| {
        let is_by_l2 = position >= probes && (position - probes).is_multiple_of(INNER_PRODUCT_FACTOR);
        orders[usize::from(is_by_l2)].find(|list| !std::mem::replace(&mut is_taken[**list as usize], true)).copied()
    };
    (0..).map_while(next).collect()
}

fn scan_all(lists: &Lists, mut block: u32, probe: &Probe, out: &mut Vec<Candidate>) {
    while block != NO_PAGE {
        check_for_interrupts();
        block = read(lists.index, block, |page| {
            let (layout, next) = (&lists.layout, layout::next_page(page));
            prefetch(lists.index, next, layout.header_and_keys());
            out.extend(layout.slots(page).map(|slot| {
                prefetch(lists.index, next, layout.vector_range(slot));
                Candidate { bound: probe.bound(layout.vector(page, slot)), tid: layout::tid(layout.key(page, slot)) }
            }));
            next
        });
    }
}

/// Computes distances only for the entries whose INCLUDE values pass.
fn scan_filtered(lists: &Lists, mut block: u32, probe: &Probe, filter: &mut Filter, out: &mut Vec<Candidate>) {
    let (mut keys, mut passed) = (Vec::new(), Vec::new());
    while block != NO_PAGE {
        check_for_interrupts();
        keys.clear();
        let next = read(lists.index, block, |page| {
            lists.layout.slots(page).for_each(|slot| keys.extend_from_slice(lists.layout.key(page, slot)));
            layout::next_page(page)
        });
        prefetch(lists.index, next, lists.layout.header_and_keys());
        // The filter runs without the buffer lock. VACUUM can reorder the page meanwhile, so entries are found again by TID.
        let keys = keys.chunks_exact(lists.layout.key_bytes());
        passed.clear();
        passed.extend(keys.filter(|key| filter.passes(&key[TID_BYTES..])).map(layout::tid));
        if !passed.is_empty() {
            passed.sort_unstable();
            read(lists.index, block, |page| {
                for slot in lists.layout.slots(page) {
                    let tid = layout::tid(lists.layout.key(page, slot));
                    if passed.binary_search(&tid).is_ok() {
                        out.push(Candidate { bound: probe.bound(lists.layout.vector(page, slot)), tid });
                    }
                }
            });
        }
        block = next;
    }
}
