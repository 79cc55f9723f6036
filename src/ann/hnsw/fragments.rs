//! The exact vectors of wide nodes, stored as chains of fragments in the slots of nodes.
//!
//! A fragment names its owner, a node of layer 0. It is written after the owner and freed before it, so an error or a crash
//! leaves none behind that VACUUM would miss.

use super::layout::{Header, LINKS};
use super::pages::Pages;
use orochi_vectors::hnsw::graph::{Graph, Id, MAX_LEVEL, NONE};

/// Stores the exact vector of a new node, to which nothing links yet.
pub fn store(pages: &Pages, owner: Id, exact: &[u8]) {
    let (mut next, mut remaining) = (NONE, 0);
    for bytes in exact.chunks(pages.layout.fragment_bytes()).rev() {
        remaining += bytes.len();
        let header = Header::fragment(owner, remaining, next);
        next = pages.allocate();
        pages.layout.write_fragment(next, header, bytes, |block, at, bytes| pages.write(block, at, bytes));
    }
    pages.edit_header(owner, |header| header.with_below(next));
}

/// The exact vector of a node in any layer; `None` if it has none, or if VACUUM is freeing it.
pub fn load(pages: &Pages, id: Id) -> Option<Vec<u8>> {
    let (owner, mut next) = lowest(pages, id)?;
    let (size, is_inline) = (pages.layout.fragment_bytes(), pages.layout.inline_code().is_some());
    let (mut exact, mut total) = (Vec::new(), None);
    while total != Some(exact.len()) {
        let id = Some(next).filter(|id| *id != NONE)?;
        let len = pages.read_node(id, |node| {
            let header = Header::of(node);
            let (its_owner, remaining) = header.as_fragment()?;
            if its_owner != owner || exact.len() + remaining != *total.get_or_insert(remaining) {
                return None;
            }
            next = header.below;
            exact.reserve_exact(remaining);
            if is_inline {
                exact.extend_from_slice(&node[LINKS..][..size.min(remaining)]);
            }
            Some(size.min(remaining))
        })?;
        if !is_inline {
            pages.read_codes(&[id], |_, bytes| exact.extend_from_slice(&bytes[..len]));
        }
    }
    // If slots were reused meanwhile, the chain may have been entered in its middle.
    pages.codec().is_exact_size(exact.len()).then_some(exact)
}

/// The node of the same vector in layer 0, and its first fragment.
fn lowest(pages: &Pages, mut id: Id) -> Option<(Id, Id)> {
    for _ in 0..=MAX_LEVEL {
        let header = pages.header(id);
        if header.level == 0 {
            return Some((id, header.below));
        }
        id = header.below;
    }
    None
}
