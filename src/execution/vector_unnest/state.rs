//! Executor state of VectorUnnest.

use super::function::{Calls, SetFunction};
use crate::execution::batch_bytes::{self, MAX_BYTES};
use crate::execution::batch_node::{Batch, Columns};
use crate::execution::batch_path::can_project;
use crate::execution::batch_source::Source;
use crate::execution::contexts::Contexts;
use crate::execution::custom_path::{scan_columns, used_columns};
use crate::execution::expression::{Compiler, Input, Program, Root, kinds_of};
use crate::execution::slot_rows::SlotRows;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::{CustomNode, ExecFlags, Slot};
use crate::pg::node::{NodeList, NodeRef, Ref, children, items, nodes};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

/// Input rows joined with the function's results.
struct Expanded {
    input: Rc<Batch>,
    /// The input row of each result; `None` for the input rows themselves.
    sources: Option<Vec<u32>>,
    results: Vec<Rc<Column>>,
}

impl Input for Expanded {
    fn len(&self) -> usize {
        self.sources.as_ref().map_or(self.input.len, Vec::len)
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        Ok(match (self.input.columns.get(number), &self.sources) {
            (Some(column), Some(sources)) => Rc::new(column.take(sources)),
            (Some(column), None) => column.clone(),
            (None, _) => self.results[number - self.input.columns.len()].clone(),
        })
    }
}

/// The input batch that is being expanded.
struct Current {
    input: Rc<Batch>,
    calls: Calls,
    unmatched: Selection,
}

pub struct State {
    pub source: Source,
    pub is_left: bool,
    contexts: Contexts,
    function: SetFunction,
    /// A null column for each of the function's.
    nulls: Vec<Rc<Column>>,
    /// Runs once for all results of its rows, and so keeps its own estimate of how many rows fit into a batch.
    argument_program: Program,
    arguments: Vec<Root>,
    program: Program,
    join_quals: Vec<Root>,
    filters: Vec<Root>,
    output: Vec<Root>,
    /// The columns that the filters and the output use.
    wanted: Vec<usize>,
    /// Input rows whose arguments did not fit into the current batch.
    unread: Option<Batch>,
    current: Option<Current>,
    /// Rows that did not fit into the previous output batch.
    overflow: Option<(Expanded, Selection)>,
    /// Rows that are yet to be returned one by one, and their wanted columns.
    slot_rows: Selection,
    slot_columns: SlotRows,
}

impl State {
    pub fn new(node: CustomNode, flags: ExecFlags) -> Result<Self, OrochiError> {
        let invalid = || OrochiError::Internal("invalid VectorUnnest plan".into());
        let (scan, child) = (node.plan(), node.init_children(flags)[0]);
        let (private, expressions) = (nodes!(scan.custom_private).ints(), children!(scan.custom_exprs));
        let ([is_left, fields @ ..], [call, join_quals @ ..]) = (private.as_slice(), expressions.as_slice()) else {
            return Err(invalid());
        };
        let call = call.as_func().ok_or_else(invalid)?;
        let kinds = kinds_of(&scan_columns(scan));
        let (inputs, results) = kinds.split_at(kinds.len() - fields.len());
        let results: Vec<Kind> = results.iter().copied().collect::<Option<_>>().ok_or_else(invalid)?;
        let mut targets: Vec<_> = items!(scan.scan.plan.targetlist, TargetEntry).map(Ref::value).collect();
        if !can_project(NodeList::of(targets.clone())) {
            targets.clear();
        }
        let mut argument_compiler = Compiler::for_node(node, kinds.clone());
        let mut compiler = Compiler::for_node(node, kinds.clone());
        let mut compile = |expressions: &[NodeRef]| compiler.add_all(expressions.iter().copied());
        Ok(Self {
            source: Source::of_child(child, inputs.to_vec()),
            is_left: *is_left != 0,
            contexts: Contexts(node.base()),
            nulls: results.iter().map(|kind| Rc::new(Column::null(*kind))).collect(),
            // SAFETY: the plan lists the call's fields in the order of the last columns of `custom_scan_tlist`.
            function: unsafe { SetFunction::new(call, fields.iter().copied().zip(results).collect(), node.executor()) },
            arguments: argument_compiler.add_all(children!(call.args))?,
            argument_program: argument_compiler.finish(),
            join_quals: compile(join_quals)?,
            filters: compile(&children!(scan.scan.plan.qual))?,
            output: compile(&targets)?,
            program: compiler.finish(),
            wanted: used_columns(scan),
            unread: None,
            current: None,
            overflow: None,
            slot_rows: Selection::none(),
            slot_columns: SlotRows::default(),
        })
    }

