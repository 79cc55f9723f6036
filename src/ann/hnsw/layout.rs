//! The stored format of an index.
//!
//! The file starts with [`Meta`] and, for quantized codes, the centre. Nodes have a fixed size, so a node's number gives its
//! position. A node consists of a [`Header`], space for `2 * m` links, the INCLUDE payload and the code.
//!
//! In version 1, and if a node would not fit a page, codes are stored separately: each page of nodes is followed by the pages
//! with their codes. Version 1 has only exact codes and no payload.
//!
//! Version 3 adds pages of signatures, each before the pages of its nodes, and [fragments](super::fragments) of exact vectors.

use crate::ann::indexed::Tid;
use orochi_vectors::hnsw::codec::Codec;
use orochi_vectors::hnsw::graph::{Entry, Id, NONE};
use orochi_vectors::hnsw::signature;
use std::ops::Range;

pub use crate::pg::index::index_pages::CONTENT as PAGE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Unused, or on the free list.
    Free = 0,
    Live = 1,
    /// Being removed: searches pass through it, but it gets no new links or twins.
    Dead = 2,
    /// Its row is gone. It stays in the graph while it has twins.
    Vacant = 3,
    /// Not a node of the graph: part of the exact vector of one.
    Fragment = 4,
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, bytemuck::Pod, bytemuck::Zeroable)]
pub struct Header {
    block: u32,
    offset: u16,
    state: u8,
    pub level: u8,
    /// The node of the same vector in the next lower layer. In layer 0, the next fragment. In a free node, the next free one.
    pub below: Id,
    /// The next node in the chain of rows with the same code.
    pub next_twin: Id,
}

/// Position of a node's link count, which the links follow.
pub const LINK_COUNT: usize = size_of::<Header>();
pub const LINKS: usize = LINK_COUNT + 4;

impl Header {
    pub fn new(tid: Tid, level: u8, below: Id) -> Self {
        Self { block: tid.block, offset: tid.offset, state: State::Live as u8, level, below, next_twin: NONE }
    }

    #[inline]
    pub fn of(node: &[u8]) -> Self {
        bytemuck::pod_read_unaligned(&node[..size_of::<Self>()])
    }

    /// `remaining` is the even number of bytes in this fragment and the following ones.
    pub fn fragment(owner: Id, remaining: usize, next: Id) -> Self {
        Self::new(Tid { block: owner, offset: (remaining / 2) as u16 }, 0, next).with_state(State::Fragment)
    }

    /// The owner and the remaining bytes of a fragment.
    pub fn as_fragment(self) -> Option<(Id, usize)> {
        (self.state() == State::Fragment).then_some((self.block, 2 * usize::from(self.offset)))
    }

    pub fn with_below(self, below: Id) -> Self {
        Self { below, ..self }
    }

    pub fn tid(self) -> Tid {
        Tid { block: self.block, offset: self.offset }
    }

    pub fn state(self) -> State {
        match self.state {
            1 => State::Live,
            2 => State::Dead,
            3 => State::Vacant,
            4 => State::Fragment,
            _ => State::Free,
        }
    }

    pub fn with_state(self, state: State) -> Self {
        Self { state: state as u8, ..self }
    }

    pub fn with_next_twin(self, next_twin: Id) -> Self {
        Self { next_twin, ..self }
    }

    pub fn has_row(self) -> bool {
        self.level == 0 && self.state() == State::Live
    }

    pub fn is_linkable(self) -> bool {
        matches!(self.state(), State::Live | State::Vacant)
    }
}

/// The contents of a node.
pub struct Node<'a> {
    pub header: Header,
    pub links: &'a [Id],
    pub payload: &'a [u8],
    pub code: &'a [u8],
}

