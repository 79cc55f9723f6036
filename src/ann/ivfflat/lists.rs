//! An open index: its metapage and its directory of lists.

use super::layout::{self, Layout, NO_PAGE, TID_BYTES};
use crate::ann::indexed::{refuse_pages, space_of, tid_of};
use crate::ann::search::Include;
use crate::ann::stored::raw_elements;
use crate::pg::error::OrochiError;
use crate::pg::index::build_scan::Row;
use crate::pg::index::index_pages::{CONTENT, patch, read};
use crate::pg::server::random;
use crate::pg::{Rel, check_for_interrupts};
use bytemuck::{bytes_of, pod_read_unaligned};
use orochi_vectors::ivfflat::centroids::Centroids;
use orochi_vectors::ivfflat::codec::{Codec, is_quantizable};
use orochi_vectors::space::Space;
use pgrx::PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED;

const MAGIC: u32 = 0x4f52_4956;
const VERSION: u16 = 2;

#[repr(C)]
#[derive(Debug, Clone, Copy, bytemuck::Pod, bytemuck::Zeroable)]
struct Meta {
    magic: u32,
    version: u16,
    dimensions: u16,
    /// The code of the operator class.
    space: u16,
    /// Zero in version 1.
    is_quantized: u16,
    lists: u32,
    /// A random number that identifies the centroids, which never change after the build. Zero in version 1.
    build_id: u64,
}

/// Precedes a list's centroid in the directory.
#[repr(C)]
#[derive(Debug, Clone, Copy, bytemuck::Pod, bytemuck::Zeroable)]
pub struct Head {
    pub first: u32,
    /// Where inserts start to look for free space.
    pub insert: u32,
}

impl Head {
    const BYTES: usize = size_of::<Self>();

    pub fn starting_at(block: u32) -> Self {
        Self { first: block, insert: block }
    }

    pub fn load(page: &[u8], at: usize) -> Self {
        pod_read_unaligned(&page[at..][..Self::BYTES])
    }

    pub fn store(self, page: &mut [u8], at: usize) {
        page[at..][..Self::BYTES].copy_from_slice(bytes_of(&self));
    }
}

pub struct Lists<'r> {
    pub index: Rel<'r>,
    pub space: Space,
    pub codec: Codec,
    pub layout: Layout,
    include: Include<'r>,
    meta: Meta,
}

impl<'r> Lists<'r> {
    pub fn open(index: Rel<'r>) -> Self {
        Self::with_meta(index, read(index, 0, |page| pod_read_unaligned(&page[..size_of::<Meta>()])))
    }

    /// Describes an index that has no pages yet, and checks that its entries fit a page.
    pub fn define(index: Rel<'r>) -> Self {
        let (code, space) = space_of(index);
        let meta = Meta {
            magic: MAGIC,
            version: VERSION,
            dimensions: space.dimensions,
            space: code,
            is_quantized: is_quantizable(space).into(),
            lists: 0,
            build_id: random::number(),
        };
        let lists = Self::with_meta(index, meta);
        if lists.lists_per_page() == 0 || lists.layout.capacity == 0 {
            OrochiError::OperationFailed {
                what: format!("entries of ivfflat index \"{}\" do not fit on a page", index.name()),
                sqlstate: ERRCODE_PROGRAM_LIMIT_EXCEEDED,
                detail: format!("A vector of {} dimensions takes {} bytes.", space.dimensions, space.bytes()),
                hint: Some("Use an hnsw index, or at most 2000 dimensions with vector and 4000 with halfvec."),
            }
            .raise();
        }
        lists
    }

    fn with_meta(index: Rel<'r>, meta: Meta) -> Self {
        let space = Space::of(meta.space.into(), meta.dimensions).unwrap_or_else(|| refuse_pages(index));
        let (codec, include) = (Codec { space, is_quantized: meta.is_quantized != 0 }, Include::of(index));
        let layout = match (meta.magic, meta.version) {
            (MAGIC, 1) => Layout::version_1(codec.bytes()),
            (MAGIC, VERSION) => Layout::version_2(codec.bytes(), include.bytes()),
            _ => refuse_pages(index),
        };
        Self { index, space, codec, layout, include, meta }
    }

