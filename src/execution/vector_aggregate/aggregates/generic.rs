//! Runs any aggregate with one PostgreSQL transition state per group.
//!
//! This serves aggregates with a combine function, and holistic ones for a group that does not fit in memory. ORDER BY and DISTINCT then use tuplesort.

use super::Accumulator;
use super::transition::{State, Transition};
use super::values::{NumericImage, datum};
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::execution::vector_aggregate::state::short;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::fetch_columns;
use crate::pg::memory::ScratchContext;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Aggref, Datum, TupleTableSlot, Tuplesortstate};
use crate::pg::sort::{self, SortKey, comparator::RowComparator};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Members, Reader, Value, grow};
use orochi_kernels::batch::Column;
use std::collections::BTreeMap;

pub struct Generic {
    pub transition: Transition,
    states: Vec<State>,
    sorts: Option<Sorts>,
}

/// The slots have the call's arguments as columns, and live in `memory`, the query's context.
struct Sorts {
    keys: Vec<SortKey>,
    /// For DISTINCT.
    comparator: Option<RowComparator>,
    input: *mut TupleTableSlot,
    output: *mut TupleTableSlot,
    previous: *mut TupleTableSlot,
    memory: pg_sys::MemoryContext,
    by_group: BTreeMap<usize, *mut Tuplesortstate>,
}

impl Sorts {
    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) {
        let mut images = vec![NumericImage::default(); arguments.len()];
        // SAFETY: the slot has a column for each argument, and the sort copies the row.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo(self.memory);
            for row in rows.iter() {
                pg_sys::ExecClearTuple(self.input);
                for (index, (argument, image)) in arguments.iter().zip(&mut images).enumerate() {
                    let value = datum(Value::of(argument, row), image);
                    *(*self.input).tts_values.add(index) = value.unwrap_or(Datum::null());
                    *(*self.input).tts_isnull.add(index) = value.is_none();
                }
                let begin = || sort::begin((*self.input).tts_tupleDescriptor, &self.keys, pg_sys::work_mem, 0);
                let sort = *self.by_group.entry(members.of(row) as usize).or_insert_with(begin);
                pg_sys::tuplesort_puttupleslot(sort, pg_sys::ExecStoreVirtualTuple(self.input));
            }
            pg_sys::MemoryContextSwitchTo(old);
        }
    }

    /// Passes the sorted rows of a group to the transition function.
    fn drain(&mut self, group: usize, transition: &mut Transition, states: &mut [State]) {
        let Some(sort) = self.by_group.remove(&group) else { return };
        // SAFETY: a fetched row is valid until the next one, and `previous` holds a copy.
        unsafe {
            pg_sys::tuplesort_performsort(sort);
            let (row, mut is_first) = (self.output, true);
            while pg_sys::tuplesort_gettupleslot(sort, true, false, row, std::ptr::null_mut()) {
                check_for_interrupts();
                if let Some(comparator) = &mut self.comparator {
                    let _memory = ScratchContext::enter();
                    if !std::mem::take(&mut is_first) && comparator.compare(self.previous, row).is_eq() {
                        continue;
                    }
                    pg_sys::ExecCopySlot(self.previous, row);
                }
                fetch_columns(row, (*(*row).tts_tupleDescriptor).natts as usize);
                transition.advance(states, [(0, group)].into_iter(), |argument, _| {
                    match *(*row).tts_isnull.add(argument) {
                        true => Value::Null,
                        // A word passes any datum through.
                        false => Value::Word((*(*row).tts_values.add(argument)).value() as i64),
                    }
                });
            }
            pg_sys::tuplesort_end(sort);
        }
    }
}

impl Generic {
    /// Must run in the query's memory context.
    pub fn new(call: Ref<Aggref>, transition: Transition, keys: Vec<SortKey>) -> Self {
        // SAFETY: the arguments of an Aggref are a target list. The descriptor is not reference-counted.
        let sorts = (!keys.is_empty()).then(|| unsafe {
            let descriptor = pg_sys::ExecTypeFromTL(call.args);
            let stored = || pg_sys::MakeSingleTupleTableSlot(descriptor, &raw const pg_sys::TTSOpsMinimalTuple);
            Sorts {
                comparator: (!call.aggdistinct.is_null()).then(|| RowComparator::new(&keys)),
                keys,
                input: pg_sys::MakeSingleTupleTableSlot(descriptor, &raw const pg_sys::TTSOpsVirtual),
                output: stored(),
                previous: stored(),
                memory: pg_sys::CurrentMemoryContext,
                by_group: BTreeMap::new(),
            }
        });
        Self { transition, states: Vec::new(), sorts }
    }
}

impl Accumulator for Generic {
    fn reset(&mut self) {
        self.states = Vec::new();
        self.transition.free_states();
        while let Some((_, sort)) = self.sorts.as_mut().and_then(|sorts| sorts.by_group.pop_first()) {
            // SAFETY: the map holds only open sorts.
            unsafe { pg_sys::tuplesort_end(sort) };
        }
    }

    fn memory(&self) -> usize {
        self.states.capacity() * size_of::<State>() + self.transition.memory()
    }

    fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        let known = self.states.len();
        grow(&mut self.states, groups, State::Unset).map_err(short)?;
        self.states[known..].fill_with(|| self.transition.initial_state());
        Ok(())
    }

    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError> {
        match &mut self.sorts {
            Some(sorts) => sorts.add(arguments, rows, members),
            None => {
                let rows = rows.iter().map(|row| (row, members.of(row) as usize));
                self.transition.advance(&mut self.states, rows, |argument, row| Value::of(arguments[argument], row));
            }
        }
        Ok(())
    }

    fn save(&mut self, group: usize, out: &mut Vec<u8>) {
        self.transition.serialize(self.states[group]).save(out);
    }

    fn merge(&mut self, group: usize, from: &mut Reader<'_>) -> Result<(), OrochiError> {
        check_for_interrupts();
        self.transition.combine(&mut self.states[group], Value::load(from).ok_or_else(broken)?);
        Ok(())
    }

    fn finalize(&mut self, group: usize, out: &mut Gatherer) -> Result<(), OrochiError> {
        if let Some(sorts) = &mut self.sorts {
            sorts.drain(group, &mut self.transition, &mut self.states);
        }
        self.transition.finalize(self.states[group], out)
    }
}
