//! The participant's side of a distributed snapshot: takes a snapshot and holds it for the coordinator's fragments.

use super::poll::{Purpose, Request};
use super::reader::{Reader, Taken};
use super::tables::Tables;
use super::{Isolation, fixed, gate, isolation, running, transfer};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::part;
use crate::cluster::participant;
use crate::cluster::participant::backend::visibility::{SNAPSHOT_IN_USE, issuer};
use crate::cluster::transaction::commit_order::{self, Timestamp};
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::tables_in_use;
use crate::pg::node::{c_string, field};
use crate::pg::server::process;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::query_snapshot::RetainedSnapshot;
use crate::pg::transaction::state;
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The snapshots of the transaction.
#[derive(Default)]
struct Held {
    snapshots: Vec<HeldSnapshot>,
    /// For each issuer, the mark counter when its last snapshot was taken.
    marks: BTreeMap<u64, u64>,
    /// The one that awaits its timestamp, with a snapshot that keeps the row versions which it may need.
    open: Option<(Open, RetainedSnapshot)>,
}

struct Open {
    reader: Reader,
    tables: Tables,
    purpose: Purpose,
}

#[derive(Clone, Copy)]
struct HeldSnapshot {
    number: i64,
    snapshot: RetainedSnapshot,
    /// It did not wait for a transaction whose table locks the coordinator may have outwaited on its own node.
    may_miss_ddl: bool,
}

thread_local! {
    static HELD: RefCell<Held> = RefCell::default();
}

/// Whether there are any.
pub fn is_any() -> bool {
    HELD.with_borrow(|held| !held.snapshots.is_empty())
}

/// The transaction is about to commit, or is over.
pub fn forget(is_over: bool) {
    let Held { snapshots, open, .. } = HELD.take();
    if !is_over {
        snapshots
            .iter()
            .map(|held| held.snapshot)
            .chain(open.map(|(_, holder)| holder))
            .for_each(RetainedSnapshot::release);
    }
}

/// Before cluster version 3. Takes a snapshot while no distributed transaction is partially committed on this node. The coordinator refers to it
/// by `number`, and still uses the `others`. A negative number requests an ordinary statement snapshot, which only
/// hides the transaction's later writes.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.take_snapshot(number bigint, others bigint[]) RETURNS void
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn take_snapshot(number: i64, others: pgrx::Array<i64>) {
    let is_plain = number < 0;
    if !is_plain {
        let marks = gate::wait_for_marks().or_raise();
        HELD.with_borrow_mut(|held| held.marks.insert(issuer(number), marks));
        if isolation() == Isolation::Transaction {
            return fixed::renew();
        }
    }
    release_unused(number, &Vec::from_iter(others.iter().flatten()));
    hold(number, if is_plain { RetainedSnapshot::of_statement } else { RetainedSnapshot::take }, !is_plain);
}

/// Executes a coordinator's [`Request`]. Since cluster version 3.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.snapshot_request(request text) RETURNS text
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn snapshot_request(request: &str) -> Option<String> {
    participant::require_coordinator("function snapshot_request").or_raise();
    Request::parse(request).and_then(execute).or_raise()
}

fn execute(request: Request) -> Result<Option<String>, OrochiError> {
    if !commit_order::is_active()? {
        return Err(OrochiError::WrongObject { what: "this server is not part of a cluster".into() });
    }
    let earlier = HELD.with_borrow_mut(|held| held.open.take());
    let (earlier, xmin_holder) = earlier.unzip();
    let time = |timestamp: Option<Timestamp>| timestamp.map(|timestamp| timestamp.to_string());
    let json = |answer: transfer::Answer| serde_json::to_string(&answer).ok();
    let answer = match request {
        Request::Open { purpose, tables, polled, highest } => {
            open(purpose, tables.resolve(), &polled, highest).map(time)
        }
        Request::Take(timestamp) => earlier.map_or(Ok(None), |open| open.take(timestamp)).map(time),
        Request::Hold { number, others, waits } => select(number, others, waits).map(|()| None),
        Request::Export { number, tables } => export(number, tables.resolve()).map(json),
        Request::Release { others } => {
            release_all_except(&others);
            Ok(None)
        }
        Request::Confirm(number) => require(number).map(|held| json(transfer::confirm(held.snapshot.snap()))),
    };
    xmin_holder.into_iter().for_each(RetainedSnapshot::release);
    answer
}

fn open(
    purpose: Purpose,
    tables: Tables,
    polled: &[NodeId],
    highest: Option<Timestamp>,
) -> Result<Option<Timestamp>, OrochiError> {
    match &purpose {
        Purpose::Statement { number, others } => release_unused(*number, others),
        Purpose::Transaction(advance) => fixed::before_open(*advance),
    }
    let open = Open { reader: Reader::open(&tables, polled)?, tables, purpose };
    let clock = open.reader.clock;
    if let Some(highest) = highest {
        return open.take(clock.max(highest));
    }
    let xmin_holder = open.reader.retain_base();
    HELD.with_borrow_mut(|held| held.open = Some((open, xmin_holder)));
    Ok(Some(clock))
}

