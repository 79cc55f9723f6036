//! The nearest rows, one after the other.

use super::graph::{Found, Graph, Id, NONE, descend, search};
use super::layout::State;
use super::memory::Tid;
use super::pages::Pages;
use crate::ann::indexed::{More, setting, wanted};
use crate::ann::stored::element_bytes;
use crate::pg::Rel;
use crate::pg::index;
use crate::pg::index_pages::read;
use pgrx::pg_sys::{IndexScanDesc, Relation, ScanDirection, ScanKey};
use std::collections::HashSet;

/// A scan: what it looks for, and what it has found.
#[derive(Default)]
struct Scan {
    vector: Vec<u8>,
    /// Rows that come next, the nearest last, and how far the last one was that came.
    rows: Vec<(f32, Tid)>,
    last: f32,
    /// Nodes whose rows have come.
    given: HashSet<Id>,
    /// How many nodes the last search kept; 0 before the first.
    width: usize,
    is_finished: bool,
}

/// `ambeginscan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn begin(index: Relation, keys: i32, orders: i32) -> IndexScanDesc {
    // SAFETY: core's arguments.
    unsafe { index::begin_scan(index, keys, orders, Scan::default()) }
}

/// `amrescan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn restart(
    scan: IndexScanDesc,
    _keys: ScanKey,
    _key_count: i32,
    orders: ScanKey,
    order_count: i32,
) {
    // SAFETY: core's arguments, of a scan that `begin` has begun.
    unsafe {
        let value = index::set_order(scan, orders, order_count);
        let vector = value.map_or_else(Vec::new, |value| element_bytes(value).to_vec());
        *index::scan_state::<Scan>(scan) = Scan { vector, ..Scan::default() };
    }
}

/// `amgettuple`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn next(scan: IndexScanDesc, _direction: ScanDirection::Type) -> bool {
    // SAFETY: core's argument, of a scan that `begin` has begun.
    unsafe {
        let state = index::scan_state::<Scan>(scan);
        if state.rows.is_empty() && !state.is_finished {
            state.look(&Pages::open(Rel::new((*scan).indexRelation)));
        }
        let Some((distance, row)) = state.rows.pop() else { return false };
        state.last = distance;
        index::found(scan, row.block, row.offset);
        true
    }
}

/// `amendscan`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn end(scan: IndexScanDesc) {
    // SAFETY: as above; the state itself goes with its memory context.
    unsafe { *index::scan_state::<Scan>(scan) = Scan::default() };
}

impl Scan {
    /// Searches, each time with four times as many nodes, until there are rows that have not come yet, or no more.
    fn look(&mut self, pages: &Pages) {
        let most = setting(c"hnsw.max_scan_tuples", 20_000, i32::MAX as usize);
        let Some(entry) = pages.meta().entry() else {
            self.is_finished = true;
            return;
        };
        let more = if self.width == 0 { More::Relaxed } else { More::wanted(c"hnsw.iterative_scan") };
        self.is_finished |= more == More::Off;
        if self.width == 0 {
            self.vector = wanted(pages.space, std::mem::take(&mut self.vector));
        }
        while self.rows.is_empty() && !self.is_finished {
            self.width = if self.width == 0 { setting(c"hnsw.ef_search", 40, 1000) } else { 4 * self.width };
            let mut found = search(pages, &self.vector, &descend(pages, &self.vector, entry, 0), self.width);
            // Deletions may have left a part of the graph without a way out.
            if found.len() < self.width
                && let Some(id) = pages.root().filter(|root| found.iter().all(|found| found.id != *root))
            {
                found.push(Found { distance: pages.distance(&self.vector, id), id });
                found = search(pages, &self.vector, &found, self.width);
            }
            self.is_finished = found.len() < self.width || self.width >= most;
            for found in found {
                if self.given.insert(found.id) && (more != More::Strict || found.distance >= self.last) {
                    self.rows.extend(rows_of(pages, found.id).into_iter().map(|row| (found.distance, row)));
                }
            }
        }
        self.rows.reverse();
    }
}

/// The places of the rows that have the vector of a node.
fn rows_of(pages: &Pages, first: Id) -> Vec<Tid> {
    let mut rows = Vec::new();
    let mut next = first;
    while next != NONE {
        pages.breathe();
        let (page, at) = pages.layout.node(next);
        let (node, state) = read(pages.index, page, |page| (pages.layout.read(page, at), pages.layout.state(page, at)));
        if state == State::Live {
            rows.push(node.tid);
        }
        next = node.same;
    }
    rows
}
