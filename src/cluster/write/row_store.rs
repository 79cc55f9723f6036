//! Rows that the coordinator holds during a statement: in `work_mem`, and beyond that in a temporary file.

use super::tree;
use crate::cluster::codec::Decoder;
use crate::cluster::connection::Shape;
use crate::pg::client::libpq::Answer;
use crate::pg::executor::values::{attributes, fetch_columns};
use crate::pg::ffi::unguarded;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeRef, Ref, list_of};
use crate::pg::pg_sys::{self, Const, Datum, PlanState, TupleDesc, TupleTableSlot, Tuplestorestate};
use crate::pg::{check_for_interrupts, unwinding};
use std::cell::RefCell;

/// Invariant: a slot that holds a row. It is valid until its source returns the next one.
#[derive(Clone, Copy)]
pub struct Row(*mut TupleTableSlot);

impl Row {
    /// # Safety
    /// `slot` must be null or a valid slot.
    pub unsafe fn new(slot: *mut TupleTableSlot) -> Option<Self> {
        // SAFETY: reads the flags of a slot that is not null.
        unsafe { slot.as_ref() }
            .filter(|slot| u32::from(slot.tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0)
            .map(|_| Self(slot))
    }

    /// The remaining rows of a plan node.
    pub fn all_of(plan: Ref<PlanState>) -> impl Iterator<Item = Self> {
        // SAFETY: a handle's plan state has been initialised, and returns a slot or null.
        std::iter::from_fn(move || unsafe { Self::new(pg_sys::ExecProcNode(plan.raw())) })
    }

    pub fn slot(self) -> *mut TupleTableSlot {
        self.0
    }

    /// Columns are counted from 0.
    pub fn value(self, position: usize) -> Option<Datum> {
        // SAFETY: the position is checked, and the column is extracted before it is read.
        unsafe {
            let count = (*(*self.0).tts_tupleDescriptor).natts as usize;
            assert!(position < count, "row has no column {position}");
            fetch_columns(self.0, count);
            (!*(*self.0).tts_isnull.add(position)).then(|| *(*self.0).tts_values.add(position))
        }
    }

    /// A copy of a value, as a constant of the same type as the constant `like`.
    pub fn constant(self, position: usize, like: NodeRef) -> NodeRef {
        let (Some(value), Some(kind)) = (self.value(position), like.cast::<Const>()) else { return like };
        // SAFETY: the value is copied by the layout of its own column.
        unsafe {
            let column = &attributes((*self.0).tts_tupleDescriptor)[position];
            let (length, by_value) = (column.attlen.into(), column.attbyval);
            let value = unguarded::datumCopy(value, by_value, length);
            Ref::of(pg_sys::makeConst(
                kind.consttype,
                kind.consttypmod,
                kind.constcollid,
                length,
                value,
                false,
                by_value,
            ))
            .node()
        }
    }

    /// The first values as constants, given a null constant for each.
    pub fn constants(self, nulls: &[NodeRef]) -> Vec<NodeRef> {
        nulls.iter().enumerate().map(|(position, null)| self.constant(position, *null)).collect()
    }
}

/// Lives in the memory context in which it was created.
pub struct RowStore {
    store: *mut Tuplestorestate,
    slot: *mut TupleTableSlot,
    decoders: RefCell<Vec<Decoder>>,
}

impl RowStore {
    /// For the results of these expressions.
    pub fn new(columns: impl IntoIterator<Item = NodeRef>) -> Self {
        // SAFETY: a new descriptor for entries that come from handles.
        unsafe {
            Self::with_descriptor(pg_sys::ExecTypeFromTL(list_of(
                tree::target_list(columns).into_iter().map(Ref::node),
            )))
        }
    }

    /// # Safety
    /// The descriptor must outlive the store, and have no dropped columns.
    pub unsafe fn with_descriptor(descriptor: TupleDesc) -> Self {
        // SAFETY: both are allocated in the current memory context.
        unsafe {
            Self {
                store: pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem),
                slot: pg_sys::MakeSingleTupleTableSlot(descriptor, &raw const pg_sys::TTSOpsMinimalTuple),
                decoders: RefCell::default(),
            }
        }
    }