/// Part of a code: its block, its offset there, and which bytes of the code it holds.
pub type Piece = (u32, usize, Range<usize>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    first_block: u32,
    /// Position of the payload in a node.
    pub payload: Range<usize>,
    code_bytes: usize,
    pub node_bytes: usize,
    pub nodes_per_page: u32,
    /// Pages of codes after each page of nodes; 0 if the nodes contain them.
    code_pages: u32,
    /// Codes on each of these; 0 if they continue across page boundaries.
    codes_per_page: usize,
    /// 0 if the index has no signatures.
    pub signature_words: usize,
    /// A group is a page of signatures and the pages of their nodes, or else a page of nodes and the pages of their codes.
    group_nodes: u32,
    group_blocks: u32,
}

impl Layout {
    pub fn of(meta: &Meta, codec: &Codec) -> Self {
        Self::new(meta, codec.bytes(), signature::words(codec))
    }

    fn new(meta: &Meta, code_bytes: usize, signature_words: usize) -> Self {
        let links_end = LINKS + 8 * usize::from(meta.m);
        let payload = links_end..links_end + usize::from(meta.payload_bytes);
        let is_inline = meta.version > 1 && payload.end + code_bytes <= PAGE;
        let node_bytes = payload.end + if is_inline { code_bytes.next_multiple_of(4) } else { 0 };
        let (nodes, padded) = (PAGE / node_bytes, code_bytes.next_multiple_of(8));
        let codes_per_page = if PAGE % padded * 4 <= PAGE { PAGE / padded } else { 0 };
        let code_pages = match codes_per_page {
            _ if is_inline => 0,
            0 => (nodes * padded).div_ceil(PAGE),
            _ => nodes.div_ceil(codes_per_page),
        };
        let signature_words = if meta.version >= 3 && is_inline { signature_words } else { 0 };
        let (group_nodes, group_blocks) = match PAGE.checked_div(8 * signature_words * nodes) {
            Some(pages) => (pages * nodes, 1 + pages),
            None => (nodes, 1 + code_pages),
        };
        Self {
            first_block: meta.center().end.div_ceil(PAGE) as u32,
            payload,
            code_bytes,
            node_bytes,
            nodes_per_page: nodes as u32,
            code_pages: code_pages as u32,
            codes_per_page,
            signature_words,
            group_nodes: group_nodes as u32,
            group_blocks: group_blocks as u32,
        }
    }

    /// Size of an index with this many nodes.
    pub fn blocks(&self, nodes: u32) -> u32 {
        nodes.checked_sub(1).map_or(self.first_block, |last| self.node(last).0 + 1 + self.code_pages)
    }

    /// The block of a node, and its offset there.
    #[inline]
    pub fn node(&self, id: Id) -> (u32, usize) {
        let (first, position) = self.group(id);
        let (page, slot) = (position / self.nodes_per_page, position % self.nodes_per_page);
        (first + u32::from(self.has_signatures()) + page, slot as usize * self.node_bytes)
    }

    /// The first block of a node's group, and its position among the group's nodes.
    #[inline]
    pub fn group(&self, id: Id) -> (u32, u32) {
        (self.first_block + id / self.group_nodes * self.group_blocks, id % self.group_nodes)
    }

    #[inline]
    pub fn has_signatures(&self) -> bool {
        self.signature_words > 0
    }

    /// The block of a node's signature, and its 64-bit words there.
    #[inline]
    pub fn signature(&self, id: Id) -> (u32, Range<usize>) {
        let (block, position) = self.group(id);
        (block, position as usize * self.signature_words..(position as usize + 1) * self.signature_words)
    }

    /// Bytes of an exact vector per fragment. They follow its link count, or else take the place of its separate code.
    pub fn fragment_bytes(&self) -> usize {
        if self.code_pages == 0 { self.node_bytes - LINKS } else { self.code_bytes }
    }

