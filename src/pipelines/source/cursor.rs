//! A file or object that is being read into batches.

use super::batch::{Header, Marker};
use super::{Batch, Checkpoint, Checkpoints, Context, Origin, Seek};
use crate::pg::check_for_interrupts;
use crate::pipelines::settings;
use orochi_formats::Malformed;
use orochi_formats::blob::Content;
use orochi_formats::dataset::partition_columns;
use orochi_formats::reader::{self, Progress, Reader, Sink};
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Limits for collecting small files into one batch.
pub const MAX_FILES_PER_BATCH: usize = 1000;
pub const MAX_BATCH_TIME: Duration = Duration::from_secs(1);

pub struct Cursor {
    pub name: String,
    /// The checkpoint once everything delivered is committed.
    pub position: i64,
    reader: Box<dyn Reader>,
    marker: Marker,
    skips_next: bool,
}

/// Whether positions are offsets in the stored bytes. Otherwise the mark must record that the end was reached.
pub fn is_plain_text(context: &Context, content: &Content) -> bool {
    !content.is_compressed() && !reader::counts_rows(context.format)
}

pub fn committed_position(checkpoints: &Checkpoints, name: &str) -> i64 {
    checkpoints.get(name).map_or(0, |checkpoint| checkpoint.position)
}

impl Cursor {
    pub fn open(
        context: &Context,
        name: &str,
        content: &Content,
        from: &Checkpoint,
        is_complete: bool,
        marker: Marker,
    ) -> io::Result<Self> {
        let (Context { format, options, fields, .. }, position) = (context, from.position);
        let reader = reader::open(*format, options, fields, content, position, is_complete, settings::reader_memory())?;
        Ok(Self { name: name.into(), position, reader, marker, skips_next: from.request() == Some(Seek::Skip) })
    }

    /// Adds messages to a batch. Those added before an error are valid.
    pub fn read(&mut self, batch: &mut Batch) -> io::Result<Progress> {
        let before = batch.len();
        let progress =
            self.reader.read(&mut Appender { batch, position: &mut self.position, skip: &mut self.skips_next });
        if batch.len() > before {
            let layout = self.reader.layout().clone().with_constants(partition_columns(&self.name));
            let marker = Rc::clone(&self.marker);
            batch.origins.push(Rc::new(Origin { name: self.name.clone(), partition: None, layout, marker }));
        }
        progress
    }

    /// The position at which the lag is zero. Trailing blank lines do not count.
    pub fn end(&self, progress: &io::Result<Progress>) -> i64 {
        let has_more = !matches!(progress, Ok(Progress::Finished));
        self.reader.end().filter(|_| has_more).unwrap_or(self.position)
    }
}

struct Appender<'a> {
    batch: &'a mut Batch,
    position: &'a mut i64,
    skip: &'a mut bool,
}

impl Sink for Appender<'_> {
    fn is_full(&self) -> bool {
        check_for_interrupts();
        self.batch.is_full()
    }

    fn push(&mut self, positions: Range<i64>, bytes: &[u8], error: Option<Malformed>) {
        *self.position = positions.end;
        let error = error.or_else(|| self.skip.then_some(Malformed::Skipped)).map(Box::new);
        *self.skip = false;
        let header = Header { origin: self.batch.origins.len(), positions, error, ..Header::default() };
        self.batch.push(header, None, Some(bytes));
    }
}
