//! COPY FROM into a hypertable.
//!
//! PostgreSQL's COPY has no hook in tuple routing from which a missing partition could be created, so this module
//! reimplements it from its components.

use super::definition::Definition;
use super::guard::gate::Gate;
use crate::cluster::placement;
use crate::pg::catalog::unsharded;
use crate::pg::copy::{CopyInput, Load, Router, Statement};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::partition::Routing;
use crate::pg::{check_for_interrupts, server};

/// Executes a COPY that fills a hypertable, and returns the number of rows. `None` if it is left to PostgreSQL: so are all errors about rights and
/// options.
pub fn execute(statement: &Statement) -> Option<u64> {
    if !statement.may_read() {
        return None;
    }
    let open = statement.open()?;
    let table = open.rel();
    // A dump of one node's own shards has an empty COPY for the unsharded tables of the others.
    if table.is_partitioned() || unsharded::is_remote(table.oid()) && !server::restored::has_dump_settings() {
        placement::check_copy(table.oid(), None).unwrap_or_else(|error| error.raise());
    }
    let column = Definition::of(table)?.column;
    let columns = statement.columns(table);
    let parse = statement.parse_state(table, &columns);
    if columns.is_empty() || !statement.reads_rows() || table.has_policies() || !parse.is_permitted() {
        return None;
    }
    server::forbid_if_read_only(c"COPY FROM");
    // SAFETY: the table and the parse state live until the end.
    let mut input = unsafe { CopyInput::begin(statement, table, &parse, columns.len()) };
    // SAFETY: both live until the end.
    let mut load = unsafe { Load::begin(table, &parse, statement.command(), !input.has_volatile_defaults()) };
    let mut gate = Gate::by(load.routing(), column);
    let mut queue = load.queue();
    input.in_context(|input| {
        let mut has_more = true;
        while has_more && load.read(input) {
            check_for_interrupts();
            // SAFETY: a value of the time column.
            let looks_ahead = load.value(gate.column()).is_some_and(|time| unsafe { gate.looks_ahead(time) });
            match queue.as_mut().filter(|_| looks_ahead) {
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

/// Stores the row that was read last and some more, whose chunks are made together; false if the input has ended.
fn store_with_next(gate: &mut Gate, load: &mut Load, input: &mut CopyInput, queue: &mut RowQueue) -> bool {
    load.forget_batches(input);
    let mut lines = Vec::new();
    let has_more = loop {
        check_for_interrupts();
        load.put_off(queue);
        lines.push(input.place().0);
        // SAFETY: a value of the time column.
        if !unsafe { gate.foresee(load.value(gate.column()), lines.len()) } {
            break true;
        }
        if !load.read(input) {
            break false;
        }
    };
    input.at_line(lines[0], |_| gate.provide_foreseen());
    for line in lines {
        check_for_interrupts();
        load.take_up(queue);
        input.at_line(line, |input| gate.store(load, input));
    }
    has_more
}

/// What finds the partitions for the rows of a load into any partitioned table.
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
            // There will be no chunk for it; that a value is missing says more.
            None => load.check(),
            // SAFETY: a value of the time column.
            Some(time) => unsafe {
                if !self.knows(time) && self.misses(time) {
                    load.forget_batches(input);
                    self.provide(time);
                }
            },
        }
        load.store(&self.routing, input);
    }

    fn end(self: Box<Self>) -> Routing {
        self.routing
    }
}
