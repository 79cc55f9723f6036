//! Insertion of a row into the graph on pages.

use super::fragments;
use super::layout::{Header, Node};
use super::options::Options;
use super::pages::Pages;
use crate::ann::indexed::{Tid, check_dimensions, tid_of};
use crate::ann::search::Include;
use crate::pg::Rel;
use crate::pg::index::index_pages::WriterLock;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{Datum, IndexInfo, IndexUniqueCheck, ItemPointer, Relation};
use crate::pg::types::varlena;
use orochi_vectors::hnsw::codec::dimensions_of;
use orochi_vectors::hnsw::graph::{Graph, NONE};
use orochi_vectors::hnsw::linking::{self, NewNode};
use orochi_vectors::hnsw::widening::Point;
use std::slice::from_raw_parts;

/// The detoasted payload of a value, which must have the dimensions of the index.
///
/// # Safety
/// `value` must be of the indexed type. The result lives as long as it and the current memory context.
pub unsafe fn checked_key<'a>(value: Datum, dimensions: u32) -> &'a [u8] {
    // SAFETY: all indexable types have variable length.
    let key = unsafe { varlena::bytes(value) };
    check_dimensions(dimensions as usize, dimensions_of(key) as usize);
    key
}

/// `aminsert`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn insert(
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    tid: ItemPointer,
    _table: Relation,
    _check: IndexUniqueCheck::Type,
    _unchanged: bool,
    _info: *mut IndexInfo,
) -> bool {
    // SAFETY: the executor passes an open index, and a value and a null flag for each of its columns.
    unsafe {
        if *nulls {
            return false;
        }
        let _scratch = ScratchContext::enter();
        let (pages, columns) = (Pages::open(Rel::new(index)), (*(*index).rd_att).natts as usize);
        let mut payload = vec![0; pages.layout.payload.len()];
        Include::of(pages.index).encode(from_raw_parts(values, columns), from_raw_parts(nulls, columns), &mut payload);
        add_row(&pages, tid_of(*tid), &payload, checked_key(*values, pages.dimensions));
    }
    false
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
