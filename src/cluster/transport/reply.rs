//! The handle through which a caller reads the results of a remote statement.

use super::link::Link;
use super::statement::Statement;
use crate::cluster::sys::client::libpq::QueryResult;
use crate::pg::error::OrochiError;
use std::rc::Rc;

/// A statement's results, which survive other uses of the link. Dropping it discards the unread ones.
pub struct Reply {
    link: Rc<Link>,
    statement: Rc<Statement>,
}

impl Reply {
    pub fn new(link: Rc<Link>, statement: Rc<Statement>) -> Self {
        Self { link, statement }
    }

    /// The statement has written rows.
    pub fn note_written(&self) {
        self.link.has_written_rows.set(self.link.level.get() > 0);
    }

    /// The next rows, or the message of the end; `None` after that.
    pub fn next(&self) -> Result<Option<QueryResult>, OrochiError> {
        self.link.read(&self.statement)
    }
}
