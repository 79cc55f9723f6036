//! A parallel COPY worker: parses fields into rows and encodes them as stripes.

use super::sys::deferred;
use super::sys::shared::{self, Link, Numbers, Task};
use super::{batch, message};
use crate::columnar::store::slot::TableSlot;
use crate::columnar::write::options::Options;
use crate::columnar::write::stripe_builder::StripeBuilder;
use crate::columnar::write::write_buffer::writer_error;
use crate::pg::copy::{Converter, InputPosition, RowTarget};
use crate::pg::error::OrochiError;
use crate::pg::parallel::{self, Receiver, Sender};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts, pg_sys};
use orochi_encoding::{Finished, Limits};
use orochi_formats::datums;
use pgrx::pg_guard;

/// Name under which PostgreSQL finds [`orochi_copy_worker`].
pub const FUNCTION: &std::ffi::CStr = c"orochi_copy_worker";

/// The entry point of a parallel COPY worker.
///
/// # Safety
/// PostgreSQL calls it in a worker that `copy::prepare` has prepared.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn orochi_copy_worker(segment: *mut pg_sys::dsm_segment, toc: *mut pg_sys::shm_toc) {
    // SAFETY: PostgreSQL has attached the segment and table of contents that `copy::prepare` filled.
    let (task, link) = unsafe { shared::join(segment, toc) };
    work(&task, link);
}

fn work(task: &Task, link: Link) {
    let open = OpenRel::table(task.table, LockMode::AccessShare);
    let table = open.rel();
    // SAFETY: the table and the current memory context outlive both values.
    let (converter, target) =
        unsafe { (Converter::new(table, &task.columns), RowTarget::for_worker(table, &task.columns)) };
    let mut place = InputPosition::new(table.c_name());
    place.enter();
    let options = Options::of(table);
    let limits = Limits { stripe_bytes: task.stripe_bytes, ..Limits::default() };
    let mut worker = Worker { table, options, limits, converter, target, building: None };
    let Link { receiver: mut rows, sender, numbers } = link;
    let mut results = Results { sender, numbers };
    if let Err(error) = deferred::catch(|| worker.run(&mut rows, &mut place, &mut results)) {
        results.deliver(&[message::FAILED], &place.line().to_le_bytes());
        wait_for_verdict(&mut rows);
        error.rethrow();
    }
    results.deliver(&[message::DONE], &[]);
    place.leave();
    worker.target.end();
}

/// Waits until the leader confirms that no earlier line is invalid. Otherwise the leader terminates this process.
fn wait_for_verdict(rows: &mut Receiver) {
    while rows.receive().is_some_and(|message| message.first() != Some(&message::RAISE)) {}
}

fn lost() -> ! {
    OrochiError::Internal("parallel COPY worker lost its connection to the leader".into()).raise()
}

/// A stripe under construction, with its reserved row numbers.
struct PendingStripe {
    builder: StripeBuilder,
    next: u64,
    last: u64,
}

struct Worker<'r> {
    table: Rel<'r>,
    options: Options,
    limits: Limits,
    converter: Converter,
    target: RowTarget<'r>,
    building: Option<PendingStripe>,
}

impl Worker<'_> {
    /// Processes messages until the end marker.
    fn run(&mut self, rows: &mut Receiver, place: &mut InputPosition, results: &mut Results) {
        loop {
            let Some(message) = rows.receive() else { lost() };
            match message.split_first() {
                Some((&message::ROWS, lines)) => self.take(lines, place, results),
                Some((&message::DATUMS, _))
                    if let Some(batch) = datums::Batch::decode(&message[datums::ALIGNMENT..]) =>
                {
                    self.take_datums(&batch, place, results);
                }
                Some((&message::END, _)) => break,
                _ => OrochiError::Internal("parallel COPY worker received an unrecognized message type".into()).raise(),
            }
        }
        if let Some(building) = self.building.take() {
            self.send(building, results);
        }
    }

    /// Puts the lines of a message into stripes.
    fn take(&mut self, lines: &[u8], place: &mut InputPosition, results: &mut Results) {
        for row in batch::rows(lines) {
            check_for_interrupts();
            place.set(row.line, row.text);
            self.converter.convert(row.fields, place, &mut self.target);
            self.push(results);
        }
        // The message buffer is reused.
        place.forget_text();
    }

    fn take_datums(&mut self, batch: &datums::Batch, place: &mut InputPosition, results: &mut Results) {
        place.begin_batch(batch);
        for row in 0..batch.rows {
            check_for_interrupts();
            // SAFETY: the leader has read the batch for the task's columns.
            unsafe { self.converter.convert_datums(batch, row, place, &mut self.target) };
            self.push(results);
        }
    }

    fn begin(&self, results: &mut Results) -> PendingStripe {
        let (next, last) = results.request_numbers();
        let builder = StripeBuilder::new(self.table, &self.options, self.limits)
            .unwrap_or_else(|error| writer_error(self.table, &error).raise());
        PendingStripe { builder, next, last }
    }

    /// Adds the row in the slot, and sends the stripe if it is complete.
    fn push(&mut self, results: &mut Results) {
        let building = match &mut self.building {
            Some(building) => building,
            None => self.building.insert(self.begin(results)),
        };
        // SAFETY: the converter has just stored a row of the table in the slot.
        let pushed = building.builder.push(building.next, unsafe { TableSlot::of(self.target.slot()) });
        pushed.unwrap_or_else(|error| writer_error(self.table, &error).raise());
        building.next += 1;
        let is_complete =
            building.next > building.last || building.builder.should_flush(self.options.stripe_row_limit());
        if is_complete && let Some(building) = self.building.take() {
            self.send(building, results);
        }
    }

    /// Completes a stripe and sends it.
    fn send(&self, building: PendingStripe, results: &mut Results) {
        let built = building.builder.finish().unwrap_or_else(|error| writer_error(self.table, &error).raise());
        let Finished { pieces, summary } = built.finished;
        for piece in pieces {
            piece.chunks(message::CHUNK).for_each(|chunk| results.deliver(&[message::BYTES], chunk));
        }
        results.deliver(&[message::STRIPE], &message::encode(&summary));
    }
}

/// The channel to the leader.
struct Results {
    sender: Sender,
    numbers: Numbers,
}

impl Results {
    fn deliver(&mut self, head: &[u8], body: &[u8]) {
        if !self.sender.send(head, body) {
            lost();
        }
    }

    /// Asks the leader for row numbers and waits for them.
    fn request_numbers(&mut self) -> (u64, u64) {
        self.numbers.ask();
        self.sender.wake();
        loop {
            if let Some(interval) = self.numbers.take() {
                return interval;
            }
            parallel::wait();
        }
    }
}