    /// Passes to `write` the blocks, offsets and bytes of a node. The header comes last.
    pub fn write_node(&self, id: Id, node: &Node, mut write: impl FnMut(u32, usize, &[u8])) {
        if self.has_signatures() {
            let (block, words) = self.signature(id);
            write(block, 8 * words.start, bytemuck::cast_slice(&signature::encode(node.code)));
        }
        self.code_pieces(id).for_each(|(block, at, part)| write(block, at, &node.code[part]));
        let (block, at) = self.node(id);
        write(block, at, &self.encode(node));
    }

    /// The same for a fragment.
    pub fn write_fragment(&self, id: Id, header: Header, bytes: &[u8], mut write: impl FnMut(u32, usize, &[u8])) {
        for (block, at, part) in self.code_pieces(id).filter(|piece| piece.2.start < bytes.len()) {
            write(block, at, &bytes[part.start..part.end.min(bytes.len())]);
        }
        let ((block, at), inline) = (self.node(id), if self.code_pages == 0 { bytes } else { &[] });
        write(block, at, &[bytemuck::bytes_of(&header), &encode_links(&[]), inline].concat());
    }

    /// Position of the code in a node; `None` if codes are stored separately.
    #[inline]
    pub fn inline_code(&self) -> Option<Range<usize>> {
        (self.code_pages == 0).then_some(self.payload.end..self.payload.end + self.code_bytes)
    }

    /// The pieces of a separately stored code; none if it is inline.
    pub fn code_pieces(&self, id: Id) -> impl Iterator<Item = Piece> {
        let (slot, padded) = ((id % self.nodes_per_page) as usize, self.code_bytes.next_multiple_of(8));
        let first = self.node(id).0 + 1;
        let start = match slot.checked_div(self.codes_per_page) {
            Some(page) => page * PAGE + slot % self.codes_per_page * padded,
            None => slot * padded,
        };
        let mut done = 0;
        std::iter::from_fn(move || {
            let at = start + done;
            let len = (PAGE - at % PAGE).min(self.code_bytes - done);
            let piece = (first + (at / PAGE) as u32, at % PAGE, done..done + len);
            done += len;
            (len > 0 && self.code_pages > 0).then_some(piece)
        })
    }

    #[inline]
    pub fn links<'a>(&self, node: &'a [u8]) -> &'a [Id] {
        let words: &[u32] = bytemuck::cast_slice(&node[LINK_COUNT..self.payload.start]);
        &words[1..words.len().min(1 + words[0] as usize)]
    }

    /// The bytes of a node.
    fn encode(&self, &Node { header, links, payload, code }: &Node) -> Vec<u8> {
        let mut node = [bytemuck::bytes_of(&header), &encode_links(links)].concat();
        node.resize(self.node_bytes, 0);
        node[self.payload.clone()].copy_from_slice(payload);
        if let Some(range) = self.inline_code() {
            node[range].copy_from_slice(code);
        }
        node
    }
}

/// The bytes from [`LINK_COUNT`] on. Links are sorted, so that a search reads those on one page together.
pub fn encode_links(links: &[Id]) -> Vec<u8> {
    let mut words = [&[links.len() as u32], links].concat();
    words[1..].sort_unstable();
    bytemuck::cast_slice(&words).to_vec()
}

/// The start of block 0. The fields after `level` are zero in version 1.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, bytemuck::Pod, bytemuck::Zeroable)]
pub struct Meta {
    magic: u32,
    version: u16,
    dimensions_low: u16,
    /// The code of the operator class.
    pub class: u16,
    pub m: u16,
    /// Node numbers allocated. After a crash the file may end before the last ones.
    pub nodes: u32,
    /// Head of the free list.
    pub free: Id,
    entry: Id,
    level: u32,
    dimensions_high: u16,
    payload_bytes: u16,
    is_quantized: u16,
    pub sparse_capacity: u16,
}

impl Meta {
    const MAGIC: u32 = 0x4f52_484e;
    const VERSION: u16 = 3;

