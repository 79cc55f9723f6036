//! Sources: files, S3 objects and Kafka topics, read as batches of messages. See docs/reference/pipeline-sources.md.
//!
//! An *origin* is one file, object or partition. Each has its own checkpoint, and an error in one never blocks another.

mod batch;
mod checkpoint;
mod cursor;
mod files;
mod kafka;
mod s3;
mod whole_file;

pub use batch::{Batch, Origin, Payload};
pub use checkpoint::{Checkpoint, Checkpoints, Seek};
use orochi_formats::Fields;
use orochi_formats::dataset::ManagedTable;
use orochi_formats::options::{Format, Options, SourceType};
use std::rc::Rc;
use std::time::Duration;
pub use whole_file::WholeFile;

/// What a source needs to know about its pipeline.
pub struct Context {
    pub name: String,
    pub format: Format,
    pub options: Options,
    pub fields: Rc<Fields>,
}

impl Context {
    fn restarts_on_replace(&self) -> bool {
        self.options.text("on_replace") == Some("restart")
    }

    fn ignores_table_log(&self) -> bool {
        self.options.flag("ignore_table_log") == Some(true)
    }
}

pub enum Polled {
    Batch(Batch),
    /// Checkpoints that move without messages. They must be committed before the next poll.
    Checkpoints(Checkpoints),
    Nothing,
}

pub trait Source {
    /// Continues from `checkpoints`, so messages that were returned but not committed come again. An error affects the
    /// whole source, which retries at the next call.
    fn poll(&mut self, checkpoints: &Checkpoints) -> Result<Polled, Trouble>;

    /// How long to wait after [`Found::Nothing`].
    fn pause(&self) -> Duration;

    /// Called after each commit.
    fn committed(&mut self, _checkpoints: &Checkpoints) {}

    /// Stops reading an origin until it changes.
    fn block(&mut self, origin: &str, trouble: Trouble);

    /// What blocks single origins.
    fn trouble(&self) -> Option<Trouble>;

    /// The end positions of origins that have changed since the last call. Does no I/O.
    fn take_ends(&mut self) -> Vec<(String, i64)>;
}

pub fn open(source: SourceType, context: Context) -> Result<Box<dyn Source>, Trouble> {
    match source {
        SourceType::File => Ok(Box::new(files::Files::new(context))),
        SourceType::S3 => Ok(Box::new(s3::Bucket::new(context)?)),
        SourceType::Kafka => Ok(Box::new(kafka::Topics::new(context)?)),
    }
}

/// Why messages cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trouble {
    pub what: String,
    /// Whether it is transient.
    pub waiting: bool,
}

impl Trouble {
    /// It needs the user's action.
    pub fn failing(what: impl Into<String>) -> Self {
        Self { what: what.into().replace('\0', " "), waiting: false }
    }

    /// It may resolve itself.
    pub fn waiting(what: impl Into<String>) -> Self {
        Self { waiting: true, ..Self::failing(what) }
    }

    fn managed(table: &ManagedTable) -> Self {
        Self::failing(format!("{table}. Export it as plain files, or set option \"ignore_table_log\" to load them all"))
    }

    /// The first of the most serious ones, with the number of the others.
    fn summarize<'a>(all: impl Iterator<Item = &'a Self> + Clone) -> Option<Self> {
        let worst = all.clone().min_by_key(|trouble| trouble.waiting)?;
        Some(match all.count() - 1 {
            0 => worst.clone(),
            others => Self { what: format!("{} (and {others} more)", worst.what), waiting: worst.waiting },
        })
    }
}
