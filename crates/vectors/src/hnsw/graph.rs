//! The interface to a graph in memory or on pages.

use super::codec::Codec;
use std::borrow::Cow;

/// A node's number, below [`MAX_NODES`].
pub type Id = u32;
pub const NONE: Id = Id::MAX;
pub const MAX_NODES: u32 = 1 << 31;
pub const MAX_LEVEL: u8 = 15;
/// The CPU's own prefetcher follows longer codes.
pub const PREFETCH_BYTES: usize = 512;

/// The node at which searches start, and its layer.
pub type Entry = (Id, u8);

/// Storage of nodes. Other processes may change it between any two calls.
pub trait Graph {
    fn codec(&self) -> &Codec;
    /// The index option `m`.
    fn m(&self) -> usize;
    /// Replaces the contents of `out` with a node's links.
    fn read_links(&self, id: Id, out: &mut Vec<Id>);
    /// Visits the codes of nodes in the given order. `visit` must not access the graph.
    fn read_codes(&self, ids: &[Id], visit: impl FnMut(Id, &[u8]));
    /// The exact vector of a [wide](super::widening) node.
    fn exact(&self, id: Id) -> Option<Cow<'_, [u8]>>;
    /// The node of the same vector in the next lower layer.
    fn below(&self, id: Id) -> Option<Id>;
    /// Whether a node belongs to a layer and is not being removed.
    fn is_linkable(&self, id: Id, level: u8) -> bool;
    /// Atomically replaces a node's links if they still are `expected`.
    fn replace_links(&self, id: Id, expected: &[Id], links: &[Id]) -> bool;
    /// Adds `id` to the chain of rows that have the code of `head`; false if that is being removed.
    fn chain(&self, head: Id, id: Id) -> bool;
    /// Announces that a node's links will probably be read soon.
    fn prefetch_links(&self, id: Id);

    /// Like [`Self::read_codes`], but a concurrent write may tear a code. Only for steering a query.
    fn peek_codes(&self, ids: &[Id], visit: impl FnMut(Id, &[u8])) {
        self.read_codes(ids, visit);
    }

    /// Appends the [signatures](super::signature) of nodes.
    fn read_signatures(&self, ids: &[Id], out: &mut Vec<u64>) {
        self.read_codes(ids, |_, code| out.extend(super::signature::encode(code)));
    }

    fn links(&self, id: Id) -> Vec<Id> {
        let mut links = Vec::with_capacity(self.max_links(0) + 1);
        self.read_links(id, &mut links);
        links
    }

    /// The concatenated codes of nodes.
    fn codes(&self, ids: &[Id]) -> Vec<u8> {
        let mut codes = Vec::with_capacity(ids.len() * self.codec().bytes());
        self.read_codes(ids, |_, code| codes.extend_from_slice(code));
        codes
    }

    fn max_links(&self, level: u8) -> usize {
        if level == 0 { 2 * self.m() } else { self.m() }
    }

    /// The entry's node in layer 0, from which every other one is reachable.
    fn root(&self, (entry, level): Entry) -> Option<Id> {
        (0..level).try_fold(entry, |id, _| self.below(id))
    }
}

/// A node with its distance, packed so that integers compare by distance. The lowest bit marks expanded nodes during a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found(i64);

/// Maps between the bits of a float and an integer with the same order.
#[inline]
fn ordered(bits: i32) -> i32 {
    bits ^ ((bits >> 31) as u32 >> 1) as i32
}

impl Found {
    #[inline]
    pub fn new(distance: f32, id: Id) -> Self {
        Self(i64::from(ordered(distance.to_bits() as i32)) << 32 | i64::from(id << 1))
    }

    #[inline]
    pub fn id(self) -> Id {
        self.0 as u32 >> 1
    }

    #[inline]
    pub fn distance(self) -> f32 {
        f32::from_bits(ordered((self.0 >> 32) as i32) as u32)
    }

    #[inline]
    pub(super) fn expanded(self) -> Self {
        Self(self.0 | 1)
    }

    #[inline]
    pub(super) fn is_expanded(self) -> bool {
        self.0 & 1 == 1
    }
}
