//! The innermost trigger in a procedural language that this backend is executing.

use crate::pg::pg_sys::Oid;
use std::cell::RefCell;

#[derive(Clone, Copy)]
pub struct Trigger {
    /// `TG_RELID`.
    pub table: Oid,
    pub function: Oid,
}

thread_local! {
    static STACK: RefCell<Vec<(usize, Trigger)>> = const { RefCell::new(Vec::new()) };
}

/// `call` is the address of the function's `FmgrInfo`.
pub fn enter(call: usize, trigger: Trigger) {
    STACK.with_borrow_mut(|stack| stack.push((call, trigger)));
}

/// Any function has returned or failed. Raises nothing.
pub fn leave(call: usize) {
    STACK.with_borrow_mut(|stack| stack.pop_if(|(own, _)| *own == call));
}

pub fn get() -> Option<Trigger> {
    STACK.with_borrow(|stack| stack.last().map(|(_, trigger)| *trigger))
}
