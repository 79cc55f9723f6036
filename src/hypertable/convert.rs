//! Making a table a hypertable.

use super::chunk;
use super::definition::{Definition, Options, TimeColumn};
use super::interval::Interval;
use super::key::Kind;
use crate::partitioning::convert::{drop_default_parameter, one, partition_table};
use crate::partitioning::moving::{self, Parts};
use crate::partitioning::obstacles::{self, Aim};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::repartition::Strategy;
use crate::pg::{OpenRel, partition};
use pgrx::pg_sys::{self, Oid};
use pgrx::{PgSqlErrorCode, Spi, spi};
use std::cell::RefCell;

const AIM: Aim = Aim { table: "a hypertable", column: "the time column" };

/// What [`convert`] is asked for.
pub struct Conversion {
    pub column: pg_sys::AttrNumber,
    pub kind: Kind,
    pub interval: Interval,
    pub default_index: bool,
    /// Whether the table may have rows.
    pub migrate: bool,
}

/// Makes a table a hypertable. The caller has checked permissions, and locked it with ACCESS EXCLUSIVE.
pub fn convert(table: Oid, wanted: &Conversion) -> Result<(), spi::Error> {
    drop_default_parameter(table)?;
    obstacles::check(table, wanted.column, &AIM)?;
    let (name, column) = names(table, wanted.column);
    if !wanted.migrate && moving::has_rows(table) {
        OrochiError::Unsupported {
            what: format!("cannot make table {name} a hypertable, because it has rows"),
            hint: Some("With migrate_data => true they are moved into chunks, while the table is locked."),
        }
        .raise();
    }
    Spi::run(&format!("ALTER TABLE {name} ALTER COLUMN {column} SET NOT NULL"))?;
    let before = partition_table(table, Strategy::Range, wanted.column, c"orochi.create_hypertable")?;
    let method = before.is_columnar.then(|| "columnar".to_owned());
    let open = OpenRel::table(table, pg_sys::NoLock);
    Options { interval: wanted.interval, method, now: None }.set(open.rel());
    let owner = open.rel().owner();
    drop(open);
    // SAFETY: within a function that is not read-only.
    unsafe { pg_sys::CommandCounterIncrement() };
    if let Some(rows) = before.rows {
        let column = TimeColumn { number: wanted.column, kind: wanted.kind };
        let chunks = Chunks { hypertable: table, column, apart: RefCell::default() };
        moving::move_rows(rows.open(), owner, &chunks);
        rows.discard();
    }
    let is_indexed = "SELECT indexrelid::text FROM pg_catalog.pg_index WHERE indrelid = $1 AND indkey[0] = $2 LIMIT 1";
    if wanted.default_index && one(is_indexed, &[table.into(), i32::from(wanted.column).into()])?.is_none() {
        Spi::run(&format!("CREATE INDEX ON {name} ({column} DESC)"))?;
    }
    Ok(())
}

/// The chunks of a table that becomes a hypertable, by their ticks.
struct Chunks {
    hypertable: Oid,
    column: TimeColumn,
    /// Chunks that are made. PostgreSQL looks at all partitions of a table whenever it gets another one, so they are put apart until all are there: their times are known not to overlap.
    apart: RefCell<Vec<Oid>>,
}

impl Parts for Chunks {
    fn column(&self) -> pg_sys::AttrNumber {
        self.column.number
    }

    fn number(&self, value: Option<pg_sys::Datum>) -> Option<i64> {
        let kind = self.column.kind;
        // SAFETY: a value of the time column.
        let tick = |value| unsafe { kind.has_time(value).then(|| kind.tick(value)) };
        value.and_then(tick).filter(|tick| kind.limits().has(*tick))
    }

    fn find(&self, tick: i64) -> (Oid, i64, i64) {
        // What PostgreSQL leaves behind for each chunk grows with their number.
        let _scratch = ScratchContext::enter();
        chunk::make(self.hypertable, tick);
        let open = OpenRel::table(self.hypertable, pg_sys::NoLock);
        let ranges = partition::ranges(open.rel()).into_iter();
        let mut spans = ranges.map(|range| (self.column.span(range.first, range.next), range.partition));
        let missing = || OrochiError::Internal("a chunk that was made is not there".into());
        let (span, table) = spans.find(|(span, _)| span.has(tick)).ok_or_else(missing).or_raise();
        drop(open);
        partition::put_apart(self.hypertable, table);
        self.apart.borrow_mut().push(table);
        (table, span.first, span.last)
    }

    fn settle(&self) {
        partition::put_back(self.hypertable, &self.apart.take());
    }

    fn refuse(&self, is_alive: bool) -> ! {
        let name = OpenRel::table(self.hypertable, pg_sys::NoLock).rel().sql_name();
        if !is_alive {
            OrochiError::NotDone {
                what: format!("cannot make table {name} a hypertable yet"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail: "Transactions in progress may still see a row without a finite time, which has been deleted or changed.".into(),
                hint: Some("Try again when they have ended."),
            }
            .raise();
        }
        let time = if self.column.kind == Kind::Uuid { "a UUID that has no time" } else { "an infinite time" };
        let what = format!("cannot make table {name} a hypertable, because it has a row with {time}");
        OrochiError::Unsupported { what, hint: Some("Delete it, or give it another time.") }.raise()
    }
}

/// The table and one of its columns, quoted.
fn names(table: Oid, column: pg_sys::AttrNumber) -> (String, String) {
    let open = OpenRel::table(table, pg_sys::NoLock);
    (open.rel().sql_name(), open.rel().sql_column(column))
}

/// The definition of a hypertable that its owner is about to change. The lock is kept.
pub fn open_hypertable(table: Oid, lock: u32) -> (OpenRel, Definition) {
    let open = OpenRel::owned(table, lock);
    let definition = Definition::required(open.rel());
    (open, definition)
}
