//! Rows that a statement returns, from all nodes. They are stored until the last node has done its part, in memory or in a file.

use crate::cluster::connection::Shape;
use crate::cluster::map::NodeId;
use crate::pg::exact::ExactArrays;
use crate::pg::libpq::Answer;
use crate::pg::memory::ScratchContext;
use crate::pg::values::attributes;
use pgrx::pg_sys::{self, AttInMetadata, TupleDesc, TupleTableSlot, Tuplestorestate};
use std::ffi::{CStr, c_char};

/// The rows so far.
pub struct Returned {
    all: *mut Tuplestorestate,
    slot: *mut TupleTableSlot,
    input: *mut AttInMetadata,
}

fn new_store() -> *mut Tuplestorestate {
    // SAFETY: a store in the current memory context, which writes to a file when it is larger than the setting says.
    unsafe { pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem) }
}

impl Returned {
    /// For rows with these columns.
    ///
    /// # Safety
    /// The current memory context has to live as long as the rows.
    pub unsafe fn new(columns: TupleDesc) -> Self {
        // SAFETY: the caller's promise.
        unsafe {
            Self {
                all: new_store(),
                slot: pg_sys::MakeSingleTupleTableSlot(columns, &raw const pg_sys::TTSOpsMinimalTuple),
                input: pg_sys::TupleDescGetAttInMetadata(columns),
            }
        }
    }

    /// The columns of a statement that may return rows.
    pub fn shape(returned: Option<&Self>) -> Shape {
        // SAFETY: the descriptor lives as long as the rows.
        returned.map_or_else(Shape::default, |rows| Shape::of(unsafe { attributes((*rows.input).tupdesc) }))
    }

    /// Where rows go that need no order.
    pub fn all(&self) -> *mut Tuplestorestate {
        self.all
    }

    /// Adds the rows of an answer to a store.
    ///
    /// # Safety
    /// The answer must have rows of these columns.
    pub unsafe fn add(&self, store: *mut Tuplestorestate, answer: &Answer) {
        let _scratch = ScratchContext::enter();
        let _exact = ExactArrays::begin();
        for row in 0..answer.rows() {
            let mut values: Vec<_> = (0..answer.columns())
                .map(|column| answer.value(row, column).map_or(std::ptr::null(), CStr::as_ptr).cast_mut())
                .collect::<Vec<*mut c_char>>();
            // SAFETY: the caller's promise; the store keeps a copy.
            unsafe {
                pg_sys::tuplestore_puttuple(store, pg_sys::BuildTupleFromCStrings(self.input, values.as_mut_ptr()));
            }
        }
    }

    /// The next row; null after the last.
    pub fn next(&mut self) -> *mut TupleTableSlot {
        // SAFETY: made in `new`.
        unsafe {
            match pg_sys::tuplestore_gettupleslot(self.all, true, false, self.slot) {
                true => self.slot,
                false => std::ptr::null_mut(),
            }
        }
    }
}

impl Returned {
    /// Frees the rows. Not done on drop: after an ERROR the end of the transaction does it.
    pub fn end(self) {
        // SAFETY: made in `new`, and not used any more.
        unsafe {
            pg_sys::ExecDropSingleTupleTableSlot(self.slot);
            pg_sys::tuplestore_end(self.all);
        }
    }
}

/// Rows that the nodes return for one batch, to be put into the order in which the batch had them.
pub struct Sorter(Vec<(NodeId, *mut Tuplestorestate)>);

impl Sorter {
    pub fn new(nodes: impl Iterator<Item = NodeId>) -> Self {
        Self(nodes.map(|node| (node, new_store())).collect())
    }

    /// Where the rows of a node go.
    pub fn store(&self, node: NodeId) -> *mut Tuplestorestate {
        self.0.iter().find(|(other, _)| *other == node).map_or(std::ptr::null_mut(), |(_, store)| *store)
    }

    /// Hands all rows on. `order` says of each row of the batch where it went; rows that were left out, as ON CONFLICT does, have no order among nodes.
    pub fn finish(self, order: &[NodeId], to: &mut Returned) {
        // SAFETY: made in `new`, and filled with rows of the same columns.
        unsafe {
            let rows = |store| usize::try_from(pg_sys::tuplestore_tuple_count(store)).unwrap_or(0);
            let sent = |node| order.iter().filter(|other| **other == node).count();
            let pass_on = |store| {
                let found = pg_sys::tuplestore_gettupleslot(store, true, false, to.slot);
                if found {
                    pg_sys::tuplestore_puttupleslot(to.all, to.slot);
                }
                found
            };
            if self.0.iter().all(|(node, store)| rows(*store) == sent(*node)) {
                order.iter().for_each(|node| _ = pass_on(self.store(*node)));
            }
            for (_, store) in self.0 {
                while pass_on(store) {}
                pg_sys::tuplestore_end(store);
            }
            pg_sys::ExecClearTuple(to.slot);
        }
    }
}
