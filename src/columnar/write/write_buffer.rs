//! Buffers the rows of bulk writes until they are flushed as a stripe (docs/internals/storage.md, "Writing").
//!
//! A buffer belongs to one table, subtransaction and command. Its row number range is published as a reservation in the
//! storage relation before first use. If a nested subtransaction reads the rows, the stripe is flushed under that
//! subtransaction's ID and also kept in memory, so that it can be written again if the subtransaction aborts.

use super::options::Options;
use super::reservation::{self, Interval};
use super::route;
use super::stripe_builder::StripeBuilder;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::slot::TableSlot;
use crate::columnar::store::{Store, activity};
use crate::columnar::{settings, stripe};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::heap;
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::ids::{Cid, SubXid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, Rel};
use orochi_encoding::{EncodingError, Finished, Limits};
use std::cell::RefCell;
use std::rc::Rc;

/// Virtual blocks of the first reservations of a statement; later ones hold a whole stripe.
const FIRST_RESERVATIONS: [u32; 2] = [16, 64];
/// Rows between two checks of the memory budget.
const BUDGET_EVERY: usize = 64;

enum Content {
    Filling(Box<StripeBuilder>),
    /// Complete; `written_in` is the subtransaction under which it was written, if it was.
    Finished {
        stripe: Rc<Finished>,
        written_in: Option<SubXid>,
    },
    /// It could not be completed, so its transaction must not commit.
    Failed,
}

struct Buffer {
    table: Oid,
    file: FileId,
    owner: SubXid,
    cid: Cid,
    next: u64,
    last: u64,
    first: u64,
    reservation: Tid,
    row_limit: u32,
    content: Content,
}

thread_local! {
    static BUFFERS: RefCell<Vec<Buffer>> = const { RefCell::new(Vec::new()) };
}

/// Turns an error of the writer into one for the user.
pub fn writer_error(table: Rel, error: &EncodingError) -> OrochiError {
    match error {
        EncodingError::OutOfMemory { bytes } => OrochiError::OutOfMemory {
            detail: format!("Failed to allocate {bytes} bytes for a stripe of columnar table \"{}\".", table.name()),
        },
        EncodingError::Compress { .. } => OrochiError::OutOfMemory {
            detail: format!("Failed while compressing a stripe of columnar table \"{}\".", table.name()),
        },
        other => {
            OrochiError::Internal(format!("could not write a stripe of columnar table \"{}\": {other}", table.name()))
        }
    }
}

/// Appends some of the rows, at least one. `stripes_before` is the number of stripes that the statement has written to the table.
pub fn push(table: Rel, slots: &[TableSlot], cid: Cid, stripes_before: usize) -> Pushed {
    append(table, filling(table, cid, stripes_before), |builder, first, room| {
        let mut count = 0;
        for slot in slots.iter().take(room.min(BUDGET_EVERY)) {
            if count > 0 && builder.should_flush(u32::MAX) {
                break;
            }
            builder.push(first + count as u64, *slot)?;
            count += 1;
        }
        Ok(count)
    })
}

/// Appends rows to a command's buffer, if it has one.
pub fn extend(table: Rel, cid: Cid, fill: impl Fill) -> Option<Pushed> {
    position(table, cid).map(|position| append(table, position, fill))
}

/// Gets a builder, the next row number and the most rows to append. Returns how many it has appended.
pub trait Fill: FnOnce(&mut StripeBuilder, u64, usize) -> Result<usize, EncodingError> {}
impl<F: FnOnce(&mut StripeBuilder, u64, usize) -> Result<usize, EncodingError>> Fill for F {}

/// Reserves row numbers ahead of [`push`]. The next call must be that or [`cancel_reservation`].
pub fn reserve(table: Rel, cid: Cid, stripes_before: usize) {
    filling(table, cid, stripes_before);
}

/// Drops an empty buffer. The mover removes its reservation.
pub fn cancel_reservation(table: Rel, cid: Cid) {
    BUFFERS.with_borrow_mut(|buffers| buffers.retain(|b| b.file != table.file() || b.cid != cid || b.next > b.first));
}

/// The number that a command's next row gets, if numbers are reserved for it.
pub fn reserved_number(table: Rel, cid: Cid) -> Option<RowNumber> {
    position(table, cid).map(|position| BUFFERS.with_borrow(|buffers| RowNumber(buffers[position].next)))
}

/// The position of the buffer that takes a command's rows.
fn filling(table: Rel, cid: Cid, stripes_before: usize) -> usize {
    position(table, cid).unwrap_or_else(|| begin(table, cid, SubXid::current(), stripes_before))
}

fn position(table: Rel, cid: Cid) -> Option<usize> {
    let (owner, file) = (SubXid::current(), table.file());
    BUFFERS.with_borrow(|buffers| {
        buffers.iter().position(|b| {
            b.file == file && b.owner == owner && b.cid == cid && matches!(b.content, Content::Filling(_))
        })
    })
}

