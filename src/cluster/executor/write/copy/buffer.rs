//! Buffers the rows of a COPY, and sends them to each node as a COPY into its shards.

use crate::cluster::executor::write::target::Target;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::part;
use crate::cluster::transport::codec::Encoder;
use crate::cluster::transport::{self, CopyIn, Link, copy_value};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::statement::supplied_columns;
use crate::pg::statement::triggers::Trigger;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The size at which a buffer is sent. It fits into a socket buffer, so the coordinator need not wait for the node.
const MAX_BYTES: usize = 32 << 10;
/// The rows of one remote COPY. Errors arrive only at its end, so line numbers are retained until then.
const MAX_ROWS: usize = 1 << 20;

/// A column that is sent, by its number, and how its values become text.
struct Output(usize, Text);

enum Text {
    Integer,
    BigInteger,
    Other(Encoder),
}

/// The unsent rows for a node, and its running COPY.
#[derive(Default)]
struct NodeBuffer {
    data: Vec<u8>,
    /// The line of the input that each row comes from.
    lines: Vec<u64>,
    sent: Option<RemoteCopy>,
}

struct RemoteCopy {
    link: Rc<Link>,
    copy: CopyIn,
    lines: Vec<u64>,
}

/// An error of a node, and the line that it is about, if that is known.
pub struct CopyError {
    pub error: OrochiError,
    pub line: Option<u64>,
}

impl From<OrochiError> for CopyError {
    fn from(error: OrochiError) -> Self {
        Self { error, line: None }
    }
}

/// Rows for other nodes.
pub struct CopyBuffer {
    statement: String,
    outputs: Vec<Output>,
    buffers: BTreeMap<NodeId, NodeBuffer>,
    scratch: Context,
    rows: u64,
    max_bytes: usize,
    max_rows: usize,
}

impl CopyBuffer {
    /// Unbatched rows are sent at once. A query that needs the connection ends the COPY, and so sees them.
    pub fn new(target: &Target, supplied: &[i16], is_unbatched: bool, freezes: bool) -> Self {
        let table = target.table;
        let stored = table.descriptor().live_attributes().filter(|column| column.attgenerated == 0);
        let outputs = Vec::from_iter(
            stored.map(|column| Output(usize::from(column.attnum.unsigned_abs()), Text::of(column.atttypid))),
        );
        let columns: Vec<_> = outputs.iter().map(|Output(number, _)| table.sql_column(*number as i16)).collect();
        let (name, columns, option) = (table.sql_name(), columns.join(", "), part::COPY_OPTION);
        let scratch = Context::current().child(c"Orochi buffers");
        let comment = supplied_columns::comment(table, supplied);
        let freeze = if freezes { ", FREEZE" } else { "" };
        let statement =
            format!("COPY {name} ({columns}) FROM STDIN ({option} {}{freeze}){comment}", target.map.version);
        // A foreign key to the same table can only be checked after the last row.
        let refers_to_itself = Trigger::all_of(table).iter().any(|trigger| trigger.tgconstrrelid == table.oid());
        let (max_bytes, max_rows) =
            (if is_unbatched { 0 } else { MAX_BYTES }, if refers_to_itself { usize::MAX } else { MAX_ROWS });
        Self { max_bytes, max_rows, statement, outputs, buffers: BTreeMap::new(), scratch, rows: 0 }
    }

    /// Adds a row, whose values are given by the numbers of their columns.
    ///
    /// # Safety
    /// The values must be those of a row of the table.
    pub unsafe fn add(
        &mut self,
        node: NodeId,
        line: u64,
        value: impl Fn(usize) -> Option<Datum>,
    ) -> Result<(), CopyError> {
        let buffer = self.buffers.entry(node).or_default();
        for Output(number, text) in &mut self.outputs {
            // SAFETY: each output was created for the column with its number.
            unsafe { text.write(value(*number), self.scratch, &mut buffer.data) };
            buffer.data.push(b'\t');
        }
        buffer.data.pop();
        buffer.data.push(b'\n');
        buffer.lines.push(line);
        if buffer.data.len() >= self.max_bytes {
            self.rows += buffer.send(node, &self.statement, self.max_rows)?;
        }
        Ok(())
    }

