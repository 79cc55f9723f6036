//! The aggregate calls of a node, with their states for the groups in memory.

mod bitmaps;
mod collection;
mod comparator;
mod compile;
mod first_row;
mod folds;
mod generic;
mod group_sort;
mod holistic;
mod ordered_set;
mod outcome;
mod transition;
mod values;

pub use bitmaps::BITMAP_SHIFT;
pub use compile::CallPlan;
pub use folds::Fold;
pub use ordered_set::OrderedSet;
pub use values::push;

use super::approximate::Approximate;
use super::functions::Holistic;
use super::key_types::KeyType;
use super::server::Server;
use super::state::{aggregate_error, out_of_memory};
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use collection::Collection;
use generic::Generic;
use holistic::HolisticCall;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::aggregate::{Aggregate, Equality, Groups, Members, Outcome, PendingSum, Reader, Value, add_all};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
use std::ops::Range;
use std::rc::Rc;

/// The kind of a column of serialized states.
pub const STATES: Kind = Kind::Bytes(Physical::Varlena { align: 4 });

/// The mergeable states of one aggregate, by group.
trait Accumulator {
    fn reset(&mut self);
    fn memory(&self) -> usize;
    fn grow(&mut self, groups: usize) -> Result<(), OrochiError>;
    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError>;
    fn save(&mut self, group: usize, out: &mut Vec<u8>);
    fn merge(&mut self, group: usize, from: &mut Reader<'_>) -> Result<(), OrochiError>;
    /// Appends the result. Called at most once per group.
    fn finalize(&mut self, group: usize, out: &mut Gatherer) -> Result<(), OrochiError>;
}

enum Evaluator {
    /// An index into [`Aggregates::kernels`].
    Kernel(usize, Option<Approximate>),
    Accumulator(Box<dyn Accumulator>),
    Holistic(Box<HolisticCall>),
}

/// Where the duplicates of a mergeable DISTINCT aggregate are removed.
enum Duplicates {
    Kept,
    /// By a separate table, which calls [`Aggregates::add_to`] after the end of the input.
    Deferred,
    /// By a set of (group, argument) pairs. Only for partitioned input.
    Filtered(KeyType, Option<Box<Groups>>),
}

struct Call {
    /// Indexes of input columns.
    arguments: Vec<usize>,
    filter: Option<usize>,
    evaluator: Evaluator,
    duplicates: Duplicates,
    /// For calls whose memory grows with the input. It replaces the evaluator while streaming.
    generic: Option<Generic>,
}

/// The groups of a batch's rows.
#[derive(Clone, Copy)]
pub struct Assignment<'a> {
    pub members: Members<'a>,
    /// If not empty, these cover all rows.
    pub runs: &'a [(Selection, u32)],
}

#[derive(Default)]
pub struct Aggregates {
    calls: Vec<Call>,
    pub kernels: Vec<Aggregate>,
    collections: Vec<Collection>,
    pub server: Server,
    groups: usize,
    /// Rows go straight to transition functions or to tuplesort, instead of being collected.
    pub is_streaming: bool,
}

pub fn filtered(columns: &[Rc<Column>], rows: &Selection, filter: Option<usize>) -> Selection {
    filter.map_or(*rows, |filter| rows.and(&columns[filter].true_rows()))
}

impl Call {
    fn accumulator(&mut self, is_streaming: bool) -> Option<&mut dyn Accumulator> {
        match (&mut self.generic, &mut self.evaluator) {
            (Some(generic), _) if is_streaming => Some(generic),
            (_, Evaluator::Accumulator(accumulator)) => Some(&mut **accumulator),
            _ => None,
        }
    }
}

impl Aggregates {
    pub fn len(&self) -> usize {
        self.calls.len()
    }

    /// Whether each call is a kernel without FILTER or DISTINCT.
    pub fn are_plain_kernels(&self) -> bool {
        self.kernels.len() == self.len()
            && self.calls.iter().all(|call| call.filter.is_none() && matches!(call.duplicates, Duplicates::Kept))
    }

    /// Whether collecting the rows of a single group would gain nothing.
    pub fn prefer_streaming(&self) -> bool {
        self.calls.iter().all(|call| match &call.evaluator {
            Evaluator::Holistic(call) => {
                matches!(call.method, Holistic::Transition) && call.sort.comparators.is_empty()
            }
            _ => call.generic.is_none(),
        })
    }

