//! Reads the messages of a file or object in any format, starting at a position.
//!
//! A position is an offset in the decompressed text for CSV and JSON, and a row number for Parquet and Avro.

use super::avro_file::AvroFile;
use super::blob::Content;
use super::layout::Unread;
use super::memory::Budget;
use super::options::{Format, Options};
use super::parquet::ParquetFile;
use super::record::RecordWriter;
use super::text_reader::TextReader;
use super::typed::Declared;
use super::{EXCERPT_BYTES, Fields, Layout, MAX_MESSAGE_BYTES, Malformed};
use std::io;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;

/// Receives messages. Those of Parquet and Avro are typed records, as the [`Layout`] says.
pub trait Sink {
    fn is_full(&self) -> bool;

    /// Adds the message at `positions`, which is a dead letter if there is an `error`.
    fn push(&mut self, positions: Range<i64>, bytes: &[u8], error: Option<Malformed>);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The sink is full.
    More,
    /// The file ends within a message, which its writer may still complete.
    Incomplete,
    Finished,
}

pub trait Reader {
    /// Messages delivered before an error are valid.
    fn read(&mut self, sink: &mut dyn Sink) -> io::Result<Progress>;

    fn layout(&self) -> &Layout;

    /// The position after the last message, if it is known in advance.
    fn end(&self) -> Option<i64>;
}

/// Whether positions count rows instead of bytes.
pub fn counts_rows(format: Format) -> bool {
    matches!(format, Format::Parquet | Format::Avro)
}

/// `is_complete`: nothing will be appended, so the last line needs no terminator.
///
/// `memory_limit` bounds the bytes of metadata, pages and blocks. Exceeding it is an error of kind `OutOfMemory`.
pub fn open(
    format: Format,
    options: &Options,
    fields: &Fields,
    content: &Content,
    position: i64,
    is_complete: bool,
    memory_limit: usize,
) -> io::Result<Box<dyn Reader>> {
    if !counts_rows(format) || content.blob.size() == 0 {
        return Ok(Box::new(TextReader::open(format, options, fields, content, position.max(0) as u64, is_complete)?));
    }
    let layout = Layout::of_messages(format, options, fields).map_err(io::Error::other)?;
    let is_wanted = |name: &str| layout.strict || !fields.whole.is_empty() || !fields.matches(name).is_empty();
    let budget = Budget::new(memory_limit);
    let records = catch_panic(|| -> io::Result<Box<dyn Records>> {
        Ok(match format {
            Format::Parquet => Box::new(ParquetFile::open(content, is_wanted, position, budget)?),
            _ => Box::new(AvroFile::open(content, position, budget)?),
        })
    })?;
    let layout = layout.of_records(records.schema()).with_unread(records.unread());
    Ok(Box::new(RecordReader { records, layout, position }))
}

/// A file of typed records.
pub(crate) trait Records {
    /// Finishes only if no data and no declared record remains.
    fn read(&mut self, out: &mut Output) -> io::Result<Progress>;

    fn count(&self) -> Option<i64>;

    /// The type of the records.
    fn schema(&self) -> Option<Rc<Declared>> {
        None
    }

    /// The fields that the records omit because nothing wants them, each with the name of an SQL type.
    fn unread(&self) -> Unread {
        Unread::new()
    }
}

/// Numbers records and delivers them.
pub(crate) struct Output<'a> {
    pub record: RecordWriter,
    sink: &'a mut dyn Sink,
    position: &'a mut i64,
}

impl Output<'_> {
    pub fn is_full(&self) -> bool {
        self.sink.is_full()
    }

    /// Delivers the record that has been written.
    pub fn emit(&mut self) {
        let bytes = &self.record.bytes;
        let length = if bytes.len() > MAX_MESSAGE_BYTES { EXCERPT_BYTES } else { bytes.len() };
        self.sink.push(*self.position..*self.position + 1, &bytes[..length], self.record.error());
        *self.position += 1;
        self.record.clear();
    }
}

struct RecordReader {
    records: Box<dyn Records>,
    layout: Layout,
    position: i64,
}

impl Reader for RecordReader {
    fn read(&mut self, sink: &mut dyn Sink) -> io::Result<Progress> {
        let mut out = Output { record: RecordWriter::default(), sink, position: &mut self.position };
        catch_panic(|| self.records.read(&mut out))
    }

    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn end(&self) -> Option<i64> {
        self.records.count()
    }
}

/// The decoding libraries panic on some corrupt input, which must fail only that input. PostgreSQL's errors also
/// unwind, but with other payloads, and pass through.
pub(crate) fn catch_panic<T>(decode: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|payload| {
        match payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref::<&str>().copied()) {
            Some(message) => Err(io::Error::other(format!("corrupt data: {message:.200}"))),
            None => panic::resume_unwind(payload),
        }
    })
}
