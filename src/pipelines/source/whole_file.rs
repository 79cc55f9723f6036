//! Reads a complete file into batches, without checkpoints.

use super::cursor::Cursor;
use super::{Batch, Checkpoint, Context};
use orochi_formats::blob::Content;
use orochi_formats::reader::Progress;
use std::io;
use std::rc::Rc;

pub struct WholeFile {
    cursor: Cursor,
    is_finished: bool,
}

impl WholeFile {
    pub fn open(context: &Context, name: &str, content: &Content) -> io::Result<Self> {
        let cursor = Cursor::open(context, name, content, &Checkpoint::at(0), true, Rc::new(|_, _| String::new()))?;
        Ok(Self { cursor, is_finished: false })
    }

    /// `None` after the last batch, which may be empty.
    pub fn next_batch(&mut self) -> io::Result<Option<Batch>> {
        if self.is_finished {
            return Ok(None);
        }
        let mut batch = Batch::default();
        self.is_finished = self.cursor.read(&mut batch)? != Progress::More;
        Ok(Some(batch))
    }
}
