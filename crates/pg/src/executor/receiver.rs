//! Receives the rows of a query in a closure.

use crate::pg_sys::{self, DestReceiver, TupleTableSlot};
use pgrx::pg_guard;

/// A `DestReceiver` that passes rows to a closure.
#[repr(C)]
pub struct Receiver<'a> {
    base: DestReceiver,
    row: &'a mut dyn FnMut(*mut TupleTableSlot),
}

impl<'a> Receiver<'a> {
    pub fn new(row: &'a mut dyn FnMut(*mut TupleTableSlot)) -> Self {
        // SAFETY: the receiver that takes nothing is constant.
        let nothing = unsafe { *pg_sys::None_Receiver };
        Self { base: DestReceiver { receiveSlot: Some(receive), ..nothing }, row }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn receive(slot: *mut TupleTableSlot, receiver: *mut DestReceiver) -> bool {
    // SAFETY: the executor passes the `Receiver` that it was given, which lives until the query ends.
    unsafe { ((*receiver.cast::<Receiver>()).row)(slot) };
    true
}
