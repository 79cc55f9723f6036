//! Converts a table to a hypertable.

use super::definition::{Definition, Options, TimeColumn};
use super::interval::Interval;
use super::key::Kind;
use super::{chunk, default_interval};
use crate::cluster::ddl::utility::storage;
use crate::cluster::ddl::{call_propagation, here};
use crate::cluster::metadata::definition::Distribution;
use crate::partitioning::convert::{OriginalTable, drop_default_parameter, partition_table};
use crate::partitioning::moving::{self, Parts};
use crate::partitioning::obstacles::{self, ConversionTarget};
use crate::partitioning::sys::repartition::Strategy;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{AttrNumber, Datum, Oid};
use crate::pg::{LockMode, OpenRel, partition, server, spi};
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::ffi::CStr;

const FUNCTION: &CStr = c"orochi.create_hypertable";
const TARGET: ConversionTarget = ConversionTarget { table: "a hypertable", column: "the time column" };

/// The arguments of [`convert`].
pub struct Conversion {
    pub column: AttrNumber,
    pub kind: Kind,
    pub interval: Interval,
    pub is_default_interval: bool,
    pub default_index: bool,
    /// Whether the table may have rows.
    pub migrate: bool,
}

/// Makes a table a hypertable. The caller has checked permissions, and locked it with ACCESS EXCLUSIVE.
pub fn convert(table: Oid, request: &Conversion) {
    let (name, column) = names(table, request.column);
    crate::cluster::ddl::unsharded::reshape::add_shard(table, request.column, &TARGET);
    let in_shards = matches!(Distribution::of(table), Some(Distribution::Hash { .. }));
    if in_shards && (!partition::is_by_hash(table) || partition::topmost(table).is_some()) {
        let what = format!("cannot make table {name} a hypertable because it is partitioned or a partition");
        OrochiError::Unsupported { what, hint: Some("Use a table without user-defined partitioning.") }.raise();
    }
    let time = TimeColumn { number: request.column, kind: request.kind, in_shards };
    drop_default_parameter(table);
    let parameters = storage::set_aside(table);
    if !in_shards {
        check_not_reference(table, &name);
        obstacles::check(table, request.column, &TARGET);
        check_rows(table, &name, request.migrate);
    }
    spi::run(&format!("ALTER TABLE {name} ALTER COLUMN {column} SET NOT NULL"));
    let define = |is_columnar: bool| {
        let options = Options {
            interval: request.interval,
            is_default_interval: request.is_default_interval,
            method: is_columnar.then(|| "columnar".into()),
            now: None,
        };
        options.set(OpenRel::table(table, LockMode::NoLock).rel());
        server::next_command();
    };
    if in_shards {
        time.set(OpenRel::table(table, LockMode::NoLock).rel());
        define(call_propagation::has_columnar_shards(table));
        default_interval::update(table);
        convert_shards(table, request.migrate);
        call_propagation::ask(
            table,
            "SELECT orochi_internal.partition_shards($1, $2)",
            &[Some(request.migrate.to_string())],
        );
    } else {
        let before = partition_table(table, Strategy::Range, request.column, FUNCTION);
        define(before.is_columnar);
        move_rows(before, table, table, time);
    }
    parameters.iter().for_each(|sql| spi::run(sql));
    let is_indexed = "SELECT indexrelid::text FROM pg_catalog.pg_index WHERE indrelid = $1 AND indkey[0] = $2 LIMIT 1";
    if request.default_index
        && spi::one::<String>(is_indexed, &[table.into(), i32::from(request.column).into()]).is_none()
    {
        spi::run(&format!("CREATE INDEX ON {name} ({column} DESC)"));
    }
}

fn check_not_reference(table: Oid, name: &str) {
    if Distribution::of(table).is_some() {
        let what = format!("cannot make table {name} a hypertable because it is a reference table");
        let hint = "Call orochi.undistribute_table() first. For a distributed hypertable, then call orochi.create_distributed_table().";
        OrochiError::Unsupported { what, hint: Some(hint) }.raise();
    }
}

/// Refuses the rows of a table, or of one of its shards, unless they may be moved.
fn check_rows(table: Oid, name: &str, migrate: bool) {
    if !migrate && moving::has_rows(table) {
        OrochiError::Unsupported {
            what: format!("cannot make table {name} a hypertable because it is not empty"),
            hint: Some("Pass migrate_data => true to move the existing rows into chunks. The table is locked during the migration."),
        }
        .raise();
    }
}

