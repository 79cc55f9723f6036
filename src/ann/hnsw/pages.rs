//! A graph on the pages of an index.

use super::graph::{Graph, Id, NONE, admit, relinked, room};
use super::layout::{Layout, Meta, State};
use super::memory::{Node, Tid};
use super::options::Options;
use crate::ann::indexed::{refuse_pages, space_of};
use crate::ann::space::Space;
use crate::pg::Rel;
use crate::pg::index_pages::{change, extend, read};

/// An open index.
pub struct Pages {
    pub index: Rel,
    pub space: Space,
    pub layout: Layout,
    pub m: usize,
}

impl Pages {
    /// Opens an index whose metapage is there.
    pub fn open(index: Rel) -> Self {
        let meta = Self::meta_of(index);
        let space = Space::of(meta.space.into(), meta.dimensions)
            .filter(|_| meta.magic == Meta::MAGIC && meta.version == Meta::VERSION);
        let space = space.unwrap_or_else(|| refuse_pages(index));
        let m = usize::from(meta.m);
        Self { index, space, layout: Layout::new(space, m), m }
    }

    fn meta_of(index: Rel) -> Meta {
        read(index, 0, |page| bytemuck::pod_read_unaligned(&page[..size_of::<Meta>()]))
    }

    pub fn meta(&self) -> Meta {
        Self::meta_of(self.index)
    }

    /// Changes the metapage.
    pub fn change_meta(&self, edit: impl FnOnce(&mut Meta)) {
        change(self.index, [0], |[page]| with_meta(page, edit));
    }

    pub fn node(&self, id: Id) -> Node {
        let (page, at) = self.layout.node(id);
        read(self.index, page, |page| self.layout.read(page, at))
    }

    /// A number for a new node, and room for it in the file.
    fn take_number(&self) -> Id {
        // A free node's page is locked after the metapage, as by VACUUM.
        let id = change(self.index, [0], |[page]| {
            with_meta(page, |meta| match meta.free {
                NONE => {
                    meta.nodes += 1;
                    meta.nodes - 1
                }
                free => {
                    meta.free = self.node(free).below;
                    free
                }
            })
        });
        let blocks = self.layout.blocks(id + 1);
        if self.index.physical_blocks() < blocks {
            extend(self.index, blocks);
        }
        id
    }

    /// Writes a new node, of which nobody knows yet.
    pub fn add(&self, vector: &[u8], node: &Node) -> Id {
        let id = self.take_number();
        for (page, at, bytes) in self.layout.vector(id, self.space.bytes()) {
            change(self.index, [page], |[page]| page[at..at + bytes.len()].copy_from_slice(&vector[bytes]));
        }
        let (page, at) = self.layout.node(id);
        change(self.index, [page], |[page]| self.layout.write(page, at, node));
        id
    }

    /// Links a node to others as well.
    pub fn link(&self, id: Id, new: &[Id]) {
        let before = self.node(id);
        let most = room(before.level, self.m);
        let links = relinked(self, id, &before.links, new, most);
        self.set_links(id, &before, links);
    }

    /// Has the neighbours of a node lead to it: the nearest, which is the first, if no other does.
    pub fn link_back(&self, id: Id, neighbours: &[Id]) {
        let mut is_linked = false;
        for (rank, neighbour) in neighbours.iter().enumerate().rev() {
            let before = self.node(*neighbour);
            let most = room(before.level, self.m);
            let admission = admit(self, *neighbour, &before.links, id, most, rank == 0 && !is_linked);
            is_linked |= admission.links.contains(&id);
            // First, for a crash may come between the two.
            if let Some(link) = admission.handed_over {
                self.edit(id, |node| node.links.extend((node.links.len() < most).then_some(link)));
            }
            if admission.links.iter().any(|link| !before.links.contains(link)) {
                self.set_links(*neighbour, &before, admission.links);
            }
        }
    }

