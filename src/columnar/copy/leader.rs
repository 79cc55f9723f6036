//! The parallel COPY leader: reads and dispatches lines, allocates row numbers, and writes the stripes that workers
//! return.
//!
//! It never blocks on a single worker: unsent data stays in an outbox, and when idle it waits for any worker. It writes
//! one stripe at a time to keep each contiguous, while other workers wait on their queues.

use super::batch::{Batch, TooLarge};
use super::output::{Event, Output};
use super::sys::deferred;
use super::sys::shared::{self, Link, Task};
use super::{message, worker};
use crate::columnar::settings;
use crate::columnar::store::Store;
use crate::columnar::write::options::Options;
use crate::columnar::write::reservation;
use crate::monitor::counters::{self, Counter};
use crate::pg::access::heap;
use crate::pg::copy::CopyInput;
use crate::pg::error::capture::Caught;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::parallel::{self, Received, Sent, Workers};
use crate::pg::pg_sys::AttrNumber;
use crate::pg::transaction::ids::Cid;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::StripeMeta;
use orochi_formats::datums;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Minimum stripe memory per worker. With less, fewer workers start, because small stripes are slow to read.
const MIN_WORKER_MEMORY: usize = 8 << 20;

/// Limits how long a slow input delays a batch, and with it the workers' errors.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(100);

/// The result of a parallel load.
pub struct Loaded {
    pub rows: u64,
    /// The stripes that hold the rows.
    pub stripes: Vec<StripeMeta>,
}

/// Loads the rest of the input with workers, without index entries. Returns `None` before reading anything if no worker
/// is available. `before` rows have been loaded so far. The transaction must have an id.
pub fn load(
    table: Rel,
    columns: &[AttrNumber],
    input: &mut CopyInput,
    constrained: bool,
    before: u64,
    cid: Cid,
) -> Option<Loaded> {
    // A missing storage relation cannot be created in parallel mode.
    let store = Store::open_for_write(table);
    let memory = settings::write_buffer_bytes();
    let wanted = settings::copy_workers().min(parallel::max_workers()).min(memory / MIN_WORKER_MEMORY).max(1);
    let stripe_bytes = memory / wanted;
    let task = Task { table: table.oid(), columns: columns.to_vec(), stripe_bytes };
    let (mut workers, mut links) = shared::prepare(worker::FUNCTION, wanted, &task);
    let launched = workers.launch();
    links.truncate(launched);
    if launched == 0 {
        workers.finish();
        return None;
    }
    pgrx::debug1!("COPY into columnar table \"{}\" uses {launched} parallel workers", table.name());
    counters::add(Counter::CopyWorkersStarted, launched as u64);
    links.iter().enumerate().for_each(|(index, link)| workers.bind(index, &link.sender, &link.receiver));
    let blocks = reservation::whole_stripe(Options::of(table).stripe_row_limit());
    let mut leader = Leader {
        output: Output::new(store, cid),
        worker_states: links.into_iter().map(WorkerState::new).collect(),
        workers,
        writing: None,
        turn: 0,
        run: Run::default(),
        longest: Run { rows: Options::of(table).stripe_row_limit(), bytes: stripe_bytes },
        rest: Some(Vec::new()),
        sent: 0,
        blocks,
        constrained,
        failed: None,
        own_error: None,
    };
    leader.run(input, before);
    Some(leader.finish(table))
}

/// A worker as the leader sees it.
struct WorkerState {
    link: Link,
    /// Unsent messages. The first may be partly sent.
    outbox: VecDeque<Vec<u8>>,
    /// The end marker has been queued.
    ended: bool,
    /// It has sent its last message.
    done: bool,
}

impl WorkerState {
    fn new(link: Link) -> Self {
        Self { link, outbox: VecDeque::new(), ended: false, done: false }
    }
}

/// Consecutive rows for one worker.
#[derive(Clone, Copy, Default)]
struct Run {
    rows: u32,
    bytes: usize,
}