    pub fn reset(&mut self) {
        self.kernels.iter_mut().for_each(Aggregate::reset);
        self.collections.iter_mut().for_each(Collection::reset);
        for call in &mut self.calls {
            call.generic.iter_mut().for_each(Generic::reset);
            if let Duplicates::Filtered(_, seen) = &mut call.duplicates {
                *seen = None;
            }
            match &mut call.evaluator {
                Evaluator::Kernel(..) => {}
                Evaluator::Accumulator(accumulator) => accumulator.reset(),
                Evaluator::Holistic(call) => call.sort.reset(),
            }
        }
        (self.groups, self.is_streaming) = (0, false);
    }

    pub fn memory(&mut self) -> usize {
        let calls = self.calls.iter_mut().map(|call| {
            let seen = if let Duplicates::Filtered(_, Some(seen)) = &call.duplicates { seen.memory() } else { 0 };
            seen + call.accumulator(self.is_streaming).map_or(0, |accumulator| accumulator.memory())
        });
        calls
            .chain(self.kernels.iter().map(Aggregate::memory))
            .chain(self.collections.iter_mut().map(Collection::memory))
            .sum()
    }

    pub fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        if std::mem::replace(&mut self.groups, groups) == groups {
            return Ok(());
        }
        self.kernels.iter_mut().try_for_each(|kernel| kernel.grow(groups)).map_err(out_of_memory)?;
        self.calls
            .iter_mut()
            .filter_map(|call| call.accumulator(self.is_streaming))
            .try_for_each(|states| states.grow(groups))
    }

    pub fn add(
        &mut self,
        columns: &[Rc<Column>],
        rows: &Selection,
        assignment: Assignment<'_>,
    ) -> Result<(), OrochiError> {
        for collection in self.collections.iter_mut().filter(|_| !self.is_streaming) {
            collection.add(columns, rows, assignment.members).map_err(out_of_memory)?;
        }
        // Float sums over long runs are interleaved.
        let (mut floats, mut arguments) = (Vec::new(), Vec::new());
        for number in 0..self.calls.len() {
            let call = &mut self.calls[number];
            let mut rows = filtered(columns, rows, call.filter);
            arguments.clear();
            arguments.extend(call.arguments.iter().map(|argument| &*columns[*argument]));
            match (&mut call.duplicates, &call.evaluator) {
                _ if rows.is_empty() => continue,
                (Duplicates::Deferred, _) => continue,
                (Duplicates::Filtered(key, seen), _) if !self.is_streaming => {
                    let seen =
                        seen.get_or_insert_with(|| Box::new(Groups::new([(Kind::Word(4), Equality::Whole), *key])));
                    rows = first_occurrences(seen, arguments[0], &rows, assignment.members)?;
                }
                (Duplicates::Kept, &Evaluator::Kernel(aggregate, _))
                    if !assignment.runs.is_empty() && self.kernels[aggregate].adds_floats() =>
                {
                    floats.push(PendingSum { aggregate, column: columns[call.arguments[0]].clone(), rows });
                    continue;
                }
                _ => {}
            }
            self.add_to(number, &arguments, &rows, assignment)?;
        }
        assignment
            .runs
            .iter()
            .try_for_each(|(run, group)| add_all(&mut self.kernels, &floats, run, *group, &mut self.server))
            .map_err(aggregate_error)
    }

    /// Adds rows to one call, without applying FILTER or DISTINCT.
    pub fn add_to(
        &mut self,
        call: usize,
        arguments: &[&Column],
        rows: &Selection,
        assignment: Assignment<'_>,
    ) -> Result<(), OrochiError> {
        if let Some(accumulator) = self.calls[call].accumulator(self.is_streaming) {
            return accumulator.add(arguments, rows, assignment.members);
        }
        let Evaluator::Kernel(kernel, _) = self.calls[call].evaluator else { return Ok(()) };
        let reduces_runs = arguments
            .first()
            .is_some_and(|argument| self.kernels[kernel].reduces_runs(argument, rows, assignment.members));
        let mut add = |rows: &Selection, members| match rows.is_empty() {
            true => Ok(()),
            false => self.kernels[kernel]
                .add(arguments.first().copied(), rows, members, &mut self.server)
                .map_err(aggregate_error),
        };
        if reduces_runs || assignment.runs.is_empty() {
            return add(rows, assignment.members);
        }
        assignment.runs.iter().try_for_each(|(run, group)| add(&rows.and(run), Members::One(*group)))
    }

    /// The concatenated states of some mergeable calls, for the selected groups of a range.
    pub fn states(
        &mut self,
        calls: Range<usize>,
        groups: Range<usize>,
        rows: &Selection,
    ) -> Result<Column, OrochiError> {
        let (mut out, mut states) = (Gatherer::new(STATES), Vec::new());
        for (row, group) in groups.enumerate() {
            check_for_interrupts();
            states.clear();
            for call in self.calls[calls.clone()].iter_mut().filter(|_| rows.contains(row)) {
                match &mut call.evaluator {
                    Evaluator::Kernel(kernel, _) => self.kernels[*kernel].save(group, &mut states),
                    Evaluator::Accumulator(accumulator) => accumulator.save(group, &mut states),
                    Evaluator::Holistic(_) => return Err(not_mergeable()),
                }
            }
            out.push_text(&states)?;
        }
        out.finish()
    }

    /// Merges results of [`Self::states`]: one column per call, or one for all.
    pub fn merge(&mut self, states: &[Rc<Column>], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError> {
        let mut readers = Vec::new();
        for (number, call) in self.calls.iter_mut().enumerate() {
            if let Some(column) = states.get(number) {
                let bytes = column.bytes().ok_or_else(broken)?;
                readers.clear();
                readers.extend(
                    rows.iter().map(|row| (members.of(row), Reader(bytes.content(bytes.entry(column.place(row)))))),
                );
            }
            for (group, from) in &mut readers {
                match &mut call.evaluator {
                    Evaluator::Kernel(kernel, _) => self.kernels[*kernel]
                        .merge(*group, from, &mut self.server)
                        .map_err(aggregate_error)?
                        .ok_or_else(broken)?,
                    Evaluator::Accumulator(accumulator) => accumulator.merge(*group as usize, from)?,
                    Evaluator::Holistic(_) => return Err(not_mergeable()),
                }
            }
        }
        Ok(())
    }

    /// The results of a call for the selected groups of a range. Each may be requested only once.
    pub fn results(
        &mut self,
        call: usize,
        kind: Kind,
        groups: Range<usize>,
        rows: &Selection,
    ) -> Result<Column, OrochiError> {
        let call = &mut self.calls[call];
        if let Some(accumulator) = call.accumulator(self.is_streaming) {
            return gather(kind, groups, rows, |group, out| accumulator.finalize(group, out));
        }
        match (&mut call.evaluator, &mut call.generic) {
            (Evaluator::Kernel(kernel, approximate), _) => {
                let kernel = &self.kernels[*kernel];
                if let Some(column) = kernel.column(groups.clone()) {
                    return Ok(column);
                }
                gather(kind, groups, rows, |group, out| match kernel.outcome(group, &mut self.server) {
                    Outcome::Bytes(image) => out.push_image(&image),
                    // SAFETY: `kind` is that of this call's result type.
                    other => unsafe { out.push(outcome::datum(other, kind, approximate.as_ref())) },
                })
            }
            (Evaluator::Holistic(holistic), Some(generic)) => {
                let (collection, mut image) = (&mut self.collections[holistic.collection], Vec::new());
                collection.cluster(self.groups).map_err(out_of_memory)?;
                gather(kind, groups, rows, |group, out| {
                    holistic.push(collection, group, &mut generic.transition, &mut image, out)
                })
            }
            _ => Err(OrochiError::Internal("holistic aggregate has no transition function".into())),
        }
    }
}

