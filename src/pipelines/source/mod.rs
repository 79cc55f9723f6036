//! Where messages come from.

mod bucket;
mod file;
mod glob;
mod kafka;
mod renamed;
mod stretch;

use super::columns::Columns;
use super::options::{Format, Options, SourceType};
use super::record::{Checkpoints, Record, Trouble};
use std::rc::Rc;
use std::time::Duration;

/// Messages that a pipeline has in memory at once: so many, or so many bytes and one message.
const MOST_MESSAGES: usize = 10_000;
const MOST_BYTES: usize = 4 << 20;

/// What a source has to know of its pipeline.
pub struct Context {
    pub name: String,
    pub format: Format,
    pub options: Options,
    pub columns: Rc<Columns>,
}

/// What a poll has found.
pub enum Found {
    /// The next messages, behind those that are committed; none if there are none now.
    Messages(Vec<Record>),
    /// Where new places begin, or old ones go on. It is kept before anything is read there.
    Starts(Checkpoints),
}

/// A place that messages come from, for as long as a process runs a pipeline.
pub trait Source {
    /// Looks for messages, and waits for a second or so at most. Called when all that it has returned before is committed.
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Found, Trouble>;

    /// How long to wait after a poll that has found nothing.
    fn pause(&self) -> Duration;

    /// Everything that was returned has been committed.
    fn committed(&mut self, _checkpoints: &Checkpoints) {}
}

/// Opens the source of a pipeline.
pub fn open(source: SourceType, context: Context) -> Result<Box<dyn Source>, Trouble> {
    match source {
        SourceType::File => Ok(Box::new(file::Files::new(context))),
        SourceType::S3 => Ok(Box::new(bucket::Bucket::new(context)?)),
        SourceType::Kafka => Ok(Box::new(kafka::Topic::new(context)?)),
    }
}