    /// Emits the metapage and a directory of empty lists with these concatenated centroids.
    pub fn format(&self, centroids: &[u8], mut emit: impl FnMut(&[u8])) {
        let (size, mut page) = (self.space.bytes(), vec![0; CONTENT]);
        let meta = Meta { lists: (centroids.len() / size) as u32, ..self.meta };
        page[..size_of::<Meta>()].copy_from_slice(bytes_of(&meta));
        emit(&page);
        for centroids in centroids.chunks(self.lists_per_page() * size) {
            page.fill(0);
            for (centroid, slot) in centroids.chunks(size).zip(page.chunks_mut(self.directory_stride())) {
                Head::starting_at(NO_PAGE).store(slot, 0);
                slot[Head::BYTES..][..size].copy_from_slice(centroid);
            }
            emit(&page);
        }
    }

    pub fn count(&self) -> u32 {
        self.meta.lists
    }

    pub fn build_id(&self) -> Option<u64> {
        Some(self.meta.build_id).filter(|id| *id != 0)
    }

    fn directory_stride(&self) -> usize {
        Head::BYTES + self.space.bytes().next_multiple_of(8)
    }

    pub fn lists_per_page(&self) -> usize {
        CONTENT / self.directory_stride()
    }

    /// Block and offset of a list's [`Head`].
    pub fn locate(&self, list: u32) -> (u32, usize) {
        let per_page = self.lists_per_page() as u32;
        (1 + list / per_page, (list % per_page) as usize * self.directory_stride())
    }

    /// Calls `visit` with a list's head and centroid, under a buffer lock.
    pub fn with_list<R>(&self, list: u32, visit: impl FnOnce(Head, &[u8]) -> R) -> R {
        let (block, at) = self.locate(list);
        read(self.index, block, |page| visit(Head::load(page, at), &page[at + Head::BYTES..][..self.space.bytes()]))
    }

    pub fn head(&self, list: u32) -> Head {
        self.with_list(list, |head, _| head)
    }

    /// Points inserts to a page of the list, if `replaces` accepts the page that they start at now.
    pub fn set_insert_page(&self, list: u32, insert: u32, replaces: impl FnOnce(u32) -> bool) {
        let (block, at) = self.locate(list);
        patch(self.index, block, |page, patch| {
            let head = Head::load(page, at);
            if head.insert != insert && replaces(head.insert) {
                patch.write(at, bytes_of(&Head { insert, ..head }));
            }
        });
    }

    fn for_each_centroid(&self, mut visit: impl FnMut(u32, &[u8])) {
        for first in (0..self.count()).step_by(self.lists_per_page()) {
            check_for_interrupts();
            read(self.index, self.locate(first).0, |page| {
                for (list, slot) in (first..self.count()).zip(page.chunks_exact(self.directory_stride())) {
                    visit(list, &slot[Head::BYTES..][..self.space.bytes()]);
                }
            });
        }
    }

    pub fn load_centroids(&self) -> Centroids {
        let mut vectors = Vec::with_capacity(self.count() as usize * self.space.bytes());
        self.for_each_centroid(|_, centroid| vectors.extend_from_slice(centroid));
        Centroids::new(self.space, vectors)
    }

    /// All lists by the distance of their centroids in `space`, the nearest first.
    pub fn ranked(&self, space: Space, vector: &[u8]) -> Vec<u32> {
        let mut lists = Vec::with_capacity(self.count() as usize);
        self.for_each_centroid(|list, centroid| lists.push((space.part(vector, centroid), list)));
        lists.sort_by(|a, b| a.0.total_cmp(&b.0));
        lists.into_iter().map(|(_, list)| list).collect()
    }

    /// The vector of a row; `None` for a zero vector under cosine distance, which is not indexed.
    pub fn vector_of(&self, row: &Row) -> Option<Vec<u8>> {
        self.space.stored(raw_elements(row.key()))
    }

    /// Writes the entry of a row for the list with this centroid.
    pub fn encode(&self, row: &Row, vector: &[u8], centroid: &[u8], entry: &mut [u8]) {
        let (key, encoded) = entry.split_at_mut(self.layout.key_bytes());
        layout::set_tid(key, tid_of(row.tid));
        self.include.encode(row, &mut key[TID_BYTES..]);
        self.codec.encode(vector, centroid, encoded);
    }
}
