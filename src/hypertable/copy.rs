//! COPY FROM into a hypertable.
//!
//! PostgreSQL's COPY has no hook in tuple routing from which a missing partition could be created, so this module
//! reimplements it from its components.

use super::definition::Definition;
use super::guard::gate::Gate;
use crate::clients;
use crate::cluster::metadata::placement;
use crate::pg::catalog::unsharded;
use crate::pg::copy::{CopyInput, Load, Router, Statement};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::node::{NodeList, NodeRef};
use crate::pg::partition::Routing;
use crate::pg::{check_for_interrupts, server};

/// Executes a COPY into a hypertable, and returns the number of rows. `None` leaves it to PostgreSQL, which also reports all
/// errors about privileges and options.
pub fn execute(statement: &Statement) -> Option<u64> {
    if !statement.may_read() {
        return None;
    }
    let open = statement.open()?;
    let table = open.rel();
    // A dump of one node's own shards has an empty COPY for the unsharded tables of the others.
    if table.is_partitioned() || unsharded::is_remote(table.oid()) && !clients::is_restore() {
        placement::check_copy(table.oid(), None).unwrap_or_else(|error| error.raise());
    }
    let column = Definition::of(table)?.column;
    let columns = statement.columns(table);
    let parse = statement.parse_state(table, &columns);
    // SAFETY: the result is null or a list of expressions in the statement's memory.
    let filter = statement.has_text_input().then(|| unsafe { NodeList::new(parse.condition(statement)) });
    let filter = filter.unwrap_or(NodeList::EMPTY);
    let is_input =
        |number| table.descriptor().attributes().iter().any(|it| it.attnum == number && it.attgenerated == 0);
    if filter.node().is_some_and(|filter| !filter.column_numbers(1).all(is_input)) {
        return None;
    }
    if columns.is_empty() || !statement.reads_rows() || table.has_policies() || !parse.is_permitted() {
        return None;
    }
    server::forbid_if_read_only(c"COPY FROM");
    // SAFETY: `open` and `parse` are dropped after `input.end()`.
    let mut input = unsafe { CopyInput::begin(statement, table, &parse, columns.len()) };
    let may_buffer = !input.has_volatile_defaults() && !filter.node().is_some_and(NodeRef::is_volatile);
    // SAFETY: `open` and `parse` are dropped after `load.end()`.
    let mut load = unsafe { Load::begin(table, &parse, statement.command(), may_buffer) };
    // SAFETY: the condition was analyzed for this table.
    unsafe { load.set_filter(filter) };
    let mut gate = Gate::by(load.routing(), column);
    let mut queue = load.queue();
    input.in_context(|input| {
        let mut has_more = true;
        while has_more && load.read_matching(input) {
            check_for_interrupts();
            // SAFETY: the value is read from the gate's time column of the current row.
            let should_read_ahead =
                load.value(gate.column()).is_some_and(|time| unsafe { gate.should_read_ahead(time) });
            match queue.as_mut().filter(|_| should_read_ahead) {
                Some(queue) => has_more = store_with_next(&mut gate, &mut load, input, queue),
                None => gate.store(&mut load, input),
            }
        }
        load.forget_batches(input);
    });
    queue.into_iter().for_each(RowQueue::end);
    let rows = load.end(gate.routing);
    input.end();
    Some(rows)
}

/// Stores the current row and reads ahead, so that several chunks are created at once; false at the end of the input.
fn store_with_next(gate: &mut Gate, load: &mut Load, input: &mut CopyInput, queue: &mut RowQueue) -> bool {
    load.forget_batches(input);
    let mut lines = Vec::new();
    let has_more = loop {
        check_for_interrupts();
        load.enqueue(queue);
        lines.push(input.place().0);
        // SAFETY: the value is read from the gate's time column of the current row.
        if !unsafe { gate.read_ahead(load.value(gate.column()), lines.len()) } {
            break true;
        }
        if !load.read_matching(input) {
            break false;
        }
    };
    input.at_line(lines[0], |_| gate.create_pending());
    for line in lines {
        check_for_interrupts();
        load.dequeue(queue);
        input.at_line(line, |input| gate.store(load, input));
    }
    has_more
}

/// The tuple router for a load into any partitioned table.
pub fn router(load: &Load) -> Box<dyn Router> {
    let routing = load.routing();
    match Definition::of(routing.table()) {
        Some(definition) => Box::new(Gate::by(routing, definition.column)),
        None => Box::new(routing),
    }
}

impl Router for Gate {
    #[inline]
    fn store(&mut self, load: &mut Load, input: &mut CopyInput) {
        match load.value(self.column()) {
            // A NOT NULL violation is a clearer error than a missing partition.
            None => load.check(),
            // SAFETY: the value is read from the gate's time column of the current row.
            Some(time) => unsafe {
                if !self.is_in_last_chunk(time) && self.lacks_chunk(time) {
                    load.forget_batches(input);
                    self.create_chunk(time);
                }
            },
        }
        load.store(&self.routing, input);
    }

    fn end(self: Box<Self>) -> Routing {
        self.routing
    }
}
