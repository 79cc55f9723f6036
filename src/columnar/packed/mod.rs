//! Packed indexes: the entries of a B-tree build, as an immutable tree of compressed runs in the index's own file
//! (docs/internals/packed-indexes.md).

pub(super) mod cursor;
pub(super) mod merge;
mod verify;
pub(super) mod writer;

use super::store::key::RowNumber;
use super::store::metapage;
use super::stripe::cache::{self, Part};
use super::stripe::columns;
use crate::pg::catalog::lookup;
use crate::pg::error::OrochiError;
use crate::pg::index::btree::extra_pages::{self, CAPACITY, Content};
use crate::pg::index::btree::{Btree, Entry};
use crate::pg::pg_sys::Datum;
use crate::pg::{LockMode, OpenRel, Rel};
use cursor::Cursor;
use orochi_encoding::{ColumnType, Decoder, EncodingError, Order, Vector, checksum, decode_run};
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::rc::Rc;

const VERSION: u64 = 1;
const HEADER_BLOCK: u32 = 1;
const FIRST_RUN_BLOCK: u32 = 2;

thread_local! {
    static DECODER: RefCell<Decoder> = RefCell::default();
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Header {
    checksum: u64,
    version: u64,
    /// Random. It tells builds apart in the cache, because TRUNCATE can reuse a file.
    build: u64,
    /// The offset of the root run.
    root: u64,
    /// The length of all runs.
    bytes: u64,
    /// Above all packed row numbers.
    end_row: u64,
    /// The estimated size of the entries in a B-tree.
    dense_bytes: u64,
    /// 1 once all entries have been copied into the B-tree.
    complete: u64,
}

// SAFETY: all fields are integers.
unsafe impl bytemuck::Zeroable for Header {}
// SAFETY: `repr(C)`, with integer fields of one size.
unsafe impl bytemuck::Pod for Header {}

impl Header {
    fn read(index: Btree) -> Content<Self> {
        extra_pages::read(index, HEADER_BLOCK, |data| bytemuck::pod_read_unaligned(&data[..size_of::<Self>()]))
    }

    fn is_valid(&self) -> bool {
        self.checksum == self.expected_checksum() && self.version == VERSION
    }

    fn write(mut self, index: Btree) {
        self.checksum = self.expected_checksum();
        extra_pages::write(index, Some(HEADER_BLOCK), bytemuck::bytes_of(&self));
    }

    fn expected_checksum(&self) -> u64 {
        checksum(&bytemuck::bytes_of(self)[size_of::<u64>()..])
    }
}

/// The index's columns, the row number, and the offset of the child run that starts with this entry. The last is NULL in a leaf.
fn run_types(index: Btree) -> Vec<ColumnType> {
    let mut types = columns::column_types(index.rel().descriptor());
    types.extend([ColumnType::fixed(8, Order::Signed); 2]);
    types
}

/// A decoded run.
#[derive(Clone)]
struct Run {
    vectors: Rc<[Vector]>,
    /// A bit for each pass-by-value column.
    by_value: u32,
}

impl Run {
    fn new(index: Btree, vectors: Rc<[Vector]>) -> Self {
        let attributes = index.rel().descriptor().attributes().iter().rev();
        Self { vectors, by_value: attributes.fold(0, |bits, attribute| (bits << 1) | u32::from(attribute.attbyval)) }
    }

    fn len(&self) -> usize {
        self.vectors[0].len()
    }

    fn entry(&self, at: usize) -> impl Entry {
        move |column: usize| match (self.by_value >> column) & 1 {
            0 => self.vectors[column].tail(at).map(|bytes| Datum::from(bytes.as_ptr())),
            _ => self.vectors[column].word(at).map(Datum::from),
        }
    }

    fn row(&self, at: usize) -> RowNumber {
        RowNumber(self.vectors[self.vectors.len() - 2].word(at).unwrap_or_default())
    }

    fn child(&self, at: usize) -> Option<u64> {
        self.vectors.last()?.word(at)
    }
}

/// The packed entries of an open index.
#[derive(Clone, Copy)]
pub struct Packed<'r> {
    pub index: Btree<'r>,
    header: Header,
}

