//! Writes a graph from memory to the pages of an empty index: first the nodes, then the fragments of their exact vectors.

use super::layout::{Header, Node, PAGE};
use super::pages::Pages;
use super::spool::split_tail;
use crate::pg::check_for_interrupts;
use crate::pg::index::index_pages::append;
use orochi_vectors::hnsw::graph::{Graph, Id, NONE};
use orochi_vectors::hnsw::memory::Memory;
use orochi_vectors::hnsw::placement::{Placement, place};

pub fn write_graph(pages: &Pages, graph: &Memory) {
    let (layout, codec) = (&pages.layout, pages.codec());
    let Placement { order, positions } = place(graph, layout.nodes_per_page as usize, || {
        check_for_interrupts();
    });
    let stored = |id: Id| positions[id as usize];
    let mut writer = Writer { pages, slots: 0, first_block: layout.blocks(0), group: Vec::new() };
    let mut next_fragment = order.len() as Id;
    for &id in &order {
        let (row, exact) = (graph.row(id), graph.needed_exact(id));
        let (tid, payload) = split_tail(row, layout.payload.len());
        let mut header = Header::new(tid, graph.level(id), graph.below(id).map_or(NONE, stored))
            .with_next_twin(graph.next_twin(id).map_or(NONE, stored));
        if let (0, Some(exact)) = (header.level, &exact) {
            header.below = next_fragment;
            next_fragment += exact.len().div_ceil(layout.fragment_bytes()) as Id;
        }
        let links: Vec<Id> = graph.links(id).into_iter().map(stored).collect();
        let node =
            Node { header, links: &links, payload, code: &codec.with_width(&row[..codec.bytes()], exact.is_some()) };
        layout.write_node(writer.allocate(), &node, |block, at, bytes| writer.write(block, at, bytes));
    }
    for &id in &order {
        if let Some(exact) = graph.needed_exact(id).filter(|_| graph.level(id) == 0) {
            writer.add_fragments(stored(id), &exact);
        }
    }
    writer.flush();
    let (entry, level) = graph.entry();
    pages.edit_meta(|meta| {
        meta.nodes = writer.slots;
        meta.set_entry(Some((stored(entry), level)));
    });
}

/// Fills consecutive slots, and buffers one group of pages.
struct Writer<'a> {
    pages: &'a Pages<'a>,
    slots: u32,
    first_block: u32,
    group: Vec<u8>,
}

impl Writer<'_> {
    fn allocate(&mut self) -> Id {
        self.pages.check_capacity(self.slots);
        if let (first_block, 0) = self.pages.layout.group(self.slots) {
            self.flush();
            self.first_block = first_block;
        }
        self.slots += 1;
        self.group.resize(PAGE * (self.pages.layout.blocks(self.slots) - self.first_block) as usize, 0);
        self.slots - 1
    }

    fn write(&mut self, block: u32, at: usize, bytes: &[u8]) {
        self.group[PAGE * (block - self.first_block) as usize + at..][..bytes.len()].copy_from_slice(bytes);
    }

    fn add_fragments(&mut self, owner: Id, exact: &[u8]) {
        let (layout, mut remaining) = (&self.pages.layout, exact.len());
        for bytes in exact.chunks(layout.fragment_bytes()) {
            let id = self.allocate();
            let header = Header::fragment(owner, remaining, if remaining > bytes.len() { id + 1 } else { NONE });
            layout.write_fragment(id, header, bytes, |block, at, bytes| self.write(block, at, bytes));
            remaining -= bytes.len();
        }
    }

    fn flush(&mut self) {
        check_for_interrupts();
        self.group.chunks(PAGE).for_each(|page| append(self.pages.index, page));
        self.group.clear();
    }
}
