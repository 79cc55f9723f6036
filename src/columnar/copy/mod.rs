//! Parallel COPY FROM (docs/internals/storage.md, "Writing").
//!
//! The leader reads the input with PostgreSQL's code and starts serially: the first rows go to the row store and the
//! next into small stripes. The rest is dispatched to workers, which encode stripes.

mod batch;
mod indexing;
mod leader;
mod message;
mod output;
mod sys;
mod worker;

use super::am;
use super::change_log;
use super::write::{insert, ordering, route, write_buffer};
use crate::columnar::settings;
use crate::columnar::store::slot::TableSlot;
use crate::pg::copy::{self, CopyInput, RowTarget, Statement};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::AttrNumber;
use crate::pg::server::shmem;
use crate::pg::transaction::ids::Cid;
use crate::pg::{Rel, check_for_interrupts, parallel};
use sys::safety;

/// Executes a COPY into a columnar table that can use workers, and returns the number of rows. `None` leaves it to
/// PostgreSQL, which also reports all errors about privileges, tables and options.
pub fn execute(statement: &Statement) -> Option<u64> {
    if !shmem::is_preloaded() || !parallel::is_possible() || !statement.may_read() {
        return None;
    }
    let open = statement.open()?;
    let table = open.rel();
    if !am::is_columnar(table) || !safety::is_plain(table) || !statement.reads_lines() {
        return None;
    }
    let columns = statement.columns(table);
    let orders = ordering::sort_keys(table).into_iter().map(|key| key.operator);
    let safe =
        safety::types_are_safe(table, &columns) && safety::checks_are_safe(table) && safety::orders_are_safe(orders);
    if columns.is_empty() || !safe {
        return None;
    }
    let parse = statement.parse_state(table, &columns);
    parse.is_permitted().then(|| fill(statement, table, &columns, &parse))
}

/// Whether parallel COPY is enabled.
pub fn is_wanted() -> bool {
    settings::copy_workers() > 0
}

fn fill(statement: &Statement, table: Rel, columns: &[AttrNumber], parse: &copy::ParseState) -> u64 {
    // SAFETY: the table and the parse state outlive this function, which ends both values.
    let (mut input, mut target) =
        unsafe { (CopyInput::begin(statement, table, parse, columns.len()), RowTarget::new(table, parse)) };
    let cid = Cid(statement.command());
    let mut rows = 0;
    let mut may_share = input.has_lines() || input.batches().is_some();
    loop {
        check_for_interrupts();
        if may_share && route::stripes_filled(table, cid) >= write_buffer::FIRST_STRIPES {
            may_share = false;
            // Workers cannot see write buffers, which cannot be flushed in parallel mode.
            write_buffer::flush_all();
            if let Some(loaded) = leader::load(table, columns, &mut input, target.is_constrained(), rows, cid) {
                rows += loaded.rows;
                change_log::loaded(table, &loaded.stripes).or_raise();
                if target.is_indexed() {
                    indexing::index(table, &mut target, &loaded.stripes).or_raise();
                }
                break;
            }
        }
        if !input.next_row(&mut target) {
            break;
        }
        // SAFETY: `next_row` has stored a row of the table in the slot, and the insertion sets its TID.
        unsafe {
            let slot = TableSlot::of(target.slot());
            insert::insert(table, &[slot], cid);
            change_log::inserted(table, &[slot]);
            target.index(target.slot());
        }
        rows += 1;
        input.report_rows(rows);
    }
    write_buffer::flush_current();
    target.end();
    input.end();
    rows
}
