//! The pages of an index: what is where on them, and what is added to them.

use crate::ann::hnsw::Tid;
use crate::ann::indexed::{refuse_pages, space_of};
use crate::ann::space::Space;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::index_pages::{CONTENT, change, extend_by_one, read};
use crate::pg::reloptions::{self, Choice};

/// How many lists there are.
const LISTS: Choice = Choice { name: c"lists", description: c"number of lists", default: 100, least: 1, most: 32_768 };
pub const CHOICES: [Choice; 1] = [LISTS];

/// Bytes of a page of a list before its entries: the next page, the number of entries, and the list.
const HEAD: usize = 16;
/// Bytes of an entry before its vector.
const TID: usize = 8;
/// Pages in which room is sought for a new entry.
const PAGES_TRIED: usize = 4;
/// No page.
pub const NONE: u32 = u32::MAX;

#[repr(C)]
#[derive(Debug, Clone, Copy, bytemuck::Pod, bytemuck::Zeroable)]
pub struct Meta {
    magic: u32,
    version: u16,
    pub dimensions: u16,
    /// As the operator class says it.
    pub space: u16,
    _pad: u16,
    pub lists: u32,
}

const MAGIC: u32 = 0x4f52_4956;
const VERSION: u16 = 1;

/// A list: its first page, and the one to which new entries go; before its centre.
#[repr(C)]
#[derive(Debug, Clone, Copy, bytemuck::Pod, bytemuck::Zeroable)]
pub struct List {
    pub first: u32,
    pub insert: u32,
}

/// An open index.
pub struct Lists {
    pub index: Rel,
    pub space: Space,
    pub count: u32,
}

/// How many lists an index is to have.
pub fn wanted_lists(index: Rel) -> usize {
    reloptions::values(index, &CHOICES)[0] as usize
}

pub fn new_meta(index: Rel, lists: u32) -> Meta {
    let (code, space) = space_of(index);
    if entries(space) == 0 {
        OrochiError::TooMuch {
            what: format!(
                "ivfflat takes vectors of up to {} bytes, and these have {}; hnsw takes longer ones",
                CONTENT - HEAD - TID,
                space.bytes()
            ),
        }
        .raise();
    }
    Meta { magic: MAGIC, version: VERSION, dimensions: space.dimensions, space: code, _pad: 0, lists }
}

/// Bytes of an entry.
fn entry(space: Space) -> usize {
    TID + space.bytes().next_multiple_of(8)
}

/// Entries of a page.
pub fn entries(space: Space) -> usize {
    (CONTENT - HEAD) / entry(space)
}

/// Lists whose centres a page has.
pub fn lists_of_page(space: Space) -> usize {
    CONTENT / entry(space)
}

/// A page of a list, in memory or under a lock.
pub struct Page<B>(pub Space, pub B);

impl<B: AsRef<[u8]>> Page<B> {
    fn word(&self, at: usize) -> u32 {
        self.1.as_ref()[at..].first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
    }
    pub fn next(&self) -> u32 {
        self.word(0)
    }
    pub fn len(&self) -> usize {
        (self.word(4) as usize).min(entries(self.0))
    }
    fn at(&self, place: usize) -> usize {
        HEAD + place * entry(self.0)
    }
    pub fn tid(&self, place: usize) -> Tid {
        Tid { block: self.word(self.at(place)), offset: self.word(self.at(place) + 4) as u16 }
    }
    pub fn vector(&self, place: usize) -> &[u8] {
        &self.1.as_ref()[self.at(place) + TID..][..self.0.bytes()]
    }
}

impl<B: AsRef<[u8]> + AsMut<[u8]>> Page<B> {
    fn set_word(&mut self, at: usize, word: u32) {
        self.1.as_mut()[at..at + 4].copy_from_slice(&word.to_le_bytes());
    }
    /// Makes it an empty page of a list.
    pub fn begin(&mut self, list: u32, next: u32) {
        self.set_word(0, next);
        self.set_word(4, 0);
        self.set_word(8, list);
    }
    /// Adds an entry; false if there is no room.
    pub fn push(&mut self, tid: Tid, vector: &[u8]) -> bool {
        let len = self.len();
        if len == entries(self.0) {
            return false;
        }
        let at = self.at(len);
        self.set_word(at, tid.block);
        self.set_word(at + 4, tid.offset.into());
        self.1.as_mut()[at + TID..][..vector.len()].copy_from_slice(vector);
        self.set_word(4, len as u32 + 1);
        true
    }
    /// Takes an entry out; the last one takes its place.
    pub fn remove(&mut self, place: usize) {
        let (from, to, len) = (self.at(self.len() - 1), self.at(place), entry(self.0));
        self.1.as_mut().copy_within(from..from + len, to);
        self.set_word(4, self.len() as u32 - 1);
    }
}