    /// The node of the lowest layer that has the vector of the entry. VACUUM sees to it that it leads to all.
    pub fn root(&self) -> Option<Id> {
        let (entry, level) = self.meta().entry()?;
        (0..level).try_fold(entry, |id, _| Some(self.below(id)).filter(|below| *below != NONE))
    }

    /// Gives a node other links than it had `before`. What others have linked it to since then stays, if there is room, and what they have taken away stays away.
    pub fn set_links(&self, id: Id, before: &Node, mut links: Vec<Id>) {
        self.edit(id, |node| {
            let is_new = |link: &Id| !before.links.contains(link) && !links.contains(link);
            let since: Vec<Id> = node.links.iter().copied().filter(is_new).collect();
            links.retain(|link| node.links.contains(link) || !before.links.contains(link));
            links.extend(since);
            links.truncate(room(before.level, self.m));
            node.links = links;
        });
    }

    /// Gives the row of a node to another one, and marks the first. In one step, or a crash would leave the row there twice.
    pub fn hand_over(&self, from: Id, to: Id, tid: Tid) {
        let ((from_page, from_at), (to_page, to_at)) = (self.layout.node(from), self.layout.node(to));
        let mark = |page: &mut [u8]| self.layout.set_state(page, from_at, State::Dead);
        let give = |page: &mut [u8]| {
            let node = Node { tid, ..self.layout.read(page, to_at) };
            self.layout.write(page, to_at, &node);
        };
        if from_page == to_page {
            return change(self.index, [to_page], |[page]| {
                give(page);
                mark(page);
            });
        }
        change(self.index, [from_page.min(to_page), from_page.max(to_page)], |[first, second]| {
            let (from, to) = if from_page < to_page { (first, second) } else { (second, first) };
            give(to);
            mark(from);
        });
    }

    /// Changes a node.
    pub fn edit(&self, id: Id, edit: impl FnOnce(&mut Node)) {
        let (page, at) = self.layout.node(id);
        change(self.index, [page], |[page]| {
            let (mut node, state) = (self.layout.read(page, at), self.layout.state(page, at));
            edit(&mut node);
            self.layout.write(page, at, &node);
            self.layout.set_state(page, at, state);
        });
    }
}

pub fn with_meta<R>(page: &mut [u8], edit: impl FnOnce(&mut Meta) -> R) -> R {
    let place = &mut page[..size_of::<Meta>()];
    let mut meta: Meta = bytemuck::pod_read_unaligned(place);
    let result = edit(&mut meta);
    place.copy_from_slice(bytemuck::bytes_of(&meta));
    result
}

impl Graph for Pages {
    fn links(&self, id: Id) -> Vec<Id> {
        self.node(id).links
    }
    fn below(&self, id: Id) -> Id {
        self.node(id).below
    }
    fn is_live(&self, id: Id) -> bool {
        let (page, at) = self.layout.node(id);
        read(self.index, page, |page| self.layout.state(page, at) == State::Live)
    }
    fn distance(&self, vector: &[u8], id: Id) -> f32 {
        let pieces = self.layout.vector(id, self.space.bytes());
        pieces
            .map(|(page, at, bytes)| {
                read(self.index, page, |page| self.space.part(&vector[bytes.clone()], &page[at..at + bytes.len()]))
            })
            .sum()
    }
    fn vector(&self, id: Id) -> Vec<u8> {
        let mut vector = vec![0; self.space.bytes()];
        for (page, at, bytes) in self.layout.vector(id, self.space.bytes()) {
            read(self.index, page, |page| vector[bytes.clone()].copy_from_slice(&page[at..at + bytes.len()]));
        }
        vector
    }
    fn between(&self, a: &[u8], b: &[u8]) -> f32 {
        self.space.part(a, b)
    }
    fn breathe(&self) {
        pgrx::check_for_interrupts!();
    }
}

/// The metapage of an index that is to be made, by its definition.
pub fn new_meta(index: Rel) -> Meta {
    let (code, space) = space_of(index);
    Meta::new(code, space.dimensions, Options::of(index).m as u16)
}
