//! Executor state of VectorAggregate: groups and transition states.

use super::approximate::Approximate;
use super::batches::Output;
use super::plan::Mode;
use super::server::Server;
use super::spill::Spill;
use crate::execution::batch_node::Batch;
use crate::execution::expression::{Input, Program, Root};
use crate::execution::shared_state::SharedState;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{
    Aggregate, Equality, Function, Groups, Members, OutOfMemory, Trouble, Waiting, add_all,
};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use std::rc::Rc;

/// An aggregate of the query.
pub struct Call {
    /// Which of the aggregates it is.
    pub number: usize,
    /// Its column in the slot.
    pub place: usize,
    /// Type of the result.
    pub type_oid: Oid,
    pub argument: Option<Root>,
    pub condition: Option<Root>,
    pub function: Function,
    pub approximate: Option<Approximate>,
    /// Kind of the argument.
    pub kind: Option<Kind>,
    /// The child's column that has its states, if it has such.
    pub state: Option<usize>,
    /// With DISTINCT, the keys and arguments that there were.
    pub distinct: Option<Box<State>>,
}

/// What the node knows besides core's part.
pub struct State {
    pub mode: Mode,
    /// The child gives batches.
    pub batches: bool,
    pub program: Program,
    /// Kinds of the child's columns.
    pub inputs: Vec<Option<Kind>>,
    /// The child's columns that are keys.
    pub keys: Vec<usize>,
    /// Those of the keys; with grouping sets, that of the set's number behind them.
    pub key_types: Vec<(Kind, Equality)>,
    /// Which of the keys each grouping set has, if there are such sets.
    pub sets: Vec<Vec<usize>>,
    /// Calls of GROUPING: their columns in the slot, and which of the keys they ask about.
    pub questions: Vec<(usize, Vec<usize>)>,
    pub calls: Vec<Call>,
    pub groups: Groups,
    pub aggregates: Vec<Aggregate>,
    pub server: Server,
    /// The child has been read.
    pub filled: bool,
    /// The group that comes next.
    pub next: usize,
    /// Most bytes that the hash table had.
    pub peak: usize,
    pub spill: Spill,
    /// How many processes are likely to divide the rows.
    pub processes: usize,
    /// Others that group with this process, if the plan runs in parallel.
    pub shared: Option<SharedState>,
    /// Groups that were given to them.
    pub given: Vec<bool>,
    /// How many such tables share the memory.
    pub tables: usize,
    /// How groups are given in batches, if they can be.
    pub output: Option<Box<Output>>,
}

impl State {
    /// Forgets all rows.
    pub fn clear(&mut self) {
        self.start_over();
        self.filled = false;
        self.forget_files();
        for distinct in self.calls.iter_mut().filter_map(|call| call.distinct.as_deref_mut()) {
            distinct.clear();
        }
    }

    /// Removes all temporary files.
    pub fn forget_files(&mut self) {
        self.spill.forget();
        for distinct in self.calls.iter_mut().filter_map(|call| call.distinct.as_deref_mut()) {
            distinct.forget_files();
        }
    }

    /// Forgets all groups.
    pub fn start_over(&mut self) {
        self.groups = Groups::new(self.key_types.iter().copied()).one_of(self.processes);
        self.aggregates = self.calls.iter().map(|call| Aggregate::new(call.function, call.kind, call.number)).collect();
        self.next = 0;
        self.given = Vec::new();
    }

    /// Goes on to the next group that has not been given to others; false if there is none at hand.
    pub fn find_group(&mut self) -> bool {
        while self.given.get(self.next) == Some(&true) {
            self.next += 1;
        }
        self.next < self.groups.len()
    }

    /// Bytes that groups and aggregates hold.
    pub fn memory(&self) -> usize {
        self.groups.memory() + self.aggregates.iter().map(Aggregate::memory).sum::<usize>()
    }

