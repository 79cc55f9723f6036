//! Logs the buckets of changed rows. A row at or above the threshold costs one comparison.

use super::aggregate::Aggregate;
use super::ranges::Ranges;
use super::sealed::Protection;
use super::{state, triggers};
use crate::hypertable::definition::TimeColumn;
use crate::hypertable::key::Kind;
use crate::hypertable::span::Span;
use crate::pg::OpenRel;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, Oid};
use crate::pg::statement::trigger_call::TriggerCall;
use crate::pg::storage::locks::Lock;
use crate::pg::{LockMode, OidExt, partition};
use pgrx::datum::DatumWithOid;
use pgrx::{PgMemoryContexts, pg_extern, pg_guard};
use std::rc::Rc;

/// Entries double in width each time that a statement has logged this many for a chunk, which limits them to a few thousand.
const ENTRIES_PER_DOUBLING: u32 = 64;

// The arguments of `log_change`. A joined table passes the first two, and only a distributed hypertable the last.
const LOG: usize = 0;
const TABLE: usize = 1;
const TIME: usize = 2;
const KEY: usize = 3;

/// What one statement knows about one chunk.
struct Capture {
    /// `None` if nothing is to be logged.
    aggregate: Option<Rc<Aggregate>>,
    /// `None` for a joined table, whose rows affect all buckets.
    kind: Option<Kind>,
    chunk: Oid,
    /// Read when an entry is first widened.
    chunk_times: Option<Span>,
    threshold: i64,
    logged: Ranges,
    entries: u32,
    /// Read at the first row below the threshold.
    protection: Option<Protection>,
}

/// Waits for the transactions that may still use an older threshold, including prepared ones. Blocks none.
pub fn wait_for_writers(aggregate: &Aggregate) {
    Lock::relation(aggregate.definition).wait_for_conflicts(LockMode::Exclusive);
}

fn misuse(function: &str) -> OrochiError {
    OrochiError::WrongObject { what: format!("{function}() is reserved for the triggers of continuous aggregates") }
}

impl Capture {
    fn begin(call: Frame) -> Result<Self, OrochiError> {
        let mut capture = Self {
            aggregate: None,
            kind: None,
            chunk: Oid::INVALID,
            chunk_times: None,
            threshold: i64::MIN,
            logged: Ranges::default(),
            entries: 0,
            protection: None,
        };
        // An UPDATE that moves a referenced row also fires the hypertable's own trigger, for a row without a table.
        let table = call.relation(TABLE).filter(|table| table.is_valid());
        let Some((table, aggregate)) = table.zip(call.relation(LOG).and_then(Aggregate::of_part)) else {
            return Ok(capture);
        };
        let shape = aggregate.shape();
        match std::iter::once(table)
            .chain(partition::ancestors(table))
            .find(|table| shape.tables().any(|read| read == *table))
        {
            Some(table) if table != shape.hypertable => {}
            Some(_) if Kind::of(call.given(TIME).r#type) == Some(shape.hypertable_kind) => {
                capture.kind = Some(shape.hypertable_kind)
            }
            _ => return Err(misuse("log_change")),
        }
        // Locked first: a refresh that raises the threshold later finds this transaction.
        Lock::relation(aggregate.definition).acquire(LockMode::RowShare);
        capture.threshold = state::highest_threshold(&aggregate);
        capture.chunk = table;
        capture.aggregate = Some(aggregate);
        Ok(capture)
    }

    /// The time of the call's row, unless it needs no entry.
    ///
    /// # Safety
    /// `info` must be a call of the expression for which the capture began.
    #[inline]
    unsafe fn unlogged_time(&self, info: FunctionCallInfo) -> Option<i64> {
        let tick = match self.kind {
            // SAFETY: `begin` has checked that the argument exists and has this kind, and a null is not read.
            Some(kind) => kind.bucket_tick(unsafe { kind.tick(Frame::new(info).value(TIME)?) }),
            None => i64::MIN,
        };
        (tick < self.threshold && !self.logged.contains(tick)).then_some(tick)
    }

