//! A function as the input of a COPY.

use super::Statement;
use crate::node::parse_tree;
use crate::session_state::Scoped;
use crate::{check_for_interrupts, pg_sys, server};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

struct Reader<'a> {
    read: &'a mut dyn FnMut(&mut Vec<u8>) -> bool,
    buffer: Vec<u8>,
    offset: usize,
    has_more: bool,
}

thread_local! {
    /// PostgreSQL's callback has no argument.
    static CURRENT: Cell<*mut Reader<'static>> = const { Cell::new(null_mut()) };
}

/// Has `execute` run a COPY FROM STDIN as a command of its own. The input is what `read` appends, until it returns false.
pub fn from_reader<R>(
    text: &str,
    read: impl FnMut(&mut Vec<u8>) -> bool,
    execute: impl FnOnce(&Statement) -> Option<R>,
) -> Option<R> {
    let parsed = parse_tree::single_statement(text)?.cast::<pg_sys::CopyStmt>()?;
    // SAFETY: the parse tree is a COPY in the current memory context, which outlives this call.
    let statement = unsafe { Statement::new(parsed.raw(), c"".as_ptr(), null_mut()) };
    server::next_command();
    let result = server::with_snapshot(|| statement.with_reader(read, execute));
    server::next_command();
    result
}

impl Statement {
    /// Passes `execute` this COPY FROM STDIN, with the input that `read` appends until it returns false.
    pub fn with_reader<R>(mut self, mut read: impl FnMut(&mut Vec<u8>) -> bool, execute: impl FnOnce(&Self) -> R) -> R {
        self.source = Some(fill);
        let mut reader = Reader { read: &mut read, buffer: Vec::new(), offset: 0, has_more: true };
        let _scope = Scoped::set(&CURRENT, (&raw mut reader).cast());
        execute(&self)
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn fill(output: *mut c_void, _at_least: c_int, capacity: c_int) -> c_int {
    check_for_interrupts();
    // SAFETY: only the statement of `with_reader` has this callback, and that function keeps the reader alive without using it.
    let (reader, capacity) = (unsafe { &mut *CURRENT.get() }, capacity as usize);
    if reader.buffer.len() - reader.offset < capacity {
        reader.buffer.drain(..std::mem::take(&mut reader.offset));
        while reader.has_more && reader.buffer.len() < capacity {
            reader.has_more = (reader.read)(&mut reader.buffer);
        }
    }
    let count = capacity.min(reader.buffer.len() - reader.offset);
    // SAFETY: PostgreSQL's buffer has `capacity` bytes.
    unsafe { output.cast::<u8>().copy_from_nonoverlapping(reader.buffer[reader.offset..].as_ptr(), count) };
    reader.offset += count;
    count as c_int
}
