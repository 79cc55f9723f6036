//! The graph during a build, in memory that parallel workers may share.
//!
//! The rows are loaded first and do not change; node `n` is row `n` in layer 0, and the nodes of higher layers follow. Links are
//! read without a lock, and replaced under a spinlock per node.
//!
//! Unless the rows include their exact vectors, those that need [widening](super::widening) are deferred: they are not linked.

use super::codec::Codec;
use super::graph::{Entry, Graph, Id, MAX_NODES, NONE, PREFETCH_BYTES};
use super::linking::{self, NewNode};
use super::widening::Point;
use orochi_simd::prefetch;
use std::borrow::Cow;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

/// Words before the nodes, a cache line: rows claimed, upper nodes allocated, the entry, and rows deferred.
const HEADER: usize = 16;
const CLAIMED: usize = 0;
const UPPER_NODES: usize = 1;
const ENTRY: usize = 2;
const DEFERRED: usize = 3;

/// Words of a node. `NEXT_TWIN` holds the complement, so that zeroed memory means none.
const LOCK: usize = 0;
const LEVEL: usize = 1;
const ROW: usize = 2;
const BELOW: usize = 3;
const NEXT_TWIN: usize = 4;
const COUNT: usize = 5;
const LINKS: usize = 6;

/// The `LEVEL` of a deferred row.
const DEFERRED_LEVEL: u32 = u32::MAX;
/// Linking stops when more than one in this many rows are deferred.
const MAX_DEFERRED_SHARE: usize = 16;

/// A prime above [`MAX_NODES`]. Multiplying by it shuffles the rows, since sorted input yields a poor graph.
const SHUFFLE: u64 = 2_654_435_761;
/// Memory per node for placing the nodes on pages.
const PLACEMENT_BYTES: usize = 12;

/// The sizes of a graph in memory.
#[repr(C)]
#[derive(Debug, Clone, Copy, bytemuck::Pod, bytemuck::Zeroable)]
pub struct Shape {
    pub rows: usize,
    /// Size of a row, which starts with its code; a multiple of 4.
    pub row_bytes: usize,
    /// Size of the exact vector that follows the code; 0 if there is none.
    pub exact_bytes: usize,
    pub m: usize,
}

impl Shape {
    /// Allows for the expected upper nodes and for promoted ones.
    fn max_nodes(self) -> usize {
        self.rows + self.rows / (self.m - 1) + self.rows / 8 + 64
    }

    /// The start of a key's row: its code, and its exact vector if rows have one.
    pub fn encode(self, codec: &Codec, key: &[u8]) -> Option<Vec<u8>> {
        let code = codec.encode(key)?;
        Some(if self.exact_bytes == 0 { code } else { [codec.with_width(&code, true), codec.exact(key)?].concat() })
    }

    /// Size of the part that changes.
    pub fn words(self) -> usize {
        HEADER + self.max_nodes() * (LINKS + 2 * self.m)
    }

    pub fn bytes(self) -> usize {
        self.rows * self.row_bytes + 4 * self.words()
    }

    /// Reduces the rows to what fits into a number of bytes.
    pub fn within(mut self, limit: usize) -> Self {
        while self.rows > 1
            && (self.bytes() + PLACEMENT_BYTES * self.max_nodes() > limit || self.max_nodes() > MAX_NODES as usize)
        {
            self.rows -= self.rows.div_ceil(100);
        }
        self
    }
}

pub struct Memory<'a> {
    pub shape: Shape,
    pub codec: &'a Codec,
    pub rows: &'a [u8],
    /// Initially zero, which is the graph of row 0 alone.
    pub words: &'a [AtomicU32],
}

