//! Runs any aggregate with one PostgreSQL transition state per group.
//!
//! This serves aggregates with a combine function, and holistic ones for a group that does not fit in memory. ORDER BY and DISTINCT then use tuplesort.

use super::Accumulator;
use super::transition::{State, Transition};
use super::values::{NumericImage, datum};
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::execution::vector_aggregate::state::out_of_memory;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, Slot, SlotKind};
use crate::pg::memory::{Context, ScratchContext, work_mem_kilobytes};
use crate::pg::node::{Ref, nodes};
use crate::pg::pg_sys::Aggref;
use crate::pg::sort::SortKey;
use crate::pg::sort::comparator::RowComparator;
use crate::pg::sort::tuplesort::Tuplesort;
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
    input: Slot,
    output: Slot,
    previous: Slot,
    memory: Context,
    by_group: BTreeMap<usize, Tuplesort>,
}

impl Sorts {
    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) {
        let mut images = vec![NumericImage::default(); arguments.len()];
        self.memory.run(|| {
            for row in rows.iter() {
                let values =
                    arguments.iter().zip(&mut images).map(|(argument, image)| datum(Value::of(argument, row), image));
                // SAFETY: the slot has a column for each argument, the keys are those of the call, and the sort copies the row.
                unsafe {
                    let begin = || Tuplesort::begin(self.input.descriptor(), &self.keys, work_mem_kilobytes(), false);
                    self.by_group.entry(members.of(row) as usize).or_insert_with(begin).push(self.input.store(values));
                }
            }
        });
    }

    /// Passes the sorted rows of a group to the transition function.
    fn drain(&mut self, group: usize, transition: &mut Transition, states: &mut [State]) {
        let Some(mut sort) = self.by_group.remove(&group) else { return };
        sort.sort();
        let (row, mut is_first) = (self.output, true);
        // SAFETY: each row is consumed before the next is read.
        while unsafe { sort.read(row, true) } {
            check_for_interrupts();
            if let Some(comparator) = &mut self.comparator {
                let _memory = ScratchContext::enter();
                // SAFETY: both slots have the sort's row type, and `previous` holds a row after the first iteration.
                unsafe {
                    if !std::mem::take(&mut is_first) && comparator.compare(self.previous.raw(), row.raw()).is_eq() {
                        continue;
                    }
                    self.previous.copy_from(row);
                }
            }
            row.deform(row.descriptor().len());
            // A word passes any datum through.
            let value =
                |argument, _| row.value(argument).map_or(Value::Null, |value| Value::Word(value.value() as i64));
            transition.advance(states, [(0, group)].into_iter(), value);
        }
        sort.end();
    }
}

impl Generic {
    /// Must run in the query's memory context.
    pub fn new(call: Ref<Aggref>, transition: Transition, keys: Vec<SortKey>) -> Self {
        let sorts = (!keys.is_empty()).then(|| {
            let descriptor = Descriptor::of_targets(nodes!(call.args).items());
            let stored = || Slot::standalone(descriptor, SlotKind::Minimal);
            Sorts {
                comparator: (!call.aggdistinct.is_null()).then(|| RowComparator::new(&keys)),
                keys,
                input: Slot::standalone(descriptor, SlotKind::Virtual),
                output: stored(),
                previous: stored(),
                memory: Context::current(),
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
            sort.end();
        }
    }

    fn memory(&self) -> usize {
        self.states.capacity() * size_of::<State>() + self.transition.memory(self.states.len())
    }

    fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        let known = self.states.len();
        grow(&mut self.states, groups, State::Unset).map_err(out_of_memory)?;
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
