//! The columns for which the client has supplied values.
//!
//! A constraint violation shows the columns that its statement names, even those that the user may not read. A deparsed INSERT, MERGE or
//! COPY names more than the client did, so it ends with a comment that lists the client's. Nodes of version 0.3.0 ignore it.

use crate::Rel;
use std::ffi::CStr;

const START: &str = " /* orochi_supplied ";
const END: &str = " */";

/// Has a digit for each column that is not dropped, because column numbers differ between nodes.
pub fn comment(table: Rel, supplied: &[i16]) -> String {
    let digits: String =
        columns(table).iter().map(|column| if supplied.contains(column) { '1' } else { '0' }).collect();
    [START, &digits, END].concat()
}

/// Only a comment at the very end counts, where no literal or identifier can imitate it.
pub fn parse(table: Rel, statement: &CStr) -> Option<Vec<i16>> {
    let text = statement.to_bytes().strip_suffix(END.as_bytes())?;
    let digits = &text[memchr::memmem::rfind(text, START.as_bytes())? + START.len()..];
    Some(
        columns(table)
            .into_iter()
            .zip(digits)
            .filter_map(|(column, digit)| (*digit == b'1').then_some(column))
            .collect(),
    )
}

fn columns(table: Rel) -> Vec<i16> {
    table.descriptor().live_attributes().map(|column| column.attnum).collect()
}