impl<'r> Packed<'r> {
    /// `None` for a dense index of a columnar table.
    pub fn open(index: Btree<'r>) -> Option<Self> {
        let is_zeroed = match Header::read(index) {
            Content::Extra(header) if header.is_valid() => return Some(Self { index, header }),
            Content::Extra(_) => corrupted(index, "The header is damaged or has an unknown version.".into()),
            // A crash can leave one such page in a dense index.
            Content::Zeros => {
                matches!(extra_pages::read(index, FIRST_RUN_BLOCK, |_| ()), Content::Zeros | Content::Extra(()))
            }
            Content::Tree | Content::EndOfFile => false,
        };
        let table = OpenRel::again(lookup::index_table(index.rel().oid())?)?;
        // Version 0.5.0 has not listed the indexes that it packed.
        let may_be_unlisted = is_zeroed && metapage::stable_fields(table.rel()).has_packed_indexes;
        if may_be_unlisted || metapage::lists_as_packed(table.rel(), index.rel()) {
            corrupted(index, "The header is missing.".into());
        }
        None
    }

    /// The blocks of the file that are not part of the B-tree.
    pub fn blocks(&self) -> u32 {
        FIRST_RUN_BLOCK - HEADER_BLOCK + self.header.bytes.div_ceil(CAPACITY as u64) as u32
    }

    /// The estimated size of the packed entries in a B-tree.
    pub fn dense_bytes(&self) -> u64 {
        self.header.dense_bytes
    }

    /// Whether the B-tree has received a copy of every entry.
    pub fn is_complete(&self) -> bool {
        self.header.complete != 0
    }

    pub fn mark_complete(self) {
        Header { complete: 1, ..self.header }.write(self.index);
    }

    pub fn contains(&self, key: &impl Entry, row: RowNumber) -> bool {
        if row.0 >= self.header.end_row {
            return false;
        }
        let mut cursor = Cursor::new(*self);
        cursor.seek_key(key, row);
        cursor.current().is_some_and(|found| found.row() == row && self.index.compare(&found.entry(), key).is_eq())
    }

    fn run(&self, offset: u64) -> Run {
        let (file, build, part) = (self.index.rel().file(), self.header.build as u32, Part::run(offset));
        if let Some(cache::Entry::Run(vectors)) = cache::get(file, build, part) {
            return Run::new(self.index, vectors);
        }
        let run = self.read_run(offset);
        cache::put(file, build, part, cache::Entry::Run(run.vectors.clone()));
        run
    }

    fn read_run(&self, offset: u64) -> Run {
        let len: u32 = bytemuck::pod_read_unaligned(&self.read(offset, size_of::<u32>()));
        decode(self.index, &self.read(offset + size_of::<u32>() as u64, len as usize))
    }

    fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        if offset.saturating_add(len as u64) > self.header.bytes {
            corrupted(self.index, format!("The run at offset {offset} is out of bounds."));
        }
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let at = offset as usize + bytes.len();
            let (block, start) = (FIRST_RUN_BLOCK + (at / CAPACITY) as u32, at % CAPACITY);
            let end = CAPACITY.min(start + len - bytes.len());
            let Content::Extra(()) =
                extra_pages::read(self.index, block, |data| bytes.extend_from_slice(&data[start..end]))
            else {
                corrupted(self.index, format!("Block {block} has no packed entries."));
            };
        }
        bytes
    }
}

/// If any index is packed, lists it in its table's metapage, so that the loss of its header cannot make it look dense.
pub fn record(index: Rel) {
    // SAFETY: only the header is read, and no entry.
    let Some(btree) = (unsafe { Btree::new(index) }) else { return };
    if let Content::Extra(_) = Header::read(btree)
        && let Some(table) = lookup::index_table(index.oid())
    {
        metapage::set_packed(OpenRel::table(table, LockMode::AccessShare).rel(), index, true);
    }
}

fn decode(index: Btree, bytes: &[u8]) -> Run {
    let types = run_types(index);
    match DECODER.with_borrow_mut(|decoder| decode_run(bytes, &types, decoder)) {
        Ok(vectors) => Run::new(index, vectors.into()),
        Err(EncodingError::OutOfMemory { .. }) => {
            OrochiError::OutOfMemory { detail: format!("Failed to decode a run of index \"{}\".", index.rel().name()) }
                .raise()
        }
        Err(error) => corrupted(index, format!("Could not decode a run: {error}.")),
    }
}

fn corrupted(index: Btree, detail: String) -> ! {
    OrochiError::OperationFailed {
        what: format!("packed index \"{}\" is corrupted", index.rel().name()),
        sqlstate: PgSqlErrorCode::ERRCODE_INDEX_CORRUPTED,
        detail,
        hint: Some("Rebuild it with REINDEX."),
    }
    .raise()
}