    /// Adds the rows of a batch.
    pub fn add(&mut self, batch: &Batch, scratch: &mut [u32; MAX_ROWS]) -> Result<(), OrochiError> {
        if !self.keys.is_empty() {
            let keys: Vec<&Column> =
                self.keys.iter().filter_map(|key| batch.columns.get(*key)).map(|key| &**key).collect();
            self.groups.assign(&keys, &batch.rows, scratch).map_err(short)?;
        }
        // Sums of floats for long runs of a group wait for one another.
        let mut waiting = Vec::new();
        let in_runs = self.keys.is_empty() || !self.groups.runs().is_empty();
        for number in 0..self.calls.len() {
            let Some((rows, argument)) = self.argument(number, batch)? else { continue };
            let (Some(call), Some(aggregate)) = (self.calls.get_mut(number), self.aggregates.get_mut(number)) else {
                continue;
            };
            match (&mut call.distinct, argument) {
                (Some(distinct), Some(argument)) => {
                    let keys = self.keys.iter().filter_map(|key| batch.columns.get(*key));
                    distinct.note(keys.chain(Some(&argument)).map(|column| &**column), &rows, &argument)?;
                }
                (_, Some(column)) if in_runs && aggregate.adds_floats() => {
                    waiting.push(Waiting { aggregate: number, column, rows });
                }
                (_, argument) => self.add_to(number, argument.as_deref(), &rows, scratch)?,
            }
        }
        self.add_floats(&waiting, &batch.rows)?;
        self.program.forget_batch();
        Ok(())
    }

    /// The rows that an aggregate takes, and its argument; `None` if there are no such rows.
    fn argument(&mut self, number: usize, batch: &Batch) -> Result<Option<Taken>, OrochiError> {
        let (Some(call), Some(aggregate)) = (self.calls.get(number), self.aggregates.get_mut(number)) else {
            return Ok(None);
        };
        aggregate.grow(self.groups.len()).map_err(short)?;
        let (mut rows, mut input) = (batch.rows, ChildInput(batch));
        if let Some(condition) = call.condition {
            self.program.filter(condition, &mut rows, &mut input)?;
        }
        // What has no rows is not looked at, and raises nothing.
        if rows.is_empty() {
            return Ok(None);
        }
        let argument = match call.argument {
            Some(argument) => Some(self.program.evaluate(argument, &rows, &mut input)?),
            None => None,
        };
        let argument = argument.map(|argument| match &call.approximate {
            // SAFETY: the column is that of this call's first argument.
            Some(approximate) => unsafe { approximate.input(argument, &rows, batch.len) },
            None => argument,
        });
        Ok(Some((rows, argument)))
    }

    /// Adds rows to an aggregate's groups, which are those in `scratch` if there are keys.
    fn add_to(
        &mut self,
        number: usize,
        argument: Option<&Column>,
        rows: &Selection,
        scratch: &[u32; MAX_ROWS],
    ) -> Result<(), OrochiError> {
        let (Some(aggregate), server) = (self.aggregates.get_mut(number), &mut self.server) else { return Ok(()) };
        if self.groups.runs().is_empty() {
            let members = match self.groups.short_runs() {
                _ if self.keys.is_empty() => Members::One(0),
                [] => Members::Each(scratch),
                runs => Members::Runs(scratch, runs),
            };
            return aggregate.add(argument, rows, members, server).map_err(trouble);
        }
        // Long runs of a group are added as if there were no other.
        for (run, group) in self.groups.runs() {
            let part = rows.and(run);
            if !part.is_empty() {
                aggregate.add(argument, &part, Members::One(*group), server).map_err(trouble)?;
            }
        }
        Ok(())
    }

    /// Adds columns of floats, of which `rows` are looked at, to the groups that have runs of them.
    fn add_floats(&mut self, waiting: &[Waiting], rows: &Selection) -> Result<(), OrochiError> {
        if waiting.is_empty() {
            return Ok(());
        }
        let everything = [(*rows, 0)];
        let runs: &[(Selection, u32)] = if self.keys.is_empty() { &everything } else { self.groups.runs() };
        for (run, group) in runs {
            add_all(&mut self.aggregates, waiting, run, *group, &mut self.server).map_err(trouble)?;
        }
        Ok(())
    }
}

/// Rows of a batch, and the argument for them.
type Taken = (Selection, Option<Rc<Column>>);

/// Memory is short.
pub fn short(_: OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the groups of VectorAggregate.".into() }
}

/// What PostgreSQL's aggregates raise.
pub fn trouble(trouble: Trouble) -> OrochiError {
    match trouble {
        Trouble::OutOfMemory => short(OutOfMemory),
        Trouble::Overflow => OrochiError::FloatOverflow,
    }
}

/// The columns of a batch.
struct ChildInput<'a>(&'a Batch);

impl Input for ChildInput<'_> {
    fn len(&self) -> usize {
        self.0.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        let missing = || OrochiError::Internal(format!("VectorAggregate input has no column {number}"));
        self.0.columns.get(number).cloned().ok_or_else(missing)
    }
}
