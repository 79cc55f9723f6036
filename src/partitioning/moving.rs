//! Migrates the rows of a newly partitioned table into its partitions.
//!
//! This is not a logical change: triggers, rules, policies and constraints are bypassed, and nothing is sent to
//! subscribers. Older snapshots see the same rows or get an error.

use crate::columnar::am::is_columnar;
use crate::columnar::successor::{self, Successor};
use crate::pg::access::heap_rewrite::{Row, Source, Target};
use crate::pg::commands::progress::{Phase, Progress};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::{LockMode, OpenRel, Rel, compat, server};
use std::collections::BTreeMap;

/// The partitions of a table that is being filled. Each takes a range of numbers.
pub trait Parts {
    /// The table.
    fn table(&self) -> Oid;
    /// The column that decides; 0 if none does.
    fn column(&self) -> pg_sys::AttrNumber;
    /// The number of a row with this value there, `None` for NULL; and none if there can be no partition for it.
    fn number(&self, value: Option<Datum>) -> Option<i64>;
    /// The partition that takes a number, and the first and the last that it takes. It is made if need be.
    fn find(&self, number: i64) -> (Oid, i64, i64);
    /// Says that a row has no number.
    fn refuse(&self, is_alive: bool) -> !;
    /// All rows are in their partitions, which are there to stay.
    fn settle(&self) {}
}

/// Kilobytes that a partition takes while it is filled.
const KILOBYTES: i32 = 300;
/// After so many rows for others a partition has probably got all of its own: tables are mostly in the order of time.
const IDLE: u64 = 100_000;

/// What fills a partition.
enum Writer {
    Heap(Target),
    Columnar(Successor),
}

impl Writer {
    fn end(self) {
        match self {
            Self::Heap(target) => target.end(),
            Self::Columnar(successor) => successor.end(),
        }
    }
}

/// Whether the rows of a partition are taken in this round of reading the table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Now,
    /// There was no room for it.
    Later,
    /// It has them.
    Over,
}

struct Part {
    table: Oid,
    last: i64,
    turn: Turn,
    writer: Option<Writer>,
    /// Where its columns are in the rows.
    columns: Vec<usize>,
    /// The number of the last row that came for it.
    used: u64,
}

struct Mover<'a, P> {
    wanted: &'a P,
    progress: &'a Progress,
    source: &'a Source,
    /// By their first numbers.
    parts: BTreeMap<i64, Part>,
    /// How many may be filled at the same time.
    room: usize,
    filled: usize,
    rows: u64,
    /// How many there were when this round began.
    before: u64,
}

/// Whether a table has rows for those who come now, whatever policies it has.
pub fn has_rows(table: Oid) -> bool {
    let open = OpenRel::table(table, LockMode::NoLock);
    let mut found = false;
    if is_columnar(open.rel().raw()) {
        successor::for_each_row(open.rel(), |_, _| {
            found = true;
            false
        });
    } else {
        Source::new(open).for_each(|row| {
            found = row.is_alive;
            !found
        });
    }
    found
}

/// Puts the rows of a table into the partitions of another one with the same columns, which belongs to `owner`.
pub fn move_rows(table: OpenRel, owner: Oid, wanted: &impl Parts) {
    let progress = &Progress::begin(wanted.table(), Phase::Reading);
    let source = Source::new(table);
    // SAFETY: a setting of this process.
    let memory = unsafe { pg_sys::maintenance_work_mem };
    let room = (memory / KILOBYTES).clamp(16, 1000) as usize;
    let mut mover =
        Mover { wanted, progress, source: &source, parts: BTreeMap::new(), room, filled: 0, rows: 0, before: 0 };
    while mover.round() {}
    wanted.settle();
    progress.read(mover.rows);
    progress.phase(Phase::Indexing);
    // Indexes are built as REINDEX does it: their functions run with the owner's rights, and know no other names than the system's.
    server::as_user(owner, || {
        for part in mover.parts.values() {
            let _scratch = ScratchContext::enter();
            // SAFETY: this transaction has made the partition, and closed it.
            unsafe { compat::reindex_table(part.table) };
        }
    });
}

