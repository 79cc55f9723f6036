//! Heap tuples that are formed from values.

use crate::pg_sys::{self, Datum};
use crate::{Rel, unwinding};

/// A tuple in the current memory context, freed on drop.
pub struct FormedTuple(pg_sys::HeapTuple);

impl FormedTuple {
    /// # Safety
    /// The values must have the types of the table's columns.
    pub unsafe fn new<const N: usize>(table: Rel, values: [Option<Datum>; N]) -> Self {
        let mut nulls = values.map(|value| value.is_none());
        let mut values = values.map(|value| value.unwrap_or(Datum::null()));
        // SAFETY: an open relation has a descriptor, and the assertion keeps the reads within both arrays.
        unsafe {
            assert!((*table.desc()).natts as usize <= N, "table \"{}\" has unexpected columns", table.name());
            Self(pg_sys::heap_form_tuple(table.desc(), values.as_mut_ptr(), nulls.as_mut_ptr()))
        }
    }

    pub fn raw(&self) -> pg_sys::HeapTuple {
        self.0
    }
}

impl Drop for FormedTuple {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: `new` allocated the tuple, and only this guard frees it.
            unsafe { pg_sys::heap_freetuple(self.0) }
        }
    }
}