/// The result of [`push`].
pub struct Pushed {
    /// The number of the first; the others follow.
    pub first: RowNumber,
    /// How many rows were appended.
    pub count: usize,
    /// Whether their stripe is complete.
    pub closed: bool,
}

/// The number of a statement's initial, smaller stripes.
pub const FIRST_STRIPES: usize = FIRST_RESERVATIONS.len();

/// Reserves an interval and starts a buffer for it; returns its position.
fn begin(table: Rel, cid: Cid, owner: SubXid, stripes_before: usize) -> usize {
    activity::touch();
    let store = Store::open_for_write(table);
    let options = Options::of(table);
    let whole = reservation::whole_stripe(options.stripe_row_limit());
    let blocks = FIRST_RESERVATIONS.get(stripes_before).copied().unwrap_or(whole).min(whole);
    let Interval { first, last, reservation } = reservation::reserve(&store, blocks, cid);
    let limits = Limits { stripe_bytes: settings::write_buffer_bytes(), ..Limits::default() };
    let builder = StripeBuilder::new(table, &options, limits).unwrap_or_else(|e| writer_error(table, &e).raise());
    BUFFERS.with_borrow_mut(|buffers| {
        buffers.push(Buffer {
            table: table.oid(),
            file: table.file(),
            owner,
            cid,
            next: first,
            first,
            last,
            reservation,
            row_limit: options.stripe_row_limit(),
            content: Content::Filling(Box::new(builder)),
        });
        buffers.len() - 1
    })
}

/// Appends rows, and flushes the buffer if it is then full.
fn append(table: Rel, position: usize, fill: impl Fill) -> Pushed {
    let outcome = BUFFERS.with_borrow_mut(|buffers| {
        let buffer = &mut buffers[position];
        let first = RowNumber(buffer.next);
        let Content::Filling(builder) = &mut buffer.content else {
            return Ok((Pushed { first, count: 0, closed: true }, 0));
        };
        let room = (buffer.last - buffer.next + 1).min((buffer.row_limit - builder.rows()).into());
        match fill(builder, buffer.next, room as usize) {
            Ok(count) => {
                buffer.next += count as u64;
                let closed = buffer.next > buffer.last || builder.should_flush(buffer.row_limit);
                Ok((Pushed { first, count, closed }, builder.rows()))
            }
            Err(error) => {
                buffer.content = Content::Failed;
                Err(error)
            }
        }
    });
    let (pushed, rows) = outcome.unwrap_or_else(|error| writer_error(table, &error).raise());
    if pushed.closed {
        flush_at(position, table);
    } else if rows as usize % BUDGET_EVERY < pushed.count {
        enforce_budget();
    }
    pushed
}

/// Writes the largest buffers of this subtransaction while all buffers together exceed the budget.
fn enforce_budget() {
    let limit = settings::write_buffer_bytes();
    let owner = SubXid::current();
    loop {
        let largest = BUFFERS.with_borrow(|buffers| {
            let memory = |b: &Buffer| match &b.content {
                Content::Filling(builder) => builder.memory(),
                Content::Finished { stripe, .. } => stripe.pieces.iter().map(Vec::len).sum(),
                Content::Failed => 0,
            };
            if buffers.iter().map(memory).sum::<usize>() <= limit {
                return None;
            }
            let own = buffers.iter().enumerate().filter(|(_, b)| b.owner == owner && memory(b) > 0);
            own.max_by_key(|(_, b)| memory(b)).map(|(i, b)| (i, b.table))
        });
        let Some((position, table)) = largest else { return };
        flush_opening(position, table);
    }
}

fn flush_opening(position: usize, table: Oid) {
    let open = OpenRel::table(table, LockMode::RowExclusive);
    flush_at(position, open.rel());
}

/// Writes a buffer's stripe under the current subtransaction, and drops the buffer if that owns it.
fn flush_at(position: usize, table: Rel) {
    let Some((finished, cid, reservation)) = finish(position, table) else { return };
    let store = Store::open_for_write(table);
    stripe::write(&store, &finished, cid);
    // This command inserted the reservation, so only a later one can delete it. Parallel mode forbids deletion; a
    // committed reservation is obsolete, and the mover removes it.
    if !state::in_parallel_mode() {
        heap::delete(store.relation(), reservation, cid.next(), None, true, false);
    }
    let current = SubXid::current();
    BUFFERS.with_borrow_mut(|buffers| {
        if buffers[position].owner == current {
            counters::add(Counter::RowsInsertedStripe, u64::from(finished.summary.row_count));
            buffers.swap_remove(position);
        } else {
            buffers[position].content = Content::Finished { stripe: finished.clone(), written_in: Some(current) };
        }
    });
}

type ToWrite = (Rc<Finished>, Cid, Tid);

