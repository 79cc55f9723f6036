//! Rows that the coordinator holds during a statement: in `work_mem`, and beyond that in a temporary file.

use super::tree;
use crate::cluster::sys::client::libpq::QueryResult;
use crate::cluster::transport::Shape;
use crate::cluster::transport::codec::Decoder;
use crate::pg::executor::{Descriptor, ExecNode, Slot, SlotKind, Tuplestore};
use crate::pg::ffi::unguarded;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::{self, Datum};
use crate::pg::{check_for_interrupts, unwinding};
use std::cell::RefCell;

/// Invariant: a slot that holds a row. It is valid until its source returns the next one.
#[derive(Clone, Copy)]
pub struct Row(pub Slot);

impl Row {
    /// The remaining rows of a plan node.
    pub fn all_of(plan: ExecNode) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || plan.next_row().map(Self))
    }

    /// Columns are counted from 0. All of them are deformed at once.
    #[inline]
    pub fn value(self, position: usize) -> Option<Datum> {
        self.0.deform(self.0.descriptor().len());
        self.0.value(position)
    }

    /// A copy of a value, as a constant of the same type as the constant `like`.
    pub fn constant(self, position: usize, like: NodeRef) -> NodeRef {
        let (Some(value), Some(kind)) = (self.value(position), like.as_const()) else { return like };
        // SAFETY: the value is copied by the layout of its own column.
        unsafe {
            let column = &self.0.descriptor().attributes()[position];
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
    store: Tuplestore,
    slot: Slot,
    decoders: RefCell<Vec<Decoder>>,
}

impl RowStore {
    /// For the results of these expressions.
    pub fn new(columns: impl IntoIterator<Item = NodeRef>) -> Self {
        Self::with_descriptor(Descriptor::of_targets(tree::target_list(columns)))
    }

    /// For a row type without dropped columns.
    pub fn with_descriptor(descriptor: Descriptor) -> Self {
        Self {
            store: Tuplestore::begin(false),
            slot: Slot::standalone(descriptor, SlotKind::Minimal),
            decoders: RefCell::default(),
        }
    }

    /// An empty store with the same columns.
    pub fn sibling(&self) -> Self {
        Self::with_descriptor(self.descriptor().copy())
    }

    pub fn descriptor(&self) -> Descriptor<'static> {
        self.slot.descriptor()
    }

    pub fn columns(&self) -> &[pg_sys::FormData_pg_attribute] {
        self.descriptor().attributes()
    }

    pub fn shape(&self) -> Shape {
        Shape::of(self.columns())
    }

    pub fn store(&self) -> Tuplestore {
        self.store
    }

    pub fn len(&self) -> usize {
        self.store.len()
    }

    /// The row has to start with the store's columns.
    pub fn push(&self, row: Row) {
        self.push_values((0..self.columns().len()).map(|position| row.value(position)));
    }

    fn push_values(&self, values: impl Iterator<Item = Option<Datum>>) {
        let (values, nulls): (Vec<_>, Vec<_>) =
            values.map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
        // SAFETY: both callers pass one value for each column, and the store copies them.
        unsafe { self.store.push_values(self.descriptor(), &values, &nulls) };
    }

    /// Adds a row from the text of each column.
    pub fn push_texts(&self, texts: &[Option<std::ffi::CString>]) {
        self.push_values(self.columns().iter().enumerate().map(|(position, column)| {
            Some(Decoder::new(column.atttypid, column.atttypmod).decode(texts.get(position)?.as_ref()?))
        }));
    }

    /// Adds rows that another node has sent.
    pub fn decode(&self, answer: &QueryResult) {
        let mut decoders = self.decoders.borrow_mut();
        if decoders.is_empty() {
            let new = self.columns().iter().map(|column| Decoder::new(column.atttypid, column.atttypmod));
            self.slot.context().run(|| decoders.extend(new));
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
        self.store.clear();
        taken
    }

    /// The rows that have not been read yet.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        std::iter::from_fn(|| {
            check_for_interrupts();
            // SAFETY: the slot has the store's row type. A row from the file is allocated in the slot's context, and freed by the slot.
            self.slot.context().run(|| unsafe { self.store.read(self.slot, true, false) }).then_some(Row(self.slot))
        })
    }
}

impl Drop for RowStore {
    fn drop(&mut self) {
        // After an error, the memory context and the resource owner clean up.
        if !unwinding() {
            // SAFETY: both were created with the store, and are not used again.
            unsafe {
                self.slot.free();
                self.store.end();
            }
        }
    }
}
