//! Streams COPY FROM data to another node, which inserts rows while the coordinator produces more.

use super::link::Link;
use super::statement::Statement;
use crate::cluster::sys::client::libpq::Status;
use crate::pg::error::OrochiError;
use std::rc::Rc;

/// A running `COPY ... FROM STDIN`. Any other statement on its link ends it.
pub struct CopyIn(Rc<Statement>);

impl Link {
    /// Starts a `COPY ... FROM STDIN`.
    pub fn begin_copy(&self, statement: &str) -> Result<CopyIn, OrochiError> {
        if self.route.is_some() {
            return Err(OrochiError::Unsupported {
                what: format!("cannot stream rows to node {} from a remote trigger or function", self.node().id),
                hint: Some("Run the command in the client's session."),
            });
        }
        // libpq does not allow COPY in a pipeline.
        self.start_for_client(statement)?;
        let begun = self.begin_statement();
        self.first_result(|| self.await_copy_in(statement))?;
        Ok(CopyIn(begun))
    }

    fn await_copy_in(&self, statement: &str) -> Result<(), OrochiError> {
        while !self.is_copying.get() {
            self.await_answer()?;
            match self.take_result() {
                Some(answer) if answer.status() == Status::Done => {}
                Some(answer) if answer.status() == Status::CopyIn => self.is_copying.set(true),
                Some(answer) if answer.status() == Status::Failed => return Err(self.failed(&answer)),
                _ => return Err(OrochiError::Internal(format!("not a COPY FROM STDIN: {statement}"))),
            }
        }
        Ok(())
    }

    /// Whether it has not been ended.
    pub fn is_copying_for(&self, copy: &CopyIn) -> bool {
        self.is_copying.get() && self.is_running(&copy.0)
    }

    /// Sends what [`copy_row`] has written to the COPY that takes rows.
    pub fn copy(&self, data: &[u8]) -> Result<(), OrochiError> {
        // Flushing each chunk bounds libpq's output buffer.
        data.chunks(1 << 16).try_for_each(|piece| {
            self.connection.copy(piece);
            self.flush()
        })
    }

    /// Ends the input of a running COPY, if any, without waiting for its result.
    pub fn end_copy(&self) -> Result<(), OrochiError> {
        if self.is_copying.take() {
            self.connection.end_copy(None);
            self.flush()?;
        }
        Ok(())
    }

    /// Waits for the end of a COPY, and returns how many rows it has stored.
    pub fn copied(&self, copy: CopyIn) -> Result<u64, OrochiError> {
        if self.is_copying_for(&copy) {
            self.end_copy()?;
        }
        let mut rows = 0;
        while let Some(answer) = self.read(&copy.0)? {
            rows = answer.affected();
        }
        Ok(rows)
    }
}

/// Writes a row for [`Link::copy`] to the end of the data, in the text format of COPY.
pub fn copy_row<'a>(data: &mut Vec<u8>, values: impl IntoIterator<Item = Option<&'a [u8]>>) {
    for (number, value) in values.into_iter().enumerate() {
        if number > 0 {
            data.push(b'\t');
        }
        copy_value(data, value);
    }
    data.push(b'\n');
}

/// The same for one of its values.
pub fn copy_value(data: &mut Vec<u8>, value: Option<&[u8]>) {
    let Some(value) = value else { return data.extend_from_slice(b"\\N") };
    for byte in value {
        match byte {
            b'\\' => data.extend_from_slice(b"\\\\"),
            b'\t' => data.extend_from_slice(b"\\t"),
            b'\n' => data.extend_from_slice(b"\\n"),
            b'\r' => data.extend_from_slice(b"\\r"),
            byte => data.push(*byte),
        }
    }
}

#[cfg(test)]
mod unit {
    use super::copy_row;

    #[test]
    fn rows_are_in_the_text_format_of_copy() {
        let mut data = Vec::new();
        copy_row(&mut data, [Some(b"a\tb\\".as_slice()), None, Some(b"\\N"), Some(b"")]);
        copy_row(&mut data, [Some(b"x\r\ny".as_slice())]);
        assert_eq!(data, b"a\\tb\\\\\t\\N\t\\\\N\t\nx\\r\\ny\n");
    }
}
