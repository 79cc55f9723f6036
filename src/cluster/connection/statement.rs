//! The progress of a remote statement, and its results that were buffered because another statement needed the connection.

use crate::pg::client::libpq::{Answer, Status};
use crate::pg::client::row_buffer::{KeptRows, TextResult};
use crate::pg::error::OrochiError;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Rows are kept in pieces of so many bytes.
const PIECE: usize = 1 << 20;

/// What may be kept of one statement.
const MAX_BUFFERED_BYTES: usize = 256 << 20;

/// A statement on a link, as far as it has been read.
#[derive(Default)]
pub struct Statement {
    has_ended: Cell<bool>,
    /// Which of the statements that were sent at once the next result belongs to; its own is 0. Those before begin the transaction.
    place: Cell<i32>,
    /// What came while others needed the link.
    kept: RefCell<VecDeque<Answer>>,
    filling: RefCell<KeptRows>,
    size: Cell<usize>,
}

impl Statement {
    pub(super) fn finished(result: TextResult) -> Self {
        Self { has_ended: true.into(), kept: RefCell::new([result.into()].into()), ..Self::default() }
    }

    /// It is sent after so many others.
    pub(super) fn set_preceding(&self, others: usize) {
        self.place.set(-i32::try_from(others).unwrap_or(0));
    }

    /// Which statement a result belongs to.
    pub(super) fn place(&self, answer: &Answer) -> i32 {
        let place = self.place.get();
        self.place.set(place + i32::from(answer.status() == Status::Done));
        place
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.get()
    }

    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    pub(super) fn kept(&self) -> Option<Answer> {
        let kept = self.kept.borrow_mut().pop_front();
        kept.or_else(|| Some(self.filling.take()).filter(|rows| rows.rows() > 0).map(Answer::from))
    }

    pub(super) fn keep(&self, answer: Answer) -> Result<(), OrochiError> {
        if answer.status() != Status::Rows || answer.columns() == 0 {
            self.close_piece();
            self.kept.borrow_mut().push_back(answer);
            return Ok(());
        }
        let mut filling = self.filling.borrow_mut();
        if filling.columns() != answer.columns() {
            *filling = KeptRows::new(answer.columns());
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
        if after > PIECE {
            self.close_piece();
        }
        Ok(())
    }

    fn close_piece(&self) {
        let rows = self.filling.take();
        if rows.rows() > 0 {
            self.kept.borrow_mut().push_back(rows.into());
        }
    }
}
