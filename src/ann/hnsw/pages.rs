//! The graph on the pages of an index. Where two pages are locked at once, the lower block is locked first.

use super::layout::{Header, LINK_COUNT, Layout, Meta, Node, PAGE, State, encode_links};
use crate::ann::indexed::{Tid, refuse_pages};
use crate::pg::error::OrochiError;
use crate::pg::index::index_pages::{Patch, extend, patch_pages, read};
use crate::pg::storage::buffer_hints::{Peeker, prefetch};
use crate::pg::{Rel, check_for_interrupts};
use bytemuck::bytes_of;
use orochi_vectors::hnsw::codec::Codec;
use orochi_vectors::hnsw::graph::{Graph, Id, MAX_NODES, NONE, PREFETCH_BYTES};
use orochi_vectors::space::{Metric, Space, is_sparse};
use std::borrow::Cow;
use std::ops::Range;

/// An estimate of the code length above which copying costs more than pinning and locking the page.
const MAX_PEEKED_WORDS: usize = 104;

/// An open index.
pub struct Pages<'r> {
    pub index: Rel<'r>,
    pub layout: Layout,
    pub dimensions: u32,
    pub can_widen: bool,
    codec: Codec,
    m: usize,
    is_logged: bool,
}

impl<'r> Pages<'r> {
    pub fn open(index: Rel<'r>) -> Self {
        let meta = read(index, 0, Meta::of);
        let codec =
            meta.is_supported().then(|| read_codec(index, &meta)).flatten().unwrap_or_else(|| refuse_pages(index));
        let layout = Layout::of(&meta, &codec);
        Self {
            index,
            layout,
            dimensions: meta.dimensions(),
            can_widen: meta.can_widen(),
            codec,
            m: meta.m.into(),
            is_logged: index.needs_wal(),
        }
    }

    /// Opens an index whose build will log all pages at its end.
    pub fn open_for_build(index: Rel<'r>) -> Self {
        Self { is_logged: false, ..Self::open(index) }
    }

    pub fn meta(&self) -> Meta {
        read(self.index, 0, Meta::of)
    }

    fn patch<R>(&self, block: u32, edit: impl FnOnce(&[u8], &mut Patch) -> R) -> R {
        patch_pages(self.index, self.is_logged, [block], |[page], [patch]| edit(page, patch))
    }

    pub fn write(&self, block: u32, at: usize, bytes: &[u8]) {
        self.patch(block, |_, patch| patch.write(at, bytes));
    }

    pub fn edit_meta<R>(&self, edit: impl FnOnce(&mut Meta) -> R) -> R {
        self.patch(0, |page, patch| {
            let mut meta = Meta::of(page);
            let result = edit(&mut meta);
            patch.write(0, bytes_of(&meta));
            result
        })
    }

    #[inline]
    pub fn read_node<R>(&self, id: Id, visit: impl FnOnce(&[u8]) -> R) -> R {
        let (block, at) = self.layout.node(id);
        read(self.index, block, |page| visit(&page[at..]))
    }

    pub fn header(&self, id: Id) -> Header {
        self.read_node(id, Header::of)
    }

    /// Atomically changes a node's header, and returns the new one.
    pub fn edit_header(&self, id: Id, edit: impl FnOnce(Header) -> Header) -> Header {
        let (block, at) = self.layout.node(id);
        self.patch(block, |page, patch| {
            let before = Header::of(&page[at..]);
            let header = edit(before);
            if header != before {
                patch.write(at, bytes_of(&header));
            }
            header
        })
    }

    /// The nodes of each page that exists now.
    pub fn node_pages(&self) -> impl Iterator<Item = Range<Id>> {
        let (nodes, step, blocks) = (self.meta().nodes, self.layout.nodes_per_page, self.index.physical_blocks());
        let firsts = (0..nodes).step_by(step as usize).take_while(move |first| self.layout.node(*first).0 < blocks);
        firsts.map(move |first| first..(first + step).min(nodes))
    }

    /// Maps the nodes of one of [`Self::node_pages`], under its lock.
    pub fn read_page<T>(&self, ids: Range<Id>, mut visit: impl FnMut(Id, &[u8]) -> Option<T>) -> Vec<T> {
        read(self.index, self.layout.node(ids.start).0, |page| {
            ids.zip(page.chunks_exact(self.layout.node_bytes)).filter_map(|(id, node)| visit(id, node)).collect()
        })
    }

