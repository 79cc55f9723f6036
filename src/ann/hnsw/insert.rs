//! Insertion of a row into the graph on pages.

use super::fragments;
use super::layout::{Header, Node};
use super::options::Options;
use super::pages::Pages;
use crate::ann::indexed::{Tid, check_dimensions, tid_of};
use crate::ann::search::Include;
use crate::pg::Rel;
use crate::pg::index::build_scan::Row;
use crate::pg::index::index_pages::WriterLock;
use orochi_vectors::hnsw::codec::dimensions_of;
use orochi_vectors::hnsw::graph::{Graph, NONE};
use orochi_vectors::hnsw::linking::{self, NewNode};
use orochi_vectors::hnsw::widening::Point;

/// Raises an error unless a key has the dimensions of the index.
pub fn checked_key(key: &[u8], dimensions: u32) -> &[u8] {
    check_dimensions(dimensions as usize, dimensions_of(key) as usize);
    key
}

pub fn insert(index: Rel, row: &Row) {
    let pages = Pages::open(index);
    let mut payload = vec![0; pages.layout.payload.len()];
    Include::of(index).encode(row, &mut payload);
    add_row(&pages, tid_of(row.tid), &payload, checked_key(row.key(), pages.dimensions));
}

pub fn add_row(pages: &Pages, tid: Tid, payload: &[u8], key: &[u8]) {
    let codec = pages.codec();
    let Some((code, exact)) = codec.encode(key).zip(codec.exact(key)) else { return };
    let point = Point::new(codec, &code, pages.can_widen.then_some(&exact));
    let level = linking::level_for(xxhash_rust::xxh3::xxh3_64(key), pages.m());
    let width = Options::of(pages.index).ef_construction;
    let create = |NewNode { level, below, links, is_wide }: NewNode| {
        let (header, is_wide) = (Header::new(tid, level, below), is_wide && pages.can_widen);
        let id = pages.add(&Node { header, links, payload, code: &codec.with_width(&code, is_wide) });
        if is_wide && level == 0 {
            fragments::store(pages, id, &exact);
        }
        Some(id)
    };
    let link = || {
        let entry = pages.meta().entry()?;
        let top = linking::insert(pages, entry, &point, level, width, create)?;
        if top.1 > entry.1 {
            pages.edit_meta(|meta| {
                if meta.entry() == Some(entry) {
                    meta.set_entry(Some(top));
                }
            });
        }
        Some(())
    };
    let shared = WriterLock::shared(pages.index);
    if link().is_some() {
        return;
    }
    // The graph is empty, or VACUUM is removing all of it. Only one session may start a new one.
    drop(shared);
    let _exclusive = WriterLock::exclusive(pages.index);
    if link().is_none() {
        let first = create(NewNode { level: 0, below: NONE, links: &[], is_wide: codec.is_wide(&code) });
        pages.edit_meta(|meta| meta.set_entry(first.map(|id| (id, 0))));
    }
}