struct Leader<'r> {
    workers: Workers,
    worker_states: Vec<WorkerState>,
    output: Output<'r>,
    /// The worker whose stripe is being written.
    writing: Option<usize>,
    /// The worker that receives the current run.
    turn: usize,
    run: Run,
    /// A run is as long as a stripe, because consecutive rows compress better. One run per worker may be queued in memory.
    longest: Run,
    /// Memory for the next batch; `None` at the end of the input.
    rest: Option<Vec<u8>>,
    /// Rows that have been dispatched.
    sent: u64,
    /// Virtual blocks per reservation.
    blocks: u32,
    constrained: bool,
    /// The earliest invalid line that a worker has reported, and that worker.
    failed: Option<(u64, usize)>,
    /// The leader's own error, in a line after all dispatched ones.
    own_error: Option<Caught>,
}

impl Leader<'_> {
    fn run(&mut self, input: &mut CopyInput, before: u64) {
        while !self.worker_states.iter().all(|worker_state| worker_state.done) {
            check_for_interrupts();
            let mut idle = true;
            idle &= !self.allocate_numbers();
            idle &= !self.collect();
            idle &= !self.send();
            idle &= !self.dispatch(input);
            if idle {
                parallel::wait();
            } else {
                input.report_rows(before + self.output.rows);
            }
        }
        if let Some((_, index)) = self.failed {
            self.raise_error_of(index);
        }
        if let Some(error) = self.own_error.take() {
            error.rethrow();
        }
    }

    /// Allocates row numbers for waiting workers; true if there were any.
    fn allocate_numbers(&mut self) -> bool {
        let mut any = false;
        for worker_state in self.worker_states.iter().filter(|worker_state| worker_state.link.numbers.are_wanted()) {
            let (first, last) = self.output.reserve(self.blocks);
            worker_state.link.numbers.give(first, last);
            worker_state.link.sender.wake();
            any = true;
        }
        any
    }

    /// Receives a message from each worker, or from the one whose stripe is being written; true if there was one.
    fn collect(&mut self) -> bool {
        let mut any = false;
        for index in 0..self.worker_states.len() {
            if self.worker_states[index].done || self.writing.is_some_and(|writing| writing != index) {
                continue;
            }
            let event = match self.worker_states[index].link.receiver.try_receive() {
                Received::Nothing => continue,
                Received::Detached => self.raise_lost(),
                Received::Message(message) => self.output.take(message),
            };
            any = true;
            match event.or_raise() {
                Event::Bytes => self.writing = Some(index),
                Event::Stripe => self.writing = None,
                Event::Done => self.worker_states[index].done = true,
                Event::Failed(line) => self.fail(index, line),
            }
        }
        any
    }

    /// Flushes the outboxes without blocking; true if a message was sent.
    fn send(&mut self) -> bool {
        let mut any = false;
        for index in 0..self.worker_states.len() {
            let worker_state = &mut self.worker_states[index];
            while let Some(message) = worker_state.outbox.front() {
                match worker_state.link.sender.try_send(message) {
                    Sent::WouldBlock => break,
                    Sent::Yes => {
                        let memory = worker_state.outbox.pop_front();
                        if let (Some(rest), Some(memory)) = (&mut self.rest, memory)
                            && rest.capacity() == 0
                        {
                            *rest = memory;
                        }
                        any = true;
                    }
                    Sent::Detached => self.raise_lost(),
                }
            }
        }
        any
    }

    /// Reads a batch for the current worker, or queues the end markers; true if it made progress.
    fn dispatch(&mut self, input: &mut CopyInput) -> bool {
        let Some(memory) = &mut self.rest else { return self.end_all() };
        if self.run.rows >= self.longest.rows || self.run.bytes >= self.longest.bytes {
            let count = self.worker_states.len();
            let mut others = (1..=count).map(|step| (self.turn + step) % count);
            // A worker with unsent messages is busy.
            let Some(next) = others.find(|index| self.worker_states[*index].outbox.is_empty()) else { return false };
            (self.turn, self.run) = (next, Run::default());
        }
        let (mut memory, most) = (std::mem::take(memory), self.longest.rows - self.run.rows);
        let (has_more, rows, message) = if let Some(batches) = input.batches() {
            memory.clear();
            memory.resize(datums::ALIGNMENT, message::DATUMS);
            let rows = batches.encode(most, &mut memory);
            memory.shrink_to(2 * memory.len());
            (Ok(rows > 0), rows, memory)
        } else {
            let mut batch = Batch::new(message::ROWS, memory);
            (deferred::catch(|| fill(&mut batch, input, self.constrained, most)), batch.rows(), batch.into_message())
        };
        match has_more {
            Ok(true) => {}
            Ok(false) => self.rest = None,
            Err(error) => {
                self.own_error = Some(error);
                self.abort_load();
            }
        }
        self.sent += u64::from(rows);
        self.run.rows += rows;
        if rows > 0 {
            self.run.bytes += message.len();
            self.worker_states[self.turn].outbox.push_back(message);
        }
        true
    }

    /// Queues the missing end markers; true if there were any.
    fn end_all(&mut self) -> bool {
        let mut any = false;
        for worker_state in self.worker_states.iter_mut().filter(|worker_state| !worker_state.ended) {
            worker_state.outbox.push_back(vec![message::END]);
            worker_state.ended = true;
            any = true;
        }
        any
    }

    /// Records a worker's invalid line, and stops reading.
    fn fail(&mut self, index: usize, line: u64) {
        self.failed = Some(self.failed.map_or((line, index), |first| first.min((line, index))));
        self.worker_states[index].ended = true;
        self.worker_states[index].done = true;
        self.abort_load();
    }

    /// Stops reading and writing. Dispatched lines are still checked, because an earlier one may be invalid too.
    fn abort_load(&mut self) {
        self.rest = None;
        self.output.discards = true;
    }

    /// Lets a worker raise the error that it has found.
    fn raise_error_of(&mut self, index: usize) -> ! {
        let worker_state = &mut self.worker_states[index];
        // A partly sent message must be completed first.
        for message in worker_state.outbox.pop_front().into_iter().chain([vec![message::RAISE]]) {
            while worker_state.link.sender.try_send(&message) == Sent::WouldBlock {
                parallel::wait();
            }
        }
        while !matches!(worker_state.link.receiver.try_receive(), Received::Detached) {
            parallel::wait();
        }
        self.raise_lost()
    }

    /// Reports a worker that exited before its last message.
    fn raise_lost(&self) -> ! {
        self.workers.raise_errors();
        OrochiError::Internal("parallel COPY worker exited unexpectedly".into()).raise()
    }

    /// Stops the workers and releases their reservations.
    fn finish(self, table: Rel) -> Loaded {
        self.workers.finish();
        let rows = self.output.rows;
        if rows != self.sent {
            let what = format!("parallel COPY workers wrote {rows} rows, expected {}", self.sent);
            OrochiError::Internal(what).raise();
        }
        let stripes = self.output.release();
        table.count_inserted(rows);
        heap::check_serializable_write(table, None);
        counters::add(Counter::RowsInsertedStripe, rows);
        Loaded { rows, stripes }
    }
}

/// Adds up to `most` lines to a batch, until it is full or [`MAX_BATCH_DELAY`] has passed; false at the end of the input.
fn fill(batch: &mut Batch, input: &mut CopyInput, constrained: bool, most: u32) -> bool {
    let columns = input.columns();
    let start = Instant::now();
    input.tidy();
    while batch.rows() < most && !batch.is_full() && start.elapsed() < MAX_BATCH_DELAY {
        check_for_interrupts();
        let Some(line) = input.next_line() else { return false };
        // Only errors about a row as a whole show the line's text.
        let pushed = if constrained || line.len() != columns {
            line.with_text(|text| batch.push(line.number, Some(text), line.fields()))
        } else {
            batch.push(line.number, None, line.fields())
        };
        pushed.map_err(out_of_memory).or_raise();
    }
    true
}

fn out_of_memory(TooLarge(bytes): TooLarge) -> OrochiError {
    OrochiError::OutOfMemory { detail: format!("Failed to allocate {bytes} bytes for an input line.") }
}