    /// Sends the remaining rows without waiting for the nodes.
    pub fn send_rest(&mut self) -> Result<(), CopyError> {
        for (node, buffer) in &mut self.buffers {
            self.rows += buffer.send(*node, &self.statement, self.max_rows)?;
            buffer.sent.iter().try_for_each(|sent| sent.link.end_copy())?;
        }
        Ok(())
    }

    /// Waits for the nodes, and returns the number of rows that they have stored.
    pub fn finish(mut self) -> Result<u64, CopyError> {
        for buffer in self.buffers.values_mut() {
            self.rows += buffer.sent.take().map_or(Ok(0), RemoteCopy::stored)?;
        }
        Ok(self.rows)
    }
}

impl Text {
    fn of(kind: Oid) -> Self {
        match BuiltinType::of(kind) {
            Some(BuiltinType::Int4) => Self::Integer,
            Some(BuiltinType::Int8) => Self::BigInteger,
            _ => Self::Other(Encoder::new(kind)),
        }
    }

    /// # Safety
    /// The value must be of the type, and nothing else be in `scratch`.
    #[inline]
    unsafe fn write(&mut self, value: Option<Datum>, scratch: Context, data: &mut Vec<u8>) {
        let mut digits = itoa::Buffer::new();
        match (self, value) {
            (_, None) => copy_value(data, None),
            (Self::Integer, Some(value)) => data.extend_from_slice(digits.format(value.value() as i32).as_bytes()),
            (Self::BigInteger, Some(value)) => data.extend_from_slice(digits.format(value.value() as i64).as_bytes()),
            // SAFETY: the value has the encoder's type, and its text is copied before the reset.
            (Self::Other(encoder), Some(value)) => unsafe {
                scratch.run(|| copy_value(data, Some(encoder.encode(value).to_bytes())));
                scratch.reset();
            },
        }
    }
}

impl NodeBuffer {
    /// Sends the rows to the node's COPY, or starts a new one. Returns the row count of a COPY that has ended.
    fn send(&mut self, node: NodeId, statement: &str, max_rows: usize) -> Result<u64, CopyError> {
        if self.data.is_empty() {
            return Ok(0);
        }
        let is_over = |sent: &mut RemoteCopy| !sent.link.is_copying_for(&sent.copy) || sent.lines.len() >= max_rows;
        let rows = self.sent.take_if(is_over).map_or(Ok(0), RemoteCopy::stored)?;
        let sent = match &mut self.sent {
            Some(sent) => sent,
            none => {
                let link = transport::to(node)?;
                none.insert(RemoteCopy { copy: link.begin_copy(statement)?, link, lines: Vec::new() })
            }
        };
        sent.link.copy(&self.data)?;
        sent.lines.append(&mut self.lines);
        self.data.clear();
        Ok(rows)
    }
}

impl RemoteCopy {
    /// Waits until the node has stored what it was sent, and returns how many rows that were.
    fn stored(self) -> Result<u64, CopyError> {
        self.link.copied(self.copy).map_err(|error| located(error, &self.lines))
    }
}

/// Translates the line number in a remote error to that of the client's input.
fn located(error: OrochiError, lines: &[u64]) -> CopyError {
    let OrochiError::Reported(mut report) = error else { return error.into() };
    let (first, rest) = report.context.as_deref().map_or(("", ""), |text| text.split_once('\n').unwrap_or((text, "")));
    let line = line_of(first).and_then(|line| lines.get(line.checked_sub(1)?).copied());
    if line.is_some() {
        report.context = Some(rest.to_owned());
    }
    CopyError { error: OrochiError::Reported(report), line }
}

/// The line that an error of COPY is about: `COPY table, line 7`, in any language.
fn line_of(context: &str) -> Option<usize> {
    let (_, location) = context.strip_prefix("COPY ")?.rsplit_once(", ")?;
    location.split(|letter: char| !letter.is_ascii_digit()).find(|part| !part.is_empty())?.parse().ok()
}

#[cfg(test)]
mod unit {
    use super::line_of;

    #[test]
    fn lines_are_found() {
        assert_eq!(line_of("COPY t7, line 12"), Some(12));
        assert_eq!(line_of("COPY \"a, 3\", Zeile 4"), Some(4));
        assert_eq!(line_of("SQL function \"f\" statement 1"), None);
        assert_eq!(line_of("COPY t"), None);
    }
}