impl Lists {
    pub fn open(index: Rel) -> Self {
        let meta: Meta = read(index, 0, |page| bytemuck::pod_read_unaligned(&page[..size_of::<Meta>()]));
        let space =
            Space::of(meta.space.into(), meta.dimensions).filter(|_| meta.magic == MAGIC && meta.version == VERSION);
        let space = space.unwrap_or_else(|| refuse_pages(index));
        Self { index, space, count: meta.lists }
    }

    /// Where a list's description is.
    fn place(&self, list: u32) -> (u32, usize) {
        let per_page = lists_of_page(self.space) as u32;
        (1 + list / per_page, (list % per_page) as usize * entry(self.space))
    }

    pub fn list(&self, list: u32) -> List {
        let (page, at) = self.place(list);
        read(self.index, page, |page| bytemuck::pod_read_unaligned(&page[at..at + size_of::<List>()]))
    }

    pub fn change_list(&self, list: u32, edit: impl FnOnce(&mut List)) {
        let (page, at) = self.place(list);
        change(self.index, [page], |[page]| edit_list(page, at, edit));
    }

    /// All lists with the distances of their centres, the nearest first.
    pub fn by_distance(&self, vector: &[u8]) -> Vec<(f32, u32)> {
        let mut found = Vec::with_capacity(self.count as usize);
        for list in 0..self.count {
            let (page, at) = self.place(list);
            let distance =
                read(self.index, page, |page| self.space.part(vector, &page[at + TID..][..self.space.bytes()]));
            found.push((distance, list));
        }
        found.sort_unstable_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        found
    }

    /// Adds a vector, as the type has it. One without a direction is left out where that is what counts.
    pub fn insert(&self, vector: &[u8], tid: Tid) {
        let Some(vector) = self.space.stored(vector) else { return };
        let Some((_, list)) = self.by_distance(&vector).first().copied() else { return };
        let start = self.list(list).insert;
        let mut at = start;
        for _ in 0..PAGES_TRIED {
            if at == NONE {
                break;
            }
            let next = change(self.index, [at], |[page]| {
                let mut page = Page(self.space, page);
                if page.push(tid, &vector) { None } else { Some(page.next()) }
            });
            let Some(next) = next else {
                // The pages before are full, and others behind this one may have room.
                if at != start {
                    self.change_list(list, |now| now.insert = if now.insert == start { at } else { now.insert });
                }
                return;
            };
            at = next;
        }
        // They are full: a new page comes before all others.
        let new = extend_by_one(self.index);
        let (place, at) = self.place(list);
        change(self.index, [place, new], |[lists, page]| {
            edit_list(lists, at, |list_now| {
                let mut page = Page(self.space, page);
                page.begin(list, list_now.first);
                page.push(tid, &vector);
                *list_now = List { first: new, insert: new };
            });
        });
    }
}

fn edit_list(page: &mut [u8], at: usize, edit: impl FnOnce(&mut List)) {
    let place = &mut page[at..at + size_of::<List>()];
    let mut list: List = bytemuck::pod_read_unaligned(place);
    edit(&mut list);
    place.copy_from_slice(bytemuck::bytes_of(&list));
}

/// The pages with the centres of new lists.
pub fn center_pages(space: Space, centers: &[Vec<u8>], lists: &[List]) -> Vec<Vec<u8>> {
    let described: Vec<(&Vec<u8>, &List)> = centers.iter().zip(lists).collect();
    let page = |part: &[(&Vec<u8>, &List)]| {
        let mut page = vec![0; CONTENT];
        for ((center, list), place) in part.iter().zip(page.chunks_exact_mut(entry(space))) {
            place[..TID].copy_from_slice(bytemuck::bytes_of(*list));
            place[TID..TID + center.len()].copy_from_slice(center);
        }
        page
    };
    described.chunks(lists_of_page(space)).map(page).collect()
}