    fn log(&mut self, tick: i64, key: Option<DatumWithOid>) {
        let Some(aggregate) = &self.aggregate else { return };
        let (shape, mut times) = (aggregate.shape(), Span::ALL);
        // History does not follow joined tables.
        let protection =
            self.protection.get_or_insert_with(|| self.kind.map(|_| Protection::of(aggregate)).unwrap_or_default());
        protection.check(aggregate, tick).or_raise();
        if self.kind.is_some() {
            times = shape.buckets.covering(Span { first: tick, last: tick });
            let neighbors = 2i64.saturating_pow(self.entries / ENTRIES_PER_DOUBLING) - 1;
            let margin = neighbors.saturating_mul(times.last.saturating_sub(times.first).saturating_add(1));
            if margin > 0 {
                // Queries would have to read other chunks, which may be cold or frozen.
                let chunk = *self.chunk_times.get_or_insert_with(|| times_of(self.chunk));
                let wider = Span { first: times.first.saturating_sub(margin), last: times.last.saturating_add(margin) };
                // The triggers of a table whose rows move between chunks can share one capture.
                times = if chunk.has(tick) { wider.and(chunk) } else { wider };
            }
        }
        state::invalidate(aggregate, &Ranges::from(shape.affected_by(times)).minus(&protection.buckets), key);
        self.logged = self.logged.union(&times.into()).minus(&protection.times);
        self.entries += 1;
    }
}

/// The times of a chunk; all times for any other table.
fn times_of(chunk: Oid) -> Span {
    let Some(parent) = partition::ancestors(chunk).next() else { return Span::ALL };
    let parent = OpenRel::table(parent, LockMode::AccessShare);
    let Some(column) = TimeColumn::of(parent.rel()).filter(|column| !column.in_shards) else { return Span::ALL };
    let range = partition::ranges(parent.rel()).into_iter().find(|range| range.partition == chunk);
    range.map_or(Span::ALL, |range| column.kind.bucket_span(column.span(range.first, range.next)))
}

/// Whether the table argument is `OLD.tableoid` or `NEW.tableoid` in a WHEN condition, which no query can imitate.
fn is_trigger_condition(call: NodeRef) -> bool {
    let table = call.as_func().and_then(|call| children!(call.args).get(TABLE)?.as_var());
    table.is_some_and(|table| [pg_sys::INNER_VAR, pg_sys::OUTER_VAR].contains(&table.varno) && table.is_table_oid())
}

#[pg_guard]
unsafe extern "C-unwind" fn log_row(info: FunctionCallInfo) {
    // SAFETY: `fn_extra` is null or a capture in `fn_mcxt`, which lasts for the statement. The key has the type that the call reports.
    unsafe {
        let (call, function) = (Frame::new(info), &mut *(*info).flinfo);
        if function.fn_extra.is_null() {
            if !NodeRef::new(function.fn_expr).is_some_and(is_trigger_condition) {
                misuse("log_change").raise();
            }
            let capture = Capture::begin(call).or_raise();
            function.fn_extra = PgMemoryContexts::For(function.fn_mcxt).leak_and_drop_on_delete(capture).cast();
        }
        let capture = &mut *function.fn_extra.cast::<Capture>();
        if let Some(tick) = capture.unlogged_time(info) {
            capture.log(tick, call.value(KEY).map(|key| DatumWithOid::new(key, call.given(KEY).r#type)));
        }
    }
}

/// `orochi_internal.log_change`, which returns false. It runs for every row, so it has no guard and owns nothing.
// SAFETY: the name is unique to this library.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn orochi_log_change(info: FunctionCallInfo) -> Datum {
    // SAFETY: the executor passes the frame, and only `log_row` sets `fn_extra`.
    unsafe {
        if (*(*info).flinfo)
            .fn_extra
            .cast::<Capture>()
            .as_ref()
            .is_none_or(|capture| capture.unlogged_time(info).is_some())
        {
            log_row(info);
        }
    }
    false.into()
}

// SAFETY: the name is unique to this library.
#[unsafe(no_mangle)]
extern "C" fn pg_finfo_orochi_log_change() -> &'static pg_sys::Pg_finfo_record {
    &pg_sys::Pg_finfo_record { api_version: 1 }
}

/// Invalidates everything that depends on these times of a table.
pub fn invalidate_table(table: Oid, times: &Ranges) {
    for aggregate in triggers::aggregates_on(table) {
        let shape = aggregate.shape();
        let buckets =
            times.spans().map(|span| if table == shape.hypertable { shape.affected_by(span) } else { Span::ALL });
        state::invalidate(&aggregate, &buckets.collect(), None);
    }
}

/// The trigger function, which only TRUNCATE reaches.
#[pg_extern(sql = false)]
fn invalidate_aggregates(info: FunctionCallInfo) {
    // SAFETY: `info` is the frame of this call, which the result does not outlive.
    let table = unsafe { TriggerCall::new(info) }.map(|call| call.table().oid());
    invalidate_table(table.ok_or_else(|| misuse("invalidate_aggregates")).or_raise(), &Span::ALL.into());
}