    /// Raises an error if an index with this many nodes cannot have another.
    pub fn check_capacity(&self, nodes: u32) {
        if nodes >= MAX_NODES {
            let what = format!("index \"{}\" cannot have more than {MAX_NODES} nodes", self.index.name());
            OrochiError::LimitExceeded { what }.raise();
        }
    }

    pub fn allocate(&self) -> Id {
        let id = self.edit_meta(|meta| match meta.free {
            NONE => {
                self.check_capacity(meta.nodes);
                meta.nodes += 1;
                meta.nodes - 1
            }
            free => std::mem::replace(&mut meta.free, self.header(free).below),
        });
        let blocks = self.layout.blocks(id + 1);
        if self.index.physical_blocks() < blocks {
            extend(self.index, blocks);
        }
        id
    }

    /// Stores a new node, to which nothing links yet.
    pub fn add(&self, node: &Node) -> Id {
        let id = self.allocate();
        self.layout.write_node(id, node, |block, at, bytes| self.write(block, at, bytes));
        id
    }

    /// Puts a node on the free list. It keeps its links and its twin for scans that are just passing through.
    pub fn free(&self, id: Id) {
        let (block, at) = self.layout.node(id);
        patch_pages(self.index, self.is_logged, [0, block], |[meta, page], [meta_patch, patch]| {
            let mut meta = Meta::of(meta);
            let header = Header::new(Tid::default(), 0, std::mem::replace(&mut meta.free, id)).with_state(State::Free);
            patch.write(at, bytes_of(&header.with_next_twin(Header::of(&page[at..]).next_twin)));
            meta_patch.write(0, bytes_of(&meta));
        });
    }

    fn read_separate_codes(&self, ids: &[Id], mut visit: impl FnMut(Id, &[u8])) {
        let (mut code, bytes) = (Vec::new(), self.codec.bytes());
        for &id in ids {
            code.clear();
            for (block, at, part) in self.layout.code_pieces(id) {
                read(self.index, block, |page| match &page[at..at + part.len()] {
                    whole if whole.len() == bytes => visit(id, whole),
                    piece => code.extend_from_slice(piece),
                });
            }
            if !code.is_empty() {
                visit(id, &code);
            }
        }
    }
}

fn read_codec(index: Rel, meta: &Meta) -> Option<Codec> {
    let (class, center) = (meta.class.into(), meta.center());
    if is_sparse(class) {
        return Some(Codec::Sparse { metric: Metric::of(class)?, capacity: meta.sparse_capacity.into() });
    }
    let space = Space::of(class, meta.dimensions().try_into().ok()?)?;
    if center.is_empty() {
        return Some(Codec::Exact(space));
    }
    let mut elements = Vec::with_capacity(center.len() / 4);
    for (block, start) in (0..).zip((0..center.end).step_by(PAGE)) {
        let part = center.start.saturating_sub(start)..PAGE.min(center.end - start);
        read(index, block, |page| elements.extend_from_slice(bytemuck::cast_slice(&page[part])));
    }
    Some(Codec::quantized(space, elements))
}

