//! Hypertable metadata. A hypertable is range-partitioned by its time column and has a label with its chunk interval.
//!
//! It is a security label of the provider `orochi_hypertable`, which pg_dump preserves:
//! `chunk_time_interval=86400000000` or `chunk_time_interval=1 months, chunk_access_method=columnar`. A plain number
//! counts ticks of the column's type (`interval.rs`).
//!
//! A distributed hypertable is partitioned by hash, and its shards by time. Its time column also has the label `time`,
//! because a node may hold no shard from which to infer it.

use super::created;
use super::interval::Interval;
use super::key::Kind;
use super::span::{Coverage, Span};
use crate::cluster::ddl::call_propagation;
use crate::pg::catalog::{Catalog, label};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::{self, EnclosingRange, HashKey};
use crate::pg::pg_sys::{self, AttrNumber, Datum};
use crate::pg::{LockMode, OpenRel, Rel};
use std::fmt;

pub use crate::pg::catalog::label::HYPERTABLE as PROVIDER;

const INTERVAL: &str = "chunk_time_interval";
const METHOD: &str = "chunk_access_method";
const NOW: &str = "integer_now_func";
const TIME: &str = "time";

/// The column by whose ranges a table is partitioned, or its shards are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeColumn {
    pub number: AttrNumber,
    pub kind: Kind,
    /// Whether chunks are partitions of the table's shards.
    pub in_shards: bool,
}

impl TimeColumn {
    /// That of a table which is partitioned by time.
    pub fn of(table: Rel) -> Option<Self> {
        let column =
            |number, in_shards| Some(Self { number, kind: Kind::of_column(table.column_type(number))?, in_shards });
        if let Some(number) = partition::range_column(table) {
            return column(number, false);
        }
        HashKey::of(table)?;
        label::get(table.oid(), 0, PROVIDER)?;
        let present = table.descriptor().live_attributes();
        let mut times = present.filter_map(|found| column(found.attnum, true));
        times.find(|column| label::get(table.oid(), column.number.into(), PROVIDER).is_some())
    }

    /// Labels the time column of a distributed table. The caller has checked privileges, and holds an exclusive lock.
    pub fn set(self, table: Rel) {
        label::set(table.oid(), self.number.into(), PROVIDER, Some(TIME));
    }

    /// Calls `each` with the tables whose partitions are chunks: the hypertable, or its shards on this node, which are locked that way.
    pub fn for_each_parent(self, table: Rel, lock: LockMode, mut each: impl FnMut(Rel)) {
        if !self.in_shards {
            return each(table);
        }
        for shard in partition::own(table) {
            let shard = OpenRel::table(shard, lock);
            // Users may have attached a shard of another kind.
            if Self::of(shard.rel()).is_some_and(|own| !own.in_shards && own.kind == self.kind) {
                each(shard.rel());
            }
        }
    }

    /// The tick of a partition bound.
    fn bound(self, value: Datum) -> i64 {
        // SAFETY: callers pass finite range bounds of a table that is partitioned by this column, so they have its type.
        unsafe { self.kind.tick(value) }
    }

    /// The span between two partition bounds; `None` is unbounded.
    pub fn span(self, first: Option<Datum>, next: Option<Datum>) -> Span {
        let first = first.map_or(i64::MIN, |first| self.bound(first));
        Span { first, last: next.map_or(i64::MAX, |next| self.bound(next).saturating_sub(1)) }
    }

    /// The chunk or gap that contains a tick; `find` searches the partition bounds. Shards get their chunks together, so a gap in
    /// one is a gap in the table.
    pub fn coverage_by(
        self,
        table: Rel,
        tick: i64,
        find: impl Fn(Rel, &dyn Fn(Datum) -> bool) -> EnclosingRange,
    ) -> Coverage {
        let (mut span, mut has_chunks) = (Span::ALL, true);
        self.for_each_parent(table, LockMode::AccessShare, |parent| {
            let found = find(parent, &|value| self.bound(value) > tick);
            span = span.and(self.span(found.first, found.next));
            has_chunks &= found.has_partition;
        });
        if has_chunks { Coverage::Chunk(span) } else { Coverage::Gap(span) }
    }

    /// The chunk or gap that contains a tick.
    pub fn coverage(self, table: Rel, tick: i64) -> Coverage {
        self.coverage_by(table, tick, |table, is_after| partition::find(table, is_after))
    }
}