/// Completes a buffer's stripe; `None` if it is already written. A sort may call functions that read tables, so the buffers are not held
/// meanwhile.
fn finish(position: usize, table: Rel) -> Option<ToWrite> {
    let content = BUFFERS.with_borrow_mut(|buffers| std::mem::replace(&mut buffers[position].content, Content::Failed));
    let stripe = match content {
        Content::Filling(builder) => match builder.finish() {
            Ok(built) => Rc::new(built.finished),
            Err(error) => writer_error(table, &error).raise(),
        },
        Content::Finished { stripe, written_in: None } => stripe,
        done @ Content::Finished { .. } => {
            BUFFERS.with_borrow_mut(|buffers| buffers[position].content = done);
            return None;
        }
        Content::Failed => writer_error(table, &EncodingError::WriterFailed).raise(),
    };
    BUFFERS.with_borrow_mut(|buffers| {
        let buffer = &mut buffers[position];
        buffer.content = Content::Finished { stripe: stripe.clone(), written_in: None };
        Some((stripe, buffer.cid, buffer.reservation))
    })
}

/// True if no buffer exists; the cheap test that hooks make.
#[inline]
pub fn is_empty() -> bool {
    BUFFERS.with_borrow(Vec::is_empty)
}

fn find(condition: impl Fn(&Buffer) -> bool) -> Option<(usize, Oid)> {
    BUFFERS.with_borrow(|buffers| {
        let unwritten = |b: &Buffer| !matches!(b.content, Content::Finished { written_in: Some(_), .. });
        buffers.iter().position(|b| unwritten(b) && condition(b)).map(|i| (i, buffers[i].table))
    })
}

/// Flushes all buffers of a table.
pub fn flush_table(table: Rel) {
    flush_for_snapshot(table, Snap::latest());
}

/// Flushes the buffers of a table that a snapshot may see.
pub fn flush_for_snapshot(table: Rel, snapshot: Snap) {
    if is_empty() {
        return;
    }
    let file = table.file();
    while let Some((position, _)) = find(|b| b.file == file && !snapshot.misses_command(b.cid)) {
        route::note_interruption(table);
        flush_at(position, table);
    }
}

/// Flushes the table's buffers if one holds the row.
pub fn flush_for_row(table: Rel, row: RowNumber) {
    if covers(table, row) {
        flush_table(table);
    }
}

/// Whether the row is buffered.
#[inline]
pub fn covers(table: Rel, row: RowNumber) -> bool {
    if is_empty() {
        return false;
    }
    let file = table.file();
    BUFFERS.with_borrow(|buffers| buffers.iter().any(|b| b.file == file && (b.first..b.next).contains(&row.0)))
}

/// Whether the row is buffered by a command that the snapshot does not see.
#[inline]
pub fn hides(table: Rel, row: RowNumber, snapshot: Snap) -> bool {
    let hides = |b: &Buffer| (b.first..b.next).contains(&row.0) && snapshot.misses_command(b.cid);
    BUFFERS.with_borrow(|buffers| buffers.iter().any(|b| hides(b) && b.file == table.file()))
}

/// Writes what a command of the current subtransaction has inserted.
pub fn flush_command(cid: impl Into<Cid>) {
    let cid = cid.into();
    let owner = SubXid::current();
    flush(|b| b.owner == owner && b.cid == cid);
}

/// Writes everything that belongs to the current subtransaction.
pub fn flush_current() {
    if is_empty() {
        return;
    }
    let owner = SubXid::current();
    flush(|b| b.owner == owner);
}

/// Flushes and drops the matching buffers.
fn flush(condition: impl Fn(&Buffer) -> bool) {
    while let Some((position, table)) = find(&condition) {
        flush_opening(position, table);
    }
    BUFFERS.with_borrow_mut(|buffers| buffers.retain(|b| !condition(b)));
}

/// Flushes all buffers, so that parallel workers see their rows.
pub fn flush_all() {
    while let Some((position, table)) = find(|_| true) {
        flush_opening(position, table);
    }
}

/// Transfers the stripes that a committed subtransaction wrote to its parent.
pub fn subtransaction_committed(id: SubXid, parent: SubXid) {
    BUFFERS.with_borrow_mut(|buffers| {
        for buffer in buffers.iter_mut() {
            if let Content::Finished { written_in: written_in @ Some(_), .. } = &mut buffer.content
                && *written_in == Some(id)
            {
                *written_in = Some(parent);
            }
        }
        buffers.retain(|b| !matches!(b.content, Content::Finished { written_in: Some(w), .. } if w == b.owner));
    });
}

/// Drops an aborted subtransaction's buffers, and marks the stripes that it wrote for others as unwritten.
pub fn subtransaction_aborted(id: SubXid) {
    stripe::note_change();
    BUFFERS.with_borrow_mut(|buffers| {
        buffers.retain(|b| b.owner != id);
        for buffer in buffers.iter_mut() {
            if let Content::Finished { written_in, .. } = &mut buffer.content
                && *written_in == Some(id)
            {
                *written_in = None;
            }
        }
    });
}

/// Drops the rows of a table that is being emptied.
pub fn discard(table: Rel) {
    let file = table.file();
    BUFFERS.with_borrow_mut(|buffers| buffers.retain(|b| b.file != file));
}

/// Drops all buffers when the transaction ends.
pub fn discard_all() {
    BUFFERS.with_borrow_mut(|buffers| buffers.clear());
}