impl Memory<'_> {
    #[inline]
    fn node(&self, id: Id) -> &[AtomicU32] {
        let words = LINKS + 2 * self.shape.m;
        &self.words[HEADER + id as usize * words..][..words]
    }

    #[inline]
    pub fn row(&self, id: Id) -> &[u8] {
        let row = if (id as usize) < self.shape.rows { id } else { self.node(id)[ROW].load(Relaxed) };
        &self.rows[row as usize * self.shape.row_bytes..][..self.shape.row_bytes]
    }

    pub fn nodes(&self) -> u32 {
        self.shape.max_nodes().min(self.shape.rows + self.words[UPPER_NODES].load(Relaxed) as usize) as u32
    }

    pub fn level(&self, id: Id) -> u8 {
        self.node(id)[LEVEL].load(Relaxed) as u8
    }

    pub fn next_twin(&self, id: Id) -> Option<Id> {
        Some(!self.node(id)[NEXT_TWIN].load(Relaxed)).filter(|twin| *twin != NONE)
    }

    pub fn entry(&self) -> Entry {
        let id = self.words[ENTRY].load(Acquire);
        (id, self.level(id))
    }

    pub fn is_deferred(&self, id: Id) -> bool {
        self.node(id)[LEVEL].load(Relaxed) == DEFERRED_LEVEL
    }

    /// Whether so many rows were deferred that the build should start again with exact vectors.
    pub fn is_abandoned(&self) -> bool {
        self.words[DEFERRED].load(Relaxed) as usize > self.shape.rows / MAX_DEFERRED_SHARE
    }

    /// The exact vector of a node, if it is still needed in the finished graph.
    pub fn needed_exact(&self, id: Id) -> Option<Cow<'_, [u8]>> {
        let (exact, code) = (self.exact(id)?, |id| &self.row(id)[..self.codec.bytes()]);
        let links = self.links(self.root((id, self.level(id)))?);
        links.into_iter().any(|link| self.codec.is_unresolved(code(id), code(link))).then_some(exact)
    }

    /// Links a row that no other worker has claimed. Returns how many rows are claimed, or `None` if none was left.
    pub fn link_next_row(&self, width: usize, may_defer: bool) -> Option<u64> {
        let (turn, rows) = (u64::from(self.words[CLAIMED].fetch_add(1, Relaxed)) + 1, self.shape.rows as u64);
        let row = (turn < rows && !self.is_abandoned()).then(|| (turn * SHUFFLE % rows) as Id)?;
        let (point, level) = (Point::of_node(self, row), linking::level_for(turn, self.shape.m));
        let create = |node: NewNode| {
            if node.is_wide && may_defer && self.shape.exact_bytes == 0 {
                self.node(row)[LEVEL].store(DEFERRED_LEVEL, Relaxed);
                self.words[DEFERRED].fetch_add(1, Relaxed);
                return None;
            }
            self.create(row, node)
        };
        if let Some((top, level)) = linking::insert(self, self.entry(), &point, level, width, create) {
            let _ = self.words[ENTRY].try_update(AcqRel, Acquire, |entry| (level > self.level(entry)).then_some(top));
        }
        Some(turn + 1)
    }

    fn create(&self, row: Id, NewNode { level, below, links, .. }: NewNode) -> Option<Id> {
        let id = if level == 0 { row } else { self.shape.rows as Id + self.words[UPPER_NODES].fetch_add(1, Relaxed) };
        if id as usize >= self.shape.max_nodes() {
            return None;
        }
        for (word, value) in [(LEVEL, level.into()), (ROW, row), (BELOW, below)] {
            self.node(id)[word].store(value, Relaxed);
        }
        self.replace_links(id, &[], links);
        Some(id)
    }
}

impl Graph for Memory<'_> {
    fn codec(&self) -> &Codec {
        self.codec
    }

    fn m(&self) -> usize {
        self.shape.m
    }

    #[inline]
    fn read_links(&self, id: Id, out: &mut Vec<Id>) {
        let node = self.node(id);
        out.clear();
        out.extend(node[LINKS..][..node[COUNT].load(Acquire) as usize].iter().map(|link| link.load(Acquire)));
    }

    #[inline]
    fn read_codes(&self, ids: &[Id], mut visit: impl FnMut(Id, &[u8])) {
        let bytes = self.codec.bytes();
        ids.iter().for_each(|id| {
            let code = &self.row(*id)[..bytes.min(PREFETCH_BYTES)];
            prefetch(code);
            prefetch(&code[code.len() - 1..]);
        });
        ids.iter().for_each(|id| visit(*id, &self.row(*id)[..bytes]));
    }

    fn exact(&self, id: Id) -> Option<Cow<'_, [u8]>> {
        (self.shape.exact_bytes > 0).then(|| self.row(id)[self.codec.bytes()..][..self.shape.exact_bytes].into())
    }

    fn below(&self, id: Id) -> Option<Id> {
        (self.level(id) > 0).then(|| self.node(id)[BELOW].load(Relaxed))
    }

    fn is_linkable(&self, _: Id, _: u8) -> bool {
        true
    }

    fn replace_links(&self, id: Id, expected: &[Id], links: &[Id]) -> bool {
        let node = self.node(id);
        // The holder neither waits nor handles interrupts.
        while node[LOCK].swap(1, Acquire) == 1 {
            std::thread::yield_now();
        }
        let current = node[LINKS..][..node[COUNT].load(Relaxed) as usize].iter().map(|link| link.load(Relaxed));
        let is_unchanged = current.eq(expected.iter().copied());
        if is_unchanged {
            node[LINKS..].iter().zip(links).for_each(|(word, link)| word.store(*link, Release));
            node[COUNT].store(links.len() as u32, Release);
        }
        node[LOCK].store(0, Release);
        is_unchanged
    }

    fn chain(&self, head: Id, id: Id) -> bool {
        self.node(id)[NEXT_TWIN].store(self.node(head)[NEXT_TWIN].swap(!id, Relaxed), Relaxed);
        true
    }

    #[inline]
    fn prefetch_links(&self, id: Id) {
        self.node(id).iter().step_by(16).for_each(|word| orochi_simd::prefetch_line(word.as_ptr().cast()));
    }
}