/// The contents of the label.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    pub interval: Interval,
    /// Whether the interval follows the shard count. Stored as a plus sign, which older versions ignore.
    pub is_default_interval: bool,
    /// Name of the access method of new chunks, unless it is that of the hypertable or the default.
    pub method: Option<String>,
    /// The function that returns the current time for an integer time column.
    pub now: Option<String>,
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{INTERVAL}={}{}", if self.is_default_interval { "+" } else { "" }, self.interval)?;
        let more = [(METHOD, &self.method), (NOW, &self.now)];
        more.into_iter().try_for_each(|(name, value)| value.iter().try_for_each(|value| write!(f, ", {name}={value}")))
    }
}

impl Options {
    /// Reads what `Display` writes.
    fn parse(text: &str) -> Result<Self, OrochiError> {
        let (mut interval, mut method, mut now) = (None, None, None);
        let mut is_default_interval = false;
        for pair in text.split(", ") {
            match pair.split_once('=') {
                Some((INTERVAL, value)) => {
                    (interval, is_default_interval) = (Interval::parse(value), value.starts_with('+'))
                }
                Some((METHOD, name)) if !name.is_empty() => method = Some(name.to_owned()),
                Some((NOW, name)) if !name.is_empty() => now = Some(name.to_owned()),
                _ => return Err(invalid(text)),
            }
        }
        Ok(Self { interval: interval.ok_or_else(|| invalid(text))?, is_default_interval, method, now })
    }

    /// Those of a table, if it is a hypertable.
    fn of(table: Rel) -> Option<Self> {
        Some(Self::parse(&label::get(table.oid(), 0, PROVIDER)?).or_raise())
    }

    /// Stores them on all nodes that have the table. The caller has checked privileges, and holds a lock that blocks chunk
    /// creation.
    pub fn set(&self, table: Rel) {
        label::set(table.oid(), 0, PROVIDER, Some(&self.to_string()));
        table.invalidate();
        call_propagation::share_labels(table.oid(), PROVIDER);
    }
}

fn invalid(text: &str) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("invalid hypertable options: \"{text}\""),
        hint: "Use orochi.set_chunk_time_interval() or orochi.set_chunk_access_method() to change hypertable options."
            .into(),
    }
}

/// A hypertable's time column and options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    pub column: TimeColumn,
    pub options: Options,
}

impl Definition {
    /// That of a table, if it is a hypertable.
    pub fn of(table: Rel) -> Option<Self> {
        Some(Self { column: TimeColumn::of(table)?, options: Options::of(table)? })
    }

    /// That of a table which has to be a hypertable.
    pub fn required(table: Rel) -> Self {
        Self::of(table).unwrap_or_else(|| {
            OrochiError::WrongObject { what: format!("\"{}\" is not a hypertable", table.name()) }.raise()
        })
    }

    /// The chunk that a tick belongs to, given the gap between others that it is to fill.
    pub fn chunk(&self, tick: i64, gap: Span) -> Span {
        let kind = self.column.kind;
        self.options.interval.around(kind.unit(), tick).and(gap).and(kind.limits())
    }
}

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, check);
}

/// Accepts a label only on a table that is partitioned by time, or whose shards may be.
fn check(object: &pg_sys::ObjectAddress, text: Option<&str>) {
    let Some(text) = text else { return };
    let misplaced =
        || -> ! { OrochiError::WrongObject { what: "hypertable options can only be set on a table".into() }.raise() };
    if !Catalog::Relation.is(object.classId) {
        misplaced();
    }
    let table = OpenRel::table(object.objectId, LockMode::AccessShare);
    let has_shards = HashKey::of(table.rel()).is_some();
    if let Ok(column @ 1..) = AttrNumber::try_from(object.objectSubId)
        && has_shards
        && text == TIME
        && Kind::of_column(table.rel().column_type(column)).is_some()
    {
        return table.rel().invalidate();
    }
    if object.objectSubId != 0 {
        misplaced();
    }
    if created::check(object, text) {
        return;
    }
    if !has_shards && TimeColumn::of(table.rel()).is_none() {
        let what = format!("\"{}\" is not range-partitioned by a single time or integer column", table.rel().name());
        OrochiError::WrongObject { what }.raise();
    }
    drop(Options::parse(text).or_raise());
    table.rel().invalidate();
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn options_are_checked() {
        for text in [
            "chunk_time_interval=10",
            "chunk_time_interval=+1",
            "chunk_time_interval=1 months, chunk_access_method=columnar",
            "chunk_time_interval=10, integer_now_func=public.now_in_steps",
        ] {
            assert_eq!(Options::parse(text).ok().map(|options| options.to_string()).as_deref(), Some(text));
        }
        for text in [
            "",
            "chunk_time_interval",
            "chunk_time_interval=",
            "chunk_time_interval=-1",
            "chunk_access_method=heap",
            "colour=red",
        ] {
            assert!(matches!(Options::parse(text), Err(OrochiError::InvalidOption { .. })), "{text}");
        }
    }
}