    /// An empty store with the same columns.
    pub fn sibling(&self) -> Self {
        // SAFETY: the descriptor is a copy in the memory context of the new store.
        unsafe { Self::with_descriptor(pg_sys::CreateTupleDescCopy(self.descriptor())) }
    }

    pub fn descriptor(&self) -> TupleDesc {
        // SAFETY: the slot lives as long as the store.
        unsafe { (*self.slot).tts_tupleDescriptor }
    }

    pub fn columns(&self) -> &[pg_sys::FormData_pg_attribute] {
        // SAFETY: the descriptor outlives the store.
        unsafe { attributes(self.descriptor()) }
    }

    pub fn shape(&self) -> Shape {
        Shape::of(self.columns())
    }

    pub fn raw(&self) -> *mut Tuplestorestate {
        self.store
    }

    pub fn len(&self) -> usize {
        // SAFETY: the store has not been ended.
        unsafe { pg_sys::tuplestore_tuple_count(self.store) as usize }
    }

    /// The row has to start with the store's columns.
    pub fn push(&self, row: Row) {
        self.push_values((0..self.columns().len()).map(|position| row.value(position)));
    }

    fn push_values(&self, values: impl Iterator<Item = Option<Datum>>) {
        let (mut values, mut nulls): (Vec<_>, Vec<_>) =
            values.map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
        // SAFETY: both callers pass one value for each column, and the store copies them.
        unsafe { pg_sys::tuplestore_putvalues(self.store, self.descriptor(), values.as_mut_ptr(), nulls.as_mut_ptr()) };
    }

    /// Adds a row from the text of each column.
    pub fn push_texts(&self, texts: &[Option<std::ffi::CString>]) {
        self.push_values(self.columns().iter().enumerate().map(|(position, column)| {
            Some(Decoder::new(column.atttypid, column.atttypmod).decode(texts.get(position)?.as_ref()?))
        }));
    }

    /// Adds rows that another node has sent.
    pub fn decode(&self, answer: &Answer) {
        let mut decoders = self.decoders.borrow_mut();
        if decoders.is_empty() {
            // SAFETY: the slot's context is that of the store, and the previous one is restored.
            unsafe {
                let previous = pg_sys::MemoryContextSwitchTo((*self.slot).tts_mcxt);
                decoders.extend(self.columns().iter().map(|column| Decoder::new(column.atttypid, column.atttypmod)));
                pg_sys::MemoryContextSwitchTo(previous);
            }
        }
        let _scratch = ScratchContext::enter();
        for row in 0..answer.rows() {
            self.push_values(
                decoders.iter_mut().zip(0..).map(|(decoder, column)| Some(decoder.decode(answer.value(row, column)?))),
            );
        }
    }

    /// Moves the unread rows to a new store, and empties this one.
    pub fn take(&self) -> Self {
        let taken = self.sibling();
        self.rows().for_each(|row| taken.push(row));
        // SAFETY: the store has not been ended, and reading past its last row has emptied the slot.
        unsafe { pg_sys::tuplestore_clear(self.store) };
        taken
    }

    /// The rows that have not been read yet.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        // SAFETY: a row that comes from the file is allocated in the slot's context, and freed by the slot.
        std::iter::from_fn(|| unsafe {
            check_for_interrupts();
            let previous = pg_sys::MemoryContextSwitchTo((*self.slot).tts_mcxt);
            pg_sys::tuplestore_gettupleslot(self.store, true, false, self.slot);
            pg_sys::MemoryContextSwitchTo(previous);
            Row::new(self.slot)
        })
    }
}

impl Drop for RowStore {
    fn drop(&mut self) {
        // After an error, the memory context and the resource owner clean up.
        if !unwinding() {
            // SAFETY: both were created with the store, and are not used again.
            unsafe {
                pg_sys::ExecDropSingleTupleTableSlot(self.slot);
                pg_sys::tuplestore_end(self.store);
            }
        }
    }
}
