//! The executor node of OrderedChunkScan: keyset pagination over the time ranges of chunks.

use super::plan::{Plan, domain, expected_span};
use super::range_query;
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::columnar_scan::lineage::column_of;
use crate::hypertable::definition::TimeColumn;
use crate::hypertable::span::{Coverage, Span};
use crate::pg::error::OrochiError;
use crate::pg::executor::tables_in_use::{self, Partitions};
use crate::pg::executor::{CustomNode, Descriptor, ExecFlags, Executor, NodeExplain, Slot, SlotKind, Tuplestore};
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeRef, Planner, construct, field, nodes};
use crate::pg::{Rel, check_for_interrupts};

callbacks::computing_node!(c"OrderedChunkScan", State, callbacks::methods, begin);

/// Each fetch that reaches its limit multiplies the next one's by this.
const GROWTH: usize = 8;

pub struct State {
    plan: Plan,
    table: Rel<'static>,
    time: TimeColumn,
    /// The table's column for each output of the query.
    columns: Vec<usize>,
    /// The last fetch, and how many more of its rows are to be returned.
    rows: Tuplestore,
    pending: usize,
    slot: Slot,
    /// The times that have not been fetched.
    remaining: Option<Span>,
    limit: usize,
    fetches: i64,
}

fn begin(node: CustomNode, _: ExecFlags) -> Result<State, OrochiError> {
    tables_in_use::protect_plan(node.executor(), Partitions::Listed);
    State::new(node).ok_or_else(|| OrochiError::Internal("invalid OrderedChunkScan plan".into()))
}

impl State {
    fn new(node: CustomNode) -> Option<Self> {
        let scan = node.plan();
        // SAFETY: the executor keeps the node's table open until the query ends.
        let table = unsafe { node.relation()?.for_scan() };
        let (plan, time) = (Plan::decode(nodes!(scan.custom_private))?, TimeColumn::of(table)?);
        Some(Self {
            plan,
            table,
            time,
            columns: plan.query.outputs().map(|output| column_of(output.value())).collect::<Option<_>>()?,
            rows: Tuplestore::begin(false),
            pending: 0,
            slot: node.executor().new_slot(Descriptor::of_targets(plan.query.outputs()), SlotKind::Minimal),
            remaining: Some(domain(time.kind)?),
            limit: plan.limit as usize,
            fetches: 0,
        })
    }

    /// The first and the last tick of a span in scan order.
    fn ends(&self, span: Span) -> (i64, i64) {
        if self.plan.descending { (span.last, span.first) } else { (span.first, span.last) }
    }

    /// What is left of a span if the scan continues at a tick, or just after it.
    fn rest(&self, span: Span, tick: i64, is_after: bool) -> Option<Span> {
        let rest = span.and(match self.plan.descending {
            true => Span { last: tick.checked_sub(is_after.into())?, ..Span::ALL },
            false => Span { first: tick.checked_add(is_after.into())?, ..Span::ALL },
        });
        (rest.first <= rest.last).then_some(rest)
    }

    /// The start of the remaining times, up to the end of the next chunk in which rows are expected.
    fn next_range(&self, remaining: Span, executor: Executor) -> Span {
        let conditions = self.plan.query.where_clause().map_or_else(Vec::new, NodeRef::conjuncts);
        let planner = Planner::for_folding(field!(executor.es_param_list_info));
        let expected = expected_span(planner, 1, self.time, &conditions).and(remaining);
        let after = |span| self.rest(expected, self.ends(span).1, true);
        let at_start = |span| self.time.coverage(self.table, self.ends(span).0);
        let (Coverage::Chunk(chunk) | Coverage::Gap(chunk)) = match at_start(expected) {
            Coverage::Gap(gap) => after(gap).map_or(Coverage::Gap(gap), at_start),
            chunk => chunk,
        };
        match after(chunk) {
            None => remaining,
            Some(_) if self.plan.descending => Span { first: chunk.first, ..remaining },
            Some(_) => Span { last: chunk.last, ..remaining },
        }
    }

    fn fetch(&mut self, remaining: Span, executor: Executor) {
        let _scratch = ScratchContext::enter();
        let range = self.next_range(remaining, executor);
        self.slot.clear();
        self.rows.clear();
        let (mut last, mut ties) = (None, 0);
        range_query::run(range_query::restrict(self.plan.query, range, self.limit), executor, &mut |row| {
            // SAFETY: the first output is the time column.
            let tick = row.value(0).map(|time| unsafe { self.time.kind.tick(time) });
            (last, ties) = (tick, if tick == last { ties + 1 } else { 1 });
            self.rows.push(row);
        });
        (self.pending, self.fetches) = (self.rows.len(), self.fetches + 1);
        self.remaining = match last.filter(|_| self.pending == self.limit) {
            None => self.rest(remaining, self.ends(range).1, true),
            Some(_) if self.plan.is_limit_final => None,
            // The limit may have cut off rows with the last time, so the next fetch returns all of them.
            Some(last) => {
                (self.pending, self.limit) = (self.pending - ties, self.limit * GROWTH);
                self.rest(remaining, last, false)
            }
        };
    }
}

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        let row = node.scan_slot().clear();
        while self.pending == 0 {
            let Some(remaining) = self.remaining else { return };
            check_for_interrupts();
            self.fetch(remaining, node.executor());
        }
        self.pending -= 1;
        row.set_all_null();
        // SAFETY: the store has another row of the slot's type, whose values are these columns of the table. It lasts until the next call.
        unsafe {
            self.rows.read(self.slot, true, false);
            self.columns.iter().zip(self.slot.values()).for_each(|(column, value)| row.set(*column, value));
            row.mark_filled();
        }
    }

    fn rescan(&mut self, _: CustomNode) {
        (self.remaining, self.pending, self.limit) = (domain(self.time.kind), 0, self.plan.limit as usize);
    }

    fn close(&mut self) {
        self.slot.clear();
        // SAFETY: the node is ending, and no slot holds a row of the store.
        unsafe { self.rows.end() };
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        let scan = node.plan();
        out.text(c"Order", if self.plan.descending { c"descending" } else { c"ascending" });
        if let Some(condition) = construct::all_of(nodes!(scan.custom_exprs).iter()) {
            out.text(c"Chunk Filter", &out.deparse(condition, out.verbose));
        }
        if out.analyze {
            out.integer(c"Range Queries", self.fetches);
        }
    }
}