impl<P: Parts> Mover<'_, P> {
    /// Reads the table, and fills as many partitions as there is room for. True if some are left.
    fn round(&mut self) -> bool {
        let source = self.source;
        self.before = self.rows;
        if is_columnar(source.table().raw()) {
            successor::for_each_row(source.table(), |values, nulls| {
                self.take(values, nulls, None);
                true
            });
        } else {
            source.for_each(|row| {
                self.take(row.values, row.nulls, Some(row));
                true
            });
        }
        let mut is_left = false;
        for part in self.parts.values_mut() {
            if let Some(writer) = part.writer.take() {
                writer.end();
            }
            part.turn = match part.turn {
                Turn::Later => Turn::Now,
                _ => Turn::Over,
            };
            is_left |= part.turn == Turn::Now;
        }
        self.filled = 0;
        is_left
    }

    fn take(&mut self, values: &[pg_sys::Datum], nulls: &[bool], row: Option<&Row>) {
        let column = usize::from(self.wanted.column().unsigned_abs()).checked_sub(1);
        let Some(number) = self.wanted.number(column.filter(|column| !nulls[*column]).map(|column| values[column]))
        else {
            self.wanted.refuse(row.is_none_or(|row| row.is_alive))
        };
        self.rows += 1;
        if self.rows.is_multiple_of(1000) {
            self.progress.read(self.rows);
        }
        let first = self.find(number);
        let Some(part) = self.parts.get(&first) else { return };
        if part.turn != Turn::Now || (part.writer.is_none() && !self.open(first)) {
            return;
        }
        let Some(part) = self.parts.get_mut(&first) else { return };
        part.used = self.rows;
        match (&mut part.writer, row) {
            (Some(Writer::Heap(target)), Some(row)) => target.store(row, &part.columns),
            // SAFETY: both tables have the same columns.
            (Some(Writer::Columnar(successor)), row) if row.is_none_or(|row| row.is_alive) => unsafe {
                successor.store(part.columns.iter().map(|column| (values[*column], nulls[*column])));
            },
            _ => {}
        }
    }

    /// The first number of the partition that takes a number.
    fn find(&mut self, number: i64) -> i64 {
        if let Some((first, part)) = self.parts.range(..=number).next_back()
            && number <= part.last
        {
            return *first;
        }
        let (table, first, last) = self.wanted.find(number);
        let columns = places(OpenRel::table(table, LockMode::AccessExclusive).rel(), self.source.table());
        self.parts.insert(first, Part { table, last, turn: Turn::Now, writer: None, columns, used: 0 });
        first
    }

    /// Begins to fill a partition, or goes on. False if there is no room, and it has not got any row in this round.
    fn open(&mut self, first: i64) -> bool {
        if self.filled == self.room {
            let has_begun = self.parts.get(&first).is_some_and(|part| part.used > self.before);
            let open = self.parts.values_mut().filter(|part| part.writer.is_some());
            let idle = open.min_by_key(|part| part.used).filter(|part| has_begun || part.used + IDLE < self.rows);
            if let Some(writer) = idle.and_then(|part| part.writer.take()) {
                writer.end();
                self.filled -= 1;
            }
        }
        let has_room = self.filled < self.room;
        let Some(part) = self.parts.get_mut(&first) else { return false };
        if !has_room {
            part.turn = Turn::Later;
            return false;
        }
        let table = OpenRel::table(part.table, LockMode::AccessExclusive);
        part.writer = Some(match is_columnar(table.rel().raw()) {
            true => Writer::Columnar(Successor::begin(table)),
            false => Writer::Heap(Target::begin(self.source, table)),
        });
        self.filled += 1;
        true
    }
}

/// Where each column of a partition is in the rows of another table.
fn places(part: Rel, from: Rel) -> Vec<usize> {
    // SAFETY: both are open.
    let [own, theirs] = [part, from].map(|table| unsafe { compat::attributes(table.desc()) });
    let name = |attribute: &pg_sys::FormData_pg_attribute| attribute.attname.data;
    let place = |wanted| theirs.iter().position(|column| !column.attisdropped && name(column) == name(wanted));
    own.iter().map(|column| place(column).unwrap_or(0)).collect()
}