impl Open {
    fn take(self, timestamp: Timestamp) -> Result<Option<Timestamp>, OrochiError> {
        let Some(taken) = self.reader.take(&self.tables, timestamp)? else { return Ok(None) };
        match self.purpose {
            Purpose::Statement { number, .. } => hold(number, || taken.retain(), true),
            Purpose::Transaction(advance) if !fixed::adopt(&taken, advance)? => return Ok(None),
            Purpose::Transaction(_) => {}
        }
        Ok(Some(timestamp))
    }
}

fn select(number: i64, others: Option<Vec<i64>>, waits: bool) -> Result<(), OrochiError> {
    others.iter().for_each(|others| release_unused(number, others));
    if find(number).is_some() {
        SNAPSHOT_IN_USE.set(number);
    } else if waits {
        let taken = Taken::here(&Tables::unknown())?;
        hold(number, || taken.retain(), true);
    } else {
        hold(number, RetainedSnapshot::of_statement, false);
    }
    Ok(())
}

fn export(number: i64, tables: Tables) -> Result<transfer::Answer, OrochiError> {
    let held = require(number)?;
    if held.may_miss_ddl {
        return Ok(Err("the snapshot has not waited for a distributed transaction".into()));
    }
    transfer::export(number, held.snapshot.snap(), tables)
}

/// On a standby: holds a snapshot of its primary, and selects it for the transaction's fragments.
pub fn import(text: &str) -> Result<(), OrochiError> {
    let (number, snapshot) = transfer::import(text)?;
    HELD.with_borrow_mut(|held| held.snapshots.push(HeldSnapshot { number, snapshot, may_miss_ddl: false }));
    SNAPSHOT_IN_USE.set(number);
    Ok(())
}

fn release_unused(number: i64, others: &[i64]) {
    release_if(|old| issuer(old.number) == issuer(number) && !others.contains(&old.number));
}

/// For the end of a client's statement, and so of all statements that were nested in it.
pub fn release_all_except(others: &[i64]) {
    release_if(|old| !others.contains(&old.number));
}

fn release_if(is_unused: impl FnMut(&mut HeldSnapshot) -> bool) {
    let unused: Vec<_> = HELD.with_borrow_mut(|held| held.snapshots.extract_if(.., is_unused).collect());
    unused.into_iter().for_each(|old| old.snapshot.release());
}

fn hold(number: i64, take: impl FnOnce() -> RetainedSnapshot, has_waited: bool) {
    fixed::note_use();
    let may_miss_ddl = !has_waited && isolation() == Isolation::Statement && gate::is_marked();
    // Reserves the command ID for the statement's own writes. There are none in parallel mode.
    if !state::in_parallel_mode() {
        Cid::for_write();
    }
    let new = HeldSnapshot { number, snapshot: take(), may_miss_ddl };
    HELD.with_borrow_mut(|held| held.snapshots.push(new));
    SNAPSHOT_IN_USE.set(number);
}

/// A snapshot that is held for another backend, or that of an own statement.
fn find(number: i64) -> Option<HeldSnapshot> {
    let own = || running::numbered(number).map(|(_, snapshot)| HeldSnapshot { number, snapshot, may_miss_ddl: false });
    HELD.with_borrow(|held| held.snapshots.iter().find(|held| held.number == number).copied()).or_else(own)
}

fn in_use() -> Result<HeldSnapshot, OrochiError> {
    require(SNAPSHOT_IN_USE.get())
}

fn require(number: i64) -> Result<HeldSnapshot, OrochiError> {
    find(number).ok_or_else(|| OrochiError::Internal("the query's snapshot is no longer held".into()))
}

pub fn command_id_in_use() -> Result<Cid, OrochiError> {
    Ok(in_use()?.snapshot.snap().command())
}

/// Selects the held snapshot for the following fragments. Returns false if a distributed transaction has been marked
/// since the last snapshot was taken.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.use_snapshot(number bigint) RETURNS boolean
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn use_snapshot(number: i64) -> bool {
    HELD.with_borrow_mut(|held| {
        SNAPSHOT_IN_USE.set(number);
        let is_consistent = held.marks.get(&issuer(number)) == Some(&gate::marks());
        if is_consistent {
            gate::leave();
        }
        is_consistent
    })
}

/// Gives a query that is about to start the snapshot in use, if it asks for that. Returns the snapshot's number.
pub fn apply(query: StartingQuery) -> Result<Option<i64>, OrochiError> {
    if process::is_parallel_worker() || !is_requested(query) {
        return Ok(None);
    }
    let HeldSnapshot { number, snapshot, may_miss_ddl } = in_use()?;
    if !query.has_replaceable_snapshot() {
        return Err(OrochiError::Internal("a query has no snapshot".into()));
    }
    let mut tables = query.plan().entries().filter_map(|entry| entry.relation());
    if may_miss_ddl && let Some(table) = tables.find(|table| relations::is_rewritten_since(*table, snapshot.snap())) {
        return Err(OrochiError::RewrittenSince { relation: relations::sql_name(table) });
    }
    tables_in_use::check_own_rewrites(query.plan(), snapshot.snap())?;
    query.set_snapshot(snapshot);
    Ok(Some(number))
}

/// Whether a query's aliases ask for a held snapshot. Raises nothing.
fn is_requested(query: StartingQuery) -> bool {
    let mut names =
        query.plan().entries().filter_map(|entry| field!(entry.eref).and_then(|alias| c_string!(alias.aliasname)));
    names.any(|name| part::is_by_snapshot(name.to_bytes()))
}
