//! Migrates the rows of a newly partitioned table into its partitions.
//!
//! This is not a logical change: triggers, rules, policies and constraints are bypassed, and nothing is sent to
//! subscribers. Older snapshots see the same rows or get an error.

use crate::columnar::am::is_columnar;
use crate::columnar::successor::{self, Successor};
use crate::pg::access::heap_rewrite::{Row, Source, Target};
use crate::pg::commands::progress::{Phase, Progress};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{AttrNumber, Datum, Oid};
use crate::pg::server::core_settings;
use crate::pg::{LockMode, OpenRel, Rel, compat, server};
use std::collections::BTreeMap;

/// The partitions of a table that is being filled. Each takes a range of numbers.
pub trait Parts {
    /// The table.
    fn table(&self) -> Oid;
    /// The partitioning column; 0 if there is none.
    fn column(&self) -> AttrNumber;
    /// The routing number for a value of that column, or for NULL. `None` if no partition can hold it.
    fn number(&self, value: Option<Datum>) -> Option<i64>;
    /// The partition for a number, with its first and last number. Creates it if necessary.
    fn find(&self, number: i64) -> (Oid, i64, i64);
    /// Raises the error for a row without a routing number.
    fn refuse(&self, is_alive: bool) -> !;
    /// Called when all rows are in their partitions.
    fn settle(&self) {}
}

/// The memory that one open writer needs.
const WRITER_KILOBYTES: i32 = 300;
/// A partition that has received none of this many rows is probably complete, because most tables are in time order.
const IDLE_ROWS: u64 = 100_000;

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

/// The pass over the source table in which a partition is filled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Current,
    /// The limit of open writers was reached.
    Deferred,
    /// An earlier pass has filled it.
    Done,
}

struct Part {
    table: Oid,
    last: i64,
    pass: Pass,
    writer: Option<Writer>,
    /// The positions of its columns in the source rows.
    columns: Vec<usize>,
    /// The number of the last row that came for it.
    last_used: u64,
}

struct Mover<'a, P> {
    partitions: &'a P,
    progress: &'a Progress,
    source: &'a Source,
    /// By their first numbers.
    parts: BTreeMap<i64, Part>,
    /// How many may be filled at the same time.
    max_writers: usize,
    writers: usize,
    rows: u64,
    /// The value of `rows` when this pass began.
    rows_before_pass: u64,
}

/// Whether a table has live rows, regardless of row security.
pub fn has_rows(table: Oid) -> bool {
    let open = OpenRel::table(table, LockMode::NoLock);
    let mut found = false;
    if is_columnar(open.rel()) {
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
pub fn move_rows(table: OpenRel, owner: Oid, partitions: &impl Parts) {
    let progress = &Progress::begin(partitions.table(), Phase::Reading);
    let source = Source::new(table);
    let memory = core_settings::maintenance_work_mem_kb();
    let max_writers = (memory / WRITER_KILOBYTES).clamp(16, 1000) as usize;
    let mut mover = Mover {
        partitions,
        progress,
        source: &source,
        parts: BTreeMap::new(),
        max_writers,
        writers: 0,
        rows: 0,
        rows_before_pass: 0,
    };
    while mover.run_pass() {}
    partitions.settle();
    progress.read(mover.rows);
    progress.phase(Phase::Indexing);
    // As in REINDEX, index functions run with the owner's privileges and a safe `search_path`.
    server::as_user(owner, || {
        for part in mover.parts.values() {
            let _scratch = ScratchContext::enter();
            // SAFETY: this transaction has created the partition, and its writer has closed it.
            unsafe { compat::reindex_table(part.table) };
        }
    });
}

impl<P: Parts> Mover<'_, P> {
    /// Scans the table, and fills as many partitions as memory allows. True if another pass is needed.
    fn run_pass(&mut self) -> bool {
        let source = self.source;
        self.rows_before_pass = self.rows;
        if is_columnar(source.table()) {
            successor::for_each_row(source.table(), |values, nulls| {
                self.route(values, nulls, None);
                true
            });
        } else {
            source.for_each(|row| {
                self.route(row.values, row.nulls, Some(row));
                true
            });
        }
        let mut has_deferred = false;
        for part in self.parts.values_mut() {
            if let Some(writer) = part.writer.take() {
                writer.end();
            }
            part.pass = match part.pass {
                Pass::Deferred => Pass::Current,
                _ => Pass::Done,
            };
            has_deferred |= part.pass == Pass::Current;
        }
        self.writers = 0;
        has_deferred
    }

    fn route(&mut self, values: &[Datum], nulls: &[bool], row: Option<&Row>) {
        let column = usize::from(self.partitions.column().unsigned_abs()).checked_sub(1);
        let Some(number) = self.partitions.number(column.filter(|column| !nulls[*column]).map(|column| values[column]))
        else {
            self.partitions.refuse(row.is_none_or(|row| row.is_alive))
        };
        self.rows += 1;
        if self.rows.is_multiple_of(1000) {
            self.progress.read(self.rows);
        }
        let first = self.find(number);
        let Some(part) = self.parts.get(&first) else { return };
        if part.pass != Pass::Current || (part.writer.is_none() && !self.open(first)) {
            return;
        }
        let Some(part) = self.parts.get_mut(&first) else { return };
        part.last_used = self.rows;
        match (&mut part.writer, row) {
            (Some(Writer::Heap(target)), Some(row)) => target.store(row, &part.columns),
            // SAFETY: `columns` maps each column of the partition to the source column of the same name and type.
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
        let (table, first, last) = self.partitions.find(number);
        let columns = source_columns(OpenRel::table(table, LockMode::AccessExclusive).rel(), self.source.table());
        self.parts.insert(first, Part { table, last, pass: Pass::Current, writer: None, columns, last_used: 0 });
        first
    }

    /// Opens or reopens a partition's writer. False if the partition is deferred to a later pass.
    fn open(&mut self, first: i64) -> bool {
        if self.writers == self.max_writers {
            let has_begun = self.parts.get(&first).is_some_and(|part| part.last_used > self.rows_before_pass);
            let open = self.parts.values_mut().filter(|part| part.writer.is_some());
            let idle = open
                .min_by_key(|part| part.last_used)
                .filter(|part| has_begun || part.last_used + IDLE_ROWS < self.rows);
            if let Some(writer) = idle.and_then(|part| part.writer.take()) {
                writer.end();
                self.writers -= 1;
            }
        }
        let can_open = self.writers < self.max_writers;
        let Some(part) = self.parts.get_mut(&first) else { return false };
        if !can_open {
            part.pass = Pass::Deferred;
            return false;
        }
        let table = OpenRel::table(part.table, LockMode::AccessExclusive);
        part.writer = Some(match is_columnar(table.rel()) {
            true => Writer::Columnar(Successor::begin(table)),
            false => Writer::Heap(Target::begin(self.source, table)),
        });
        self.writers += 1;
        true
    }
}

/// The position of each column of a partition in the source table.
pub fn source_columns(part: Rel, source: Rel) -> Vec<usize> {
    let [targets, sources] = [part, source].map(|table| table.descriptor().attributes());
    let position = |name| sources.iter().position(|column| !column.attisdropped && column.attname.data == name);
    targets.iter().map(|column| position(column.attname.data).unwrap_or(0)).collect()
}
