//! The progress of a remote statement, and its results that were buffered because another statement needed the connection.

use crate::cluster::sys::client::libpq::{QueryResult, Status};
use crate::cluster::sys::client::row_buffer::{BufferedRows, TextResult};
use crate::pg::error::OrochiError;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// The size of a chunk of buffered rows.
const CHUNK_BYTES: usize = 1 << 20;

/// The buffer limit of one statement.
const MAX_BUFFERED_BYTES: usize = 256 << 20;

/// A statement on a link, as far as it has been read.
#[derive(Default)]
pub struct Statement {
    has_ended: Cell<bool>,
    /// Which of the statements that were sent at once the next result belongs to; its own is 0. Those before begin the transaction.
    position: Cell<i32>,
    /// Results that were read to free the link.
    buffered: RefCell<VecDeque<QueryResult>>,
    filling: RefCell<BufferedRows>,
    size: Cell<usize>,
}

impl Statement {
    pub fn finished(result: TextResult) -> Self {
        Self { has_ended: true.into(), buffered: RefCell::new([result.into()].into()), ..Self::default() }
    }

    /// Sets the number of statements that precede it in the pipeline.
    pub(super) fn set_preceding(&self, others: usize) {
        self.position.set(-i32::try_from(others).unwrap_or(0));
    }

    /// Which statement a result belongs to.
    pub fn position(&self, answer: &QueryResult) -> i32 {
        let position = self.position.get();
        self.position.set(position + i32::from(answer.status() == Status::Done));
        position
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    pub fn end(&self) {
        self.has_ended.set(true);
    }

    pub(super) fn buffered(&self) -> Option<QueryResult> {
        let buffered = self.buffered.borrow_mut().pop_front();
        buffered.or_else(|| Some(self.filling.take()).filter(|rows| rows.rows() > 0).map(QueryResult::from))
    }

    pub(super) fn buffer(&self, answer: QueryResult) -> Result<(), OrochiError> {
        if answer.status() != Status::Rows || answer.columns() == 0 {
            self.close_chunk();
            self.buffered.borrow_mut().push_back(answer);
            return Ok(());
        }
        let mut filling = self.filling.borrow_mut();
        if filling.columns() != answer.columns() {
            *filling = BufferedRows::new(answer.columns());
        }
        let before = filling.size();
        for row in 0..answer.rows() {
            (0..answer.columns()).for_each(|column| filling.push(answer.value(row, column)));
        }
        let (after, size) = (filling.size(), self.size.get() + filling.size() - before);
        drop(filling);
        self.size.set(size);
        if size > MAX_BUFFERED_BYTES {
            return Err(OrochiError::LimitExceeded {
                what: format!(
                    "unread rows of a remote query exceed the buffer limit of {} MB",
                    MAX_BUFFERED_BYTES >> 20
                ),
            });
        }
        if after > CHUNK_BYTES {
            self.close_chunk();
        }
        Ok(())
    }

    fn close_chunk(&self) {
        let rows = self.filling.take();
        if rows.rows() > 0 {
            self.buffered.borrow_mut().push_back(rows.into());
        }
    }
}