    pub fn restart(&mut self) {
        self.function.restart();
        self.source.restart();
        self.argument_program.restart();
        self.program.restart();
        self.unread = None;
        (self.current, self.overflow, self.slot_rows) = (None, None, Selection::none());
    }

    /// Evaluates the arguments for as many input rows as fit into a batch.
    fn read(&mut self) -> Result<Option<Current>, OrochiError> {
        let next = if self.unread.is_some() { self.unread.take() } else { self.source.next_coalesced()? };
        let Some(Batch { mut rows, len, columns }) = next else { return Ok(None) };
        let mut input = Columns(&columns, len);
        let (arguments, rest) =
            self.contexts.in_batch(|| self.argument_program.project(&self.arguments, &mut rows, &mut input))?;
        self.argument_program.release_batch();
        self.unread = (!rest.is_empty()).then(|| Batch { rows: rest, len, columns: columns.clone() });
        let input = Rc::new(Batch { rows, len, columns });
        if self.function.is_strict {
            rows = arguments.iter().fold(rows, |rows, argument| rows.and_not(&argument.null_rows()));
        }
        Ok(Some(Current {
            unmatched: if self.is_left { input.rows } else { Selection::none() },
            input,
            calls: self.function.calls(arguments, rows)?,
        }))
    }

    fn unexpanded(&self, input: Rc<Batch>) -> Expanded {
        Expanded { input, sources: None, results: self.nulls.clone() }
    }

    /// The next rows of the join, before the filters.
    fn next_joined(&mut self) -> Result<Option<(Expanded, Selection)>, OrochiError> {
        loop {
            check_for_interrupts();
            if self.overflow.is_some() {
                return Ok(self.overflow.take());
            }
            if self.current.is_none() {
                self.current = self.read()?;
            }
            let Some(mut current) = self.current.take() else { return Ok(None) };
            if current.calls.is_done() {
                self.overflow =
                    (!current.unmatched.is_empty()).then(|| (self.unexpanded(current.input), current.unmatched));
                continue;
            }
            let (sources, results) = self.function.next(&mut current.calls)?;
            let mut rows = Selection::first(sources.len());
            let mut expanded = Expanded { input: current.input.clone(), sources: Some(sources), results };
            self.contexts.in_batch(|| {
                self.join_quals.iter().try_for_each(|qual| self.program.filter(*qual, &mut rows, &mut expanded))
            })?;
            self.program.release_batch();
            if let Some(sources) = expanded.sources.as_ref().filter(|_| self.is_left) {
                rows.iter().for_each(|row| current.unmatched.remove(sources[row] as usize));
            }
            self.current = Some(current);
            if !rows.is_empty() {
                return Ok(Some((expanded, rows)));
            }
        }
    }

    pub fn next_output(&mut self) -> Result<Option<Batch>, OrochiError> {
        while let Some((mut expanded, all)) = self.next_joined()? {
            let input = expanded.input.clone();
            let wide = self
                .wanted
                .iter()
                .filter(|number| input.columns.get(**number).is_some_and(|column| batch_bytes::may_be_wide(column)));
            let wide = wide.map(|number| expanded.column(*number)).collect::<Result<Vec<_>, _>>()?;
            let mut rows = batch_bytes::prefix(&wide, &all, MAX_BYTES);
            let (len, rest) = (expanded.len(), all.and_not(&rows));
            let (columns, deferred) = self.contexts.in_batch(|| {
                self.filters.iter().try_for_each(|filter| self.program.filter(*filter, &mut rows, &mut expanded))?;
                if rows.is_empty() {
                    return Ok((Vec::new(), Selection::none()));
                }
                self.program.project(&self.output, &mut rows, &mut expanded)
            })?;
            self.program.release_batch();
            let rest = rest.or(&deferred);
            self.overflow = (!rest.is_empty()).then_some((expanded, rest));
            if !rows.is_empty() {
                return Ok(Some(Batch { rows, len, columns }));
            }
        }
        Ok(None)
    }

    /// Stores the next row before the filters, or leaves the slot empty.
    ///
    /// # Safety
    /// `slot` must be the node's scan slot.
    pub unsafe fn store_next(&mut self, slot: Slot) -> Result<(), OrochiError> {
        if self.slot_rows.is_empty()
            && let Some((mut expanded, rows)) = self.next_joined()?
        {
            self.slot_rows = rows;
            self.slot_columns = SlotRows::of_columns(self.wanted.iter().copied(), &rows, expanded.len(), |number| {
                expanded.column(number)
            })?;
        }
        let Some(row) = self.slot_rows.at_or_after(0) else {
            slot.clear();
            return Ok(());
        };
        self.slot_rows.remove(row);
        // SAFETY: the slot has the wanted columns, and `slot_columns` keeps their values alive until the next call.
        unsafe { self.slot_columns.store(row, slot) };
        Ok(())
    }
}
