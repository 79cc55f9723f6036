//! COPY FROM into a hypertable.
//!
//! PostgreSQL's COPY finds partitions by itself, and there is no place in it from which a missing one could be made. So this is another one, which uses
//! its parts.

use super::definition::Definition;
use super::guard::gate::Gate;
use crate::pg::copy::{CopyInput, Load, Router, Statement};
use crate::pg::partition::Routing;
use crate::pg::server;

/// Executes a COPY that fills a hypertable, and returns the number of rows. `None` if it is left to PostgreSQL: so are all errors about rights and
/// options.
pub fn execute(statement: &Statement) -> Option<u64> {
    if !statement.may_read() {
        return None;
    }
    let open = statement.open()?;
    let table = open.rel();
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
    input.in_context(|input| {
        while load.read(input) {
            pgrx::check_for_interrupts!();
            gate.store(&mut load, input);
        }
        load.forget_batches(input);
    });
    let rows = load.end(gate.routing);
    input.end();
    Some(rows)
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