/// A column with a value for each selected group of a range.
pub fn gather(
    kind: Kind,
    groups: Range<usize>,
    rows: &Selection,
    mut append: impl FnMut(usize, &mut Gatherer) -> Result<(), OrochiError>,
) -> Result<Column, OrochiError> {
    let mut out = Gatherer::new(kind);
    for (row, group) in groups.enumerate() {
        check_for_interrupts();
        if rows.contains(row) { append(group, &mut out)? } else { push(&mut out, Value::Null)? }
    }
    out.finish()
}

/// The rows whose non-null argument is new to their group.
fn first_occurrences(
    seen: &mut Groups,
    argument: &Column,
    rows: &Selection,
    members: Members<'_>,
) -> Result<Selection, OrochiError> {
    let groups = Values::Words((0..MAX_ROWS).map(|row| members.of(row).into()).collect());
    let groups = Column { values: groups, nulls: Selection::none(), same: false };
    let (rows, mut next, mut pairs) = (rows.and_not(&argument.null_rows()), seen.len() as u32, [0; MAX_ROWS]);
    seen.assign(&[&groups, argument], &rows, &mut pairs).map_err(out_of_memory)?;
    // Pairs are numbered in the order of their first rows.
    Ok(rows.filter(|row| {
        let is_new = pairs[row] == next;
        next += u32::from(is_new);
        is_new
    }))
}

fn not_mergeable() -> OrochiError {
    OrochiError::Internal("holistic aggregate has no partial state".into())
}
