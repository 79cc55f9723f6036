//! Rows of a COPY on their way to other nodes, which get them as the data of a COPY for their part of the table.

use super::target::Target;
use crate::cluster::connection::{self, Link, copy_row};
use crate::cluster::map::NodeId;
use crate::cluster::part;
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::exact::ExactText;
use crate::pg::memory::new_context;
use crate::pg::values::attributes;
use pgrx::pg_sys::{self, Datum, FmgrInfo};
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::rc::Rc;

/// A parcel is sent when it has as many bytes, so that memory is bounded whatever is copied.
const MAX_BYTES: usize = 1 << 20;

/// A column that is sent, by its number, and how its values become text.
struct Output(usize, FmgrInfo);

/// What waits for a node, and what the node is storing.
#[derive(Default)]
struct Parcel {
    data: Vec<u8>,
    /// The line of the input that each row comes from.
    lines: Vec<u64>,
    sent: Option<(Rc<Link>, Vec<u64>)>,
}

/// An error of a node, and the line that it is about, if that is known.
pub struct Fault {
    pub error: OrochiError,
    pub line: Option<u64>,
}

impl From<OrochiError> for Fault {
    fn from(error: OrochiError) -> Self {
        Self { error, line: None }
    }
}

/// Rows for other nodes.
pub struct Parcels {
    statement: String,
    outputs: Vec<Output>,
    parcels: BTreeMap<NodeId, Parcel>,
    scratch: pg_sys::MemoryContext,
    rows: u64,
}

impl Parcels {
    /// For rows of a table.
    pub fn new(table: Rel, target: &Target) -> Self {
        // SAFETY: the table is open; a type has an output function, which stays in the current memory context.
        let outputs: Vec<_> = unsafe {
            let columns = attributes(table.desc()).iter();
            let columns = columns.filter(|column| !column.attisdropped && column.attgenerated == 0);
            let output = columns.map(|column| {
                let (mut output, mut is_varlena, mut function) = (pg_sys::InvalidOid, false, FmgrInfo::default());
                pg_sys::getTypeOutputInfo(column.atttypid, &mut output, &mut is_varlena);
                pg_sys::fmgr_info(output, &mut function);
                Output(usize::from(column.attnum.unsigned_abs()), function)
            });
            output.collect()
        };
        let columns: Vec<_> = outputs.iter().map(|Output(number, _)| table.sql_column(*number as i16)).collect();
        let (name, columns, option) = (table.sql_name(), columns.join(", "), part::COPY_OPTION);
        // SAFETY: within a transaction.
        let scratch = unsafe { new_context(pg_sys::CurrentMemoryContext, c"Orochi parcels") };
        let statement = format!("COPY {name} ({columns}) FROM STDIN ({option} {})", target.map.version);
        Self { statement, outputs, parcels: BTreeMap::new(), scratch, rows: 0 }
    }

    /// Adds a row, whose values are given by the numbers of their columns.
    ///
    /// # Safety
    /// The values must be those of a row of the table.
    pub unsafe fn add(&mut self, node: NodeId, line: u64, value: impl Fn(usize) -> Option<Datum>) -> Result<(), Fault> {
        let parcel = self.parcels.entry(node).or_default();
        // SAFETY: the caller's promise; what output functions leave behind is freed after the row.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(self.scratch);
            let _exact = ExactText::begin();
            let text = |Output(number, function): &mut Output| {
                value(*number).map(|value| CStr::from_ptr(pg_sys::OutputFunctionCall(function, value)).to_bytes())
            };
            copy_row(&mut parcel.data, self.outputs.iter_mut().map(text));
            pg_sys::MemoryContextSwitchTo(before);
            pg_sys::MemoryContextReset(self.scratch);
        }
        parcel.lines.push(line);
        if parcel.data.len() >= MAX_BYTES {
            self.rows += parcel.send(node, &self.statement)?;
        }
        Ok(())
    }

    /// Sends what waits, and returns how many rows the other nodes have stored.
    pub fn finish(mut self) -> Result<u64, Fault> {
        for (node, parcel) in &mut self.parcels {
            self.rows += parcel.send(*node, &self.statement)?;
        }
        for parcel in self.parcels.values_mut() {
            self.rows += parcel.arrived()?;
        }
        Ok(self.rows)
    }
}

impl Parcel {
    /// Hands the rows to the node once it has stored those before, and returns how many these were.
    fn send(&mut self, node: NodeId, statement: &str) -> Result<u64, Fault> {
        let rows = self.arrived()?;
        if !self.data.is_empty() {
            let link = connection::to(node)?;
            link.copy_in(statement, &self.data)?;
            self.data.clear();
            self.sent = Some((link, std::mem::take(&mut self.lines)));
        }
        Ok(rows)
    }

    /// Waits until the node has stored what it was sent, and returns how many rows that were.
    fn arrived(&mut self) -> Result<u64, Fault> {
        let Some((link, lines)) = self.sent.take() else { return Ok(0) };
        let mut rows = 0;
        loop {
            match link.next() {
                Ok(Some(answer)) => rows = answer.affected(),
                Ok(None) => return Ok(rows),
                Err(error) => return Err(located(error, &lines)),
            }
        }
    }
}

/// An error that names a line of a parcel as one of the line that this comes from.
fn located(error: OrochiError, lines: &[u64]) -> Fault {
    let OrochiError::Reported(mut report) = error else { return error.into() };
    let (first, rest) = report.context.as_deref().map_or(("", ""), |text| text.split_once('\n').unwrap_or((text, "")));
    let line = line_of(first).and_then(|line| lines.get(line.checked_sub(1)?).copied());
    if line.is_some() {
        report.context = Some(rest.to_owned());
    }
    Fault { error: OrochiError::Reported(report), line }
}

/// The line that an error of COPY is about: `COPY table, line 7`, in any language.
fn line_of(context: &str) -> Option<usize> {
    let (_, place) = context.strip_prefix("COPY ")?.rsplit_once(", ")?;
    place.split(|letter: char| !letter.is_ascii_digit()).find(|part| !part.is_empty())?.parse().ok()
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