    pub fn new(class: u16, dimensions: u32, m: usize, codec: &Codec, payload_bytes: usize) -> Self {
        Self {
            magic: Self::MAGIC,
            version: if super::needs_previous_format() { 2 } else { Self::VERSION },
            dimensions_low: dimensions as u16,
            class,
            m: m as u16,
            nodes: 0,
            free: NONE,
            entry: NONE,
            level: 0,
            dimensions_high: (dimensions >> 16) as u16,
            payload_bytes: payload_bytes as u16,
            is_quantized: matches!(codec, Codec::Quantized { .. }).into(),
            sparse_capacity: if let Codec::Sparse { capacity, .. } = codec { *capacity as u16 } else { 0 },
        }
    }

    pub fn of(page: &[u8]) -> Self {
        bytemuck::pod_read_unaligned(&page[..size_of::<Self>()])
    }

    pub fn is_supported(&self) -> bool {
        self.magic == Self::MAGIC && (1..=Self::VERSION).contains(&self.version)
    }

    pub fn can_widen(&self) -> bool {
        self.version >= 3
    }

    pub fn dimensions(&self) -> u32 {
        u32::from(self.dimensions_high) << 16 | u32::from(self.dimensions_low)
    }

    /// Position of the centre in the concatenated contents of the first blocks; empty unless codes are quantized.
    pub fn center(&self) -> Range<usize> {
        size_of::<Self>()
            ..size_of::<Self>() + if self.is_quantized == 0 { 0 } else { 4 * usize::from(self.dimensions_low) }
    }

    pub fn entry(&self) -> Option<Entry> {
        (self.entry != NONE).then_some((self.entry, self.level as u8))
    }

    pub fn set_entry(&mut self, entry: Option<Entry>) {
        (self.entry, self.level) = entry.map_or((NONE, 0), |(id, level)| (id, level.into()));
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use std::collections::HashSet;

    fn layout(version: u16, m: u16, code_bytes: usize) -> Layout {
        Layout::new(&Meta { version, m, ..bytemuck::Zeroable::zeroed() }, code_bytes, 1 + code_bytes.div_ceil(64))
    }

    #[test]
    fn codes_are_whole_and_do_not_overlap() {
        for bytes in [1, 3, 128, 768, 1024, 1536, 2048, 5000, 16_000].map(|dimensions| 4 * dimensions) {
            for (version, m) in [(1, 2), (1, 16), (1, 100), (2, 2), (2, 16), (2, 100), (3, 2), (3, 100)] {
                let layout = layout(version, m, bytes);
                let mut taken = HashSet::new();
                for id in 0..3 * layout.group_nodes {
                    let (page, at) = layout.node(id);
                    assert!(at + layout.node_bytes <= PAGE && page < layout.blocks(id + 1));
                    if layout.has_signatures() {
                        let (block, words) = layout.signature(id);
                        assert!(block < page && 8 * words.end <= PAGE && taken.insert((block, words.start)));
                    }
                    assert!(taken.insert((page, at)));
                    let mut next = layout.inline_code().map_or(0, |code| code.len());
                    for (page, at, part) in layout.code_pieces(id) {
                        assert!(part.start == next && at % 4 == 0 && at + part.len() <= PAGE);
                        assert!(taken.insert((page, at)) && page != layout.node(id).0 && page < layout.blocks(id + 1));
                        next = part.end;
                    }
                    assert_eq!(next, bytes);
                }
            }
        }
    }

    #[test]
    fn nodes_round_trip() {
        let (layout, header) = (layout(2, 4, 3), Header::new(Tid { block: 7, offset: 9 }, 2, 5));
        let node = layout.encode(&Node { header, links: &[8, 2, 3, 4, 5, 6, 7, 1], payload: &[], code: b"abc" });
        assert_eq!((Header::of(&node), layout.links(&node)), (header, &[1, 2, 3, 4, 5, 6, 7, 8][..]));
        assert_eq!(&node[layout.inline_code().unwrap()], b"abc");
        assert_eq!(Header::of(&[0; 16]).state(), State::Free);
    }
}