/// Partitions the shards that this node has of a distributed hypertable by its time. The caller has checked permissions, and locked it with ACCESS EXCLUSIVE.
pub fn convert_shards(table: Oid, migrate: bool) {
    let open = OpenRel::table(table, LockMode::NoLock);
    let (name, time) = (open.rel().sql_name(), Definition::required(open.rel()).column);
    if !time.in_shards {
        OrochiError::WrongObject { what: format!("hypertable {name} is not distributed") }.raise();
    }
    let (shards, column) = (partition::own(open.rel()), open.rel().column_name(time.number));
    drop(open);
    // A shard lacks the columns that were dropped before it was created, so its attribute numbers can differ.
    let number = |shard: &Oid| OpenRel::owned(*shard, LockMode::AccessExclusive).rel().column_number(&column);
    let numbers: Vec<_> = shards.iter().map(number).collect();
    obstacles::check_below(table, &shards, &column, &TARGET);
    for (shard, number) in shards.into_iter().zip(numbers) {
        check_rows(shard, &name, migrate);
        let before = partition_table(shard, Strategy::Range, number, FUNCTION);
        here(|| move_rows(before, table, shard, TimeColumn { number, in_shards: false, ..time }));
    }
}

/// Puts the rows that a hypertable or one of its shards had into chunks.
fn move_rows(before: OriginalTable, hypertable: Oid, parent: Oid, column: TimeColumn) {
    let Some(rows) = before.rows else { return };
    let owner = OpenRel::table(hypertable, LockMode::NoLock).rel().owner();
    moving::move_rows(rows.open(), owner, &Chunks { hypertable, parent, column, detached: RefCell::default() });
    rows.discard();
}

/// The chunks of a table that becomes a hypertable, by their ticks.
struct Chunks {
    hypertable: Oid,
    /// The same, or one of its shards, and the time column there.
    parent: Oid,
    column: TimeColumn,
    /// The new chunks. Attaching a partition examines all others, so they stay detached until the end. Their ranges cannot
    /// overlap.
    detached: RefCell<Vec<Oid>>,
}

impl Parts for Chunks {
    fn table(&self) -> Oid {
        self.hypertable
    }

    fn column(&self) -> AttrNumber {
        self.column.number
    }

    fn number(&self, value: Option<Datum>) -> Option<i64> {
        let kind = self.column.kind;
        // SAFETY: the mover passes the value of `Self::column`, whose type `kind` describes.
        let tick = |value| unsafe { kind.has_time(value).then(|| kind.tick(value)) };
        value.and_then(tick).filter(|tick| kind.limits().has(*tick))
    }

    fn find(&self, tick: i64) -> (Oid, i64, i64) {
        // PostgreSQL's memory leak per chunk grows with the number of chunks.
        let _scratch = ScratchContext::enter();
        let [table, open] = [self.hypertable, self.parent].map(|table| OpenRel::table(table, LockMode::NoLock));
        chunk::create_in(table.rel(), &Definition::required(table.rel()), open.rel(), &[tick]);
        drop(table);
        let ranges = partition::ranges(open.rel()).into_iter();
        let mut spans = ranges.map(|range| (self.column.span(range.first, range.next), range.partition));
        let missing = || OrochiError::Internal("could not find newly created chunk".into());
        let (span, table) = spans.find(|(span, _)| span.has(tick)).ok_or_else(missing).or_raise();
        drop(open);
        partition::hide_partition(self.parent, table);
        self.detached.borrow_mut().push(table);
        (table, span.first, span.last)
    }

    fn settle(&self) {
        partition::restore_partitions(self.parent, &self.detached.take());
    }

    fn refuse(&self, is_alive: bool) -> ! {
        let name = OpenRel::table(self.hypertable, LockMode::NoLock).rel().sql_name();
        if !is_alive {
            OrochiError::OperationFailed {
                what: format!("cannot make table {name} a hypertable yet"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail:
                    "A deleted or updated row without a finite time value may still be visible to running transactions."
                        .into(),
                hint: Some("Retry after those transactions have ended."),
            }
            .raise();
        }
        let time = match self.column.kind {
            Kind::Uuid => "a UUID that contains no timestamp",
            Kind::Cuid => "an invalid CUID",
            _ => "an infinite time",
        };
        let what = format!("cannot make table {name} a hypertable because it has a row with {time}");
        OrochiError::Unsupported { what, hint: Some("Delete the row or update its time column.") }.raise()
    }
}

/// The table and one of its columns, quoted.
fn names(table: Oid, column: AttrNumber) -> (String, String) {
    let open = OpenRel::table(table, LockMode::NoLock);
    (open.rel().sql_name(), open.rel().sql_column(column))
}

/// The definition of a hypertable that its owner is about to change. The lock is kept.
pub fn open_hypertable(table: Oid, lock: LockMode) -> (OpenRel, Definition) {
    let table = super::continuous::storage_or_self(table);
    call_propagation::lock_ddl(table);
    let open = OpenRel::owned(table, lock);
    let definition = Definition::required(open.rel());
    (open, definition)
}
