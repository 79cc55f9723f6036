//! Writes sorted entries as a tree of runs, bottom-up. It holds one open run per level.

use super::{Header, VERSION, decode, run_types};
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::{metapage, tid};
use crate::columnar::write::row_values::RowValues;
use crate::columnar::write::write_buffer;
use crate::pg::Rel;
use crate::pg::error::OrRaise;
use crate::pg::index::btree::extra_pages::{self, CAPACITY};
use crate::pg::index::btree::sort::EntrySort;
use crate::pg::index::btree::{Btree, Values};
use crate::pg::server::random;
use orochi_encoding::{Compression, Result, RunWriter, Value};

const COMPRESSION: Compression = Compression::Zstd { level: 3 };
const LINE_POINTER_BYTES: u64 = 4;
/// What a duplicate key takes in a posting list.
const TID_BYTES: u64 = 6;
const FILL_FACTOR: u64 = 90;

/// Writes the entries to the empty file of an index, before its build adds the empty B-tree.
pub fn write(table: Rel, index: Btree, entries: EntrySort) {
    let check = |result: Result<()>| result.map_err(|error| write_buffer::writer_error(table, &error)).or_raise();
    let mut writer = None;
    entries.finish(|entry| {
        let Some(row) = tid::from_tid(entry.tid) else { return };
        let writer = writer.get_or_insert_with(|| Writer::begin(table, index));
        check(writer.push(0, &entry.values, row, None));
        writer.header.end_row = writer.header.end_row.max(row.0 + 1);
        writer.tuple_bytes.push(entry.bytes as u64);
    });
    if let Some(writer) = writer {
        check(writer.finish());
        metapage::set_packed(table, index.rel(), true);
    }
}

struct Writer<'r> {
    index: Btree<'r>,
    header: Header,
    values: RowValues,
    /// From the leaves up. None is empty.
    levels: Vec<RunWriter>,
    /// The sizes of the open leaf's entries as index tuples.
    tuple_bytes: Vec<u64>,
    /// Bytes that do not fill a page yet.
    pending: Vec<u8>,
}

impl<'r> Writer<'r> {
    fn begin(table: Rel<'r>, index: Btree<'r>) -> Self {
        metapage::allow_packed_indexes(table);
        extra_pages::reserve_metapage(index);
        extra_pages::write(index, None, &[]);
        Self {
            index,
            header: Header { version: VERSION, build: random::number(), ..Header::default() },
            values: RowValues::new(index.rel().descriptor(), &run_types(index)),
            levels: Vec::new(),
            tuple_bytes: Vec::new(),
            pending: Vec::new(),
        }
    }

    fn push(&mut self, level: usize, entry: &Values, row: RowNumber, child: Option<u64>) -> Result<()> {
        if level == self.levels.len() {
            self.levels.push(RunWriter::new(&run_types(self.index), COMPRESSION)?);
        } else if self.levels[level].is_full() {
            self.close(level, false)?;
        }
        let values = &mut self.values;
        self.levels[level].push(|column| match column.checked_sub(values.column_count()) {
            // SAFETY: the entry has the index's types, and the run copies the value at once.
            None => unsafe { values.get((&entry.datums, &entry.nulls), column) },
            Some(0) => Value::Word(row.0),
            Some(_) => child.map_or(Value::Null, Value::Word),
        })?;
        values.release();
        Ok(())
    }

    /// Stores the open run of a level, and adds its first entry to the level above.
    fn close(&mut self, level: usize, is_root: bool) -> Result<()> {
        let (bytes, offset) = (self.levels[level].finish()?, self.header.bytes);
        self.append(&(bytes.len() as u32).to_le_bytes());
        self.append(&bytes);
        let run = decode(self.index, &bytes);
        let deduplicates = !self.index.is_unique() && self.index.key_count() == self.index.column_count();
        for (at, bytes) in self.tuple_bytes.drain(..).enumerate() {
            let is_duplicate = deduplicates && at > 0 && self.index.compare(&run.entry(at - 1), &run.entry(at)).is_eq();
            self.header.dense_bytes += if is_duplicate { TID_BYTES } else { bytes + LINE_POINTER_BYTES };
        }
        if is_root {
            self.header.root = offset;
            return Ok(());
        }
        let first = Values::of(&run.entry(0), self.index.key_count());
        self.push(level + 1, &first, run.row(0), Some(offset))
    }

    fn append(&mut self, bytes: &[u8]) {
        self.header.bytes += bytes.len() as u64;
        self.pending.extend_from_slice(bytes);
        while self.pending.len() > CAPACITY {
            extra_pages::write(self.index, None, self.pending.drain(..CAPACITY).as_slice());
        }
    }

    fn finish(mut self) -> Result<()> {
        let mut level = 0;
        while level < self.levels.len() {
            self.close(level, level + 1 == self.levels.len())?;
            level += 1;
        }
        extra_pages::write(self.index, None, &self.pending);
        self.header.dense_bytes = self.header.dense_bytes * 100 / FILL_FACTOR;
        self.header.write(self.index);
        Ok(())
    }
}