impl Graph for Pages<'_> {
    fn codec(&self) -> &Codec {
        &self.codec
    }

    fn m(&self) -> usize {
        self.m
    }

    fn read_links(&self, id: Id, out: &mut Vec<Id>) {
        check_for_interrupts();
        out.clear();
        self.read_node(id, |node| out.extend_from_slice(self.layout.links(node)));
    }

    #[inline]
    fn read_codes(&self, mut ids: &[Id], mut visit: impl FnMut(Id, &[u8])) {
        let Some(code) = self.layout.inline_code() else { return self.read_separate_codes(ids, visit) };
        for &id in ids {
            let (block, at) = self.layout.node(id);
            prefetch(self.index, block, at + code.start..at + code.end.min(code.start + PREFETCH_BYTES));
        }
        while let [first, ..] = *ids {
            let (block, base) = (self.layout.node(first).0, first - first % self.layout.nodes_per_page);
            read(self.index, block, |page| {
                while let [id, ref rest @ ..] = *ids
                    && id.wrapping_sub(base) < self.layout.nodes_per_page
                {
                    visit(id, &page[(id - base) as usize * self.layout.node_bytes..][code.clone()]);
                    ids = rest;
                }
            });
        }
    }

    #[inline]
    fn peek_codes(&self, ids: &[Id], mut visit: impl FnMut(Id, &[u8])) {
        // Without signatures, a search reads several nodes of a page under one lock.
        let is_suitable = |code: &Range<usize>| self.layout.has_signatures() && code.len() < 8 * (MAX_PEEKED_WORDS - 1);
        let Some(code) = self.layout.inline_code().filter(is_suitable) else { return self.read_codes(ids, visit) };
        let (peeker, mut copy) = (Peeker::new(self.index), [0; MAX_PEEKED_WORDS]);
        for ids in ids.chunks(8) {
            let mut locations = [(0, 0); 8];
            for (id, location) in ids.iter().zip(&mut locations) {
                let (block, at) = self.layout.node(*id);
                *location = (block, at + code.start);
                prefetch(self.index, block, at + code.start..at + code.end);
            }
            for (id, (block, start)) in ids.iter().zip(locations) {
                let bytes = start % 8..start % 8 + code.len();
                peeker.copy(block, start / 8, &mut copy[..bytes.end.div_ceil(8)]);
                visit(*id, &bytemuck::cast_slice(&copy)[bytes]);
            }
        }
    }

    #[inline]
    fn read_signatures(&self, ids: &[Id], out: &mut Vec<u64>) {
        let (peeker, width, start) = (Peeker::new(self.index), self.layout.signature_words, out.len());
        out.resize(start + ids.len() * width, 0);
        // Between the two passes, the space for a signature holds its location.
        for (number, id) in ids.iter().enumerate() {
            let (block, words) = self.layout.signature(*id);
            prefetch(self.index, block, 8 * words.start..8 * words.end);
            out[start + number * width] = bytemuck::cast([block, words.start as u32]);
        }
        for signature in out[start..].chunks_mut(width) {
            let [block, first]: [u32; 2] = bytemuck::cast(signature[0]);
            peeker.copy(block, first as usize, signature);
        }
    }

    fn exact(&self, id: Id) -> Option<Cow<'_, [u8]>> {
        self.can_widen.then(|| super::fragments::load(self, id))?.map(Cow::Owned)
    }

    fn below(&self, id: Id) -> Option<Id> {
        Some(self.header(id)).filter(|header| header.level > 0).map(|header| header.below)
    }

    fn is_linkable(&self, id: Id, level: u8) -> bool {
        let header = self.header(id);
        header.is_linkable() && header.level == level
    }

    fn replace_links(&self, id: Id, expected: &[Id], links: &[Id]) -> bool {
        assert!(links.len() <= self.max_links(0), "too many links for a node");
        let ((block, at), bytes) = (self.layout.node(id), encode_links(links));
        self.patch(block, |page, patch| {
            let is_unchanged = self.layout.links(&page[at..]) == expected;
            if is_unchanged {
                patch.write(at + LINK_COUNT, &bytes);
            }
            is_unchanged
        })
    }

    fn chain(&self, head: Id, id: Id) -> bool {
        let ((head_block, head_at), (block, at)) = (self.layout.node(head), self.layout.node(id));
        let edit = |pages: &[&[u8]], patches: &mut [Patch]| {
            let (head_page, page) = (usize::from(head_block > block), usize::from(block > head_block));
            let (first, twin) = (Header::of(&pages[head_page][head_at..]), Header::of(&pages[page][at..]));
            if first.is_linkable() {
                patches[page].write(at, bytes_of(&twin.with_next_twin(first.next_twin)));
                patches[head_page].write(head_at, bytes_of(&first.with_next_twin(id)));
            }
            first.is_linkable()
        };
        if block == head_block {
            return patch_pages(self.index, self.is_logged, [block], |pages, patches| edit(&pages, patches));
        }
        let blocks = [block.min(head_block), block.max(head_block)];
        patch_pages(self.index, self.is_logged, blocks, |pages, patches| edit(&pages, patches))
    }

    #[inline]
    fn prefetch_links(&self, id: Id) {
        let (block, at) = self.layout.node(id);
        prefetch(self.index, block, at..at + self.layout.payload.end);
    }
}
