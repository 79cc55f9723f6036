//! The SQL functions for shard moves. `schema.sql` declares them.

use super::rebalance::{self, Goal};
use super::request::Request;
use super::{catalog, now, propose};
use crate::audit;
use crate::cluster::membership::state::moves::Change;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::moves::{Ending, Move, MoveResult, Origin};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::sequences::ddl::placement::{self, Departure};
use crate::cluster::session::backend_state::transaction_ids;
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport;
use crate::cluster::transport::rpc::Rpc;
use crate::pg::catalog::relations;
use crate::pg::compat::locks;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, process};
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::rc::Rc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pgrx::extension_sql_file!("schema.sql", name = "shard_moves", requires = ["jobs"]);

fn current_map() -> Rc<ClusterMap> {
    map::current().or_raise().unwrap_or_else(|| Rc::new(map::alone([])))
}

pub fn require_superuser() {
    super::request::check_superuser().or_raise();
}

/// A rollback would not undo a move, and the transaction's locks could keep it from finishing.
pub fn begin(function: &'static CStr) -> Rc<ClusterMap> {
    require_superuser();
    server::forbid_if_read_only(function);
    server::forbid_in_transaction_block(function);
    current_map()
}

fn existing_node(map: &ClusterMap, node: i32) -> NodeId {
    let missing = || OrochiError::NoSuchObject {
        what: format!("node {node} does not exist"),
        hint: "orochi.nodes lists all nodes.",
    };
    map.node(node.cast_unsigned()).ok_or_else(missing).or_raise().id
}

pub fn require_no_moves(map: &ClusterMap) {
    if !map.moves.queue.is_empty() {
        OrochiError::OperationFailed {
            what: "cannot plan shard moves while others are in progress".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
            detail: format!("Unfinished moves: {}.", map.moves.queue.len()),
            hint: Some("Watch orochi.shard_moves(), or call orochi.cancel_shard_moves()."),
        }
        .raise();
    }
}

/// Returns the number of moves.
pub fn execute(moves: Vec<Move>, wait: bool) -> i32 {
    moves.iter().filter_map(Move::source_group).try_for_each(transaction_ids::check_move).or_raise();
    if wait && !moves.is_empty() {
        check_own_locks(&moves).or_raise();
    }
    let (count, batch) = (moves.len() as i32, rebalance::enqueue(moves).or_raise());
    if wait && count > 0 {
        transport::close_idle(0);
        await_batch(batch).or_raise();
    }
    count
}

/// A move waits for all users of its tables, so it would never end while one of them waits for it. Queued moves come first.
fn check_own_locks(moves: &[Move]) -> Result<(), OrochiError> {
    let refuse = |detail| OrochiError::OperationFailed {
        what: "cannot wait for a shard move that this statement blocks".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        detail,
        hint: Some("Compute the arguments in an earlier statement, or pass wait => false."),
    };
    if ddl_lock::excludes_moves() {
        return Err(refuse("The statement has changed a distributed object.".into()));
    }
    let map = current_map();
    let mut groups = BTreeSet::new();
    let mut tables = Vec::new();
    for planned in map.moves.queue.iter().chain(moves) {
        groups.extend(planned.source_group());
        if let Some(Origin::Local { tables: local, .. }) = planned.origin().filter(|_| planned.source == map.me) {
            tables.extend(local.iter().copied().map(Oid::from));
        }
    }
    tables.extend(groups.into_iter().flat_map(catalog::tables));
    match tables.into_iter().find(|table| locks::holds_any(*table)) {
        Some(table) => Err(refuse(format!("The statement has locked table {}.", relations::sql_name(table)))),
        None => Ok(()),
    }
}

fn await_batch(batch: u64) -> Result<(), OrochiError> {
    while current_map().moves.queue.iter().any(|queued| queued.batch == batch) {
        process::wait(POLL_INTERVAL);
    }
    let (map, cancelled) = (current_map(), PgSqlErrorCode::ERRCODE_QUERY_CANCELED);
    let mut is_known = false;
    for (ended, ending) in map.moves.history.iter().rev().filter(|(ended, _)| ended.batch == batch) {
        let (sqlstate, detail) = match &ending.result {
            MoveResult::Done { .. } => {
                is_known = true;
                continue;
            }
            MoveResult::Cancelled => (cancelled, "The move was cancelled.".into()),
            MoveResult::Failed { sqlstate, message } => ((*sqlstate).into(), message.clone()),
        };
        let (what, hint) = match &ended.resharding {
            None => (
                format!("could not move shard {} of group \"{}\" to node {}", ended.shard, ended.group, ended.target),
                "The shard remains on its source node. See orochi.shard_moves().",
            ),
            Some(new) => (
                format!("could not divide table {} into {} shards", new.table, new.shards),
                "The table is unchanged. See orochi.shard_moves().",
            ),
        };
        return Err(OrochiError::OperationFailed { what, sqlstate, detail, hint: Some(hint) });
    }
    // Only cancelling a long queue displaces the history this quickly.
    is_known.ok_or_else(|| OrochiError::OperationFailed {
        what: "shard moves were cancelled".into(),
        sqlstate: cancelled,
        detail: "They are no longer in the history.".into(),
        hint: Some("orochi.shards shows the current placements."),
    })
}

#[pg_extern(sql = false)]
fn move_shard(table_name: RegClass, shard: NotNull<i32>, target_node: NotNull<i32>, wait: NotNull<bool>) {
    audit::immediate("move_shard", |operation| {
        operation
            .relation(table_name.0)
            .details(json!({"shard": shard.0, "target_node": target_node.0, "wait": wait.0}));
        let map = begin(c"orochi.move_shard()");
        let open = OpenRel::table(table_name.0, LockMode::AccessShare);
        let (name, distribution) = (open.rel().sql_name(), Distribution::of(table_name.0));
        open.unlock(LockMode::AccessShare);
        let Some(Distribution::Hash { shards, group }) = distribution else {
            OrochiError::WrongObject { what: format!("table {name} has no shards") }.raise()
        };
        let Some(shard) = u32::try_from(shard.0).ok().filter(|shard| *shard < shards) else {
            let hint = format!("Its shards are numbered from 0 to {}.", shards - 1);
            OrochiError::InvalidOption { what: format!("table {name} has no shard {}", shard.0), hint }.raise()
        };
        let target = existing_node(&map, target_node.0);
        let map = crate::cluster::metadata::placement::cutover::settled_map(&group).or_raise().unwrap_or(map);
        let source = map.groups.get(&group).and_then(|nodes| nodes.get(shard as usize)).copied().unwrap_or(map.me);
        if source == target && !map.moves.queue.iter().any(|queued| queued.group == group && queued.shard == shard) {
            return notice!("shard {shard} of table {name} is already on node {target}");
        }
        let bytes = rebalance::measure(&map).or_raise().get(&(group.clone(), shard)).map_or(0, |(bytes, _)| *bytes);
        execute(vec![Move { group, shard, source, target, bytes, ..Move::default() }], wait.0);
    })
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn get_rebalance_plan(
    strategy: NotNull<&str>,
    threshold: NotNull<f64>,
) -> TableIterator<
    'static,
    (
        name!(colocation_group, String),
        name!(shard, i32),
        name!(source_node, i32),
        name!(target_node, i32),
        name!(bytes, i64),
    ),
> {
    require_superuser();
    let moves = rebalance::plan(&current_map(), Goal::balance(strategy.0, threshold.0).or_raise()).or_raise();
    TableIterator::new(moves.into_iter().map(|planned| {
        (planned.group, planned.shard as i32, planned.source as i32, planned.target as i32, planned.bytes as i64)
    }))
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn explain_rebalance_plan(
    strategy: NotNull<&str>,
    threshold: NotNull<f64>,
) -> TableIterator<
    'static,
    (
        name!(colocation_group, String),
        name!(shard, i32),
        name!(source_node, i32),
        name!(target_node, i32),
        name!(size_share, f64),
        name!(load_share, f64),
        name!(effect, String),
    ),
> {
    require_superuser();
    let moves = rebalance::explain(&current_map(), Goal::balance(strategy.0, threshold.0).or_raise()).or_raise();
    TableIterator::new(moves.into_iter().map(|(planned, weight, effect)| {
        let Move { group, shard, source, target, .. } = planned;
        (group, shard as i32, source as i32, target as i32, weight.size, weight.load, effect)
    }))
}

#[pg_extern(sql = false)]
fn rebalance_shards(strategy: NotNull<&str>, threshold: NotNull<f64>, wait: NotNull<bool>) -> i32 {
    audit::immediate("rebalance_shards", |operation| {
        operation.details(json!({"strategy": strategy.0, "wait": wait.0}));
        let map = begin(c"orochi.rebalance_shards()");
        require_no_moves(&map);
        execute(rebalance::plan(&map, Goal::balance(strategy.0, threshold.0).or_raise()).or_raise(), wait.0)
    })
}

#[pg_extern(sql = false)]
fn drain_node(node: NotNull<i32>, wait: NotNull<bool>) -> i32 {
    audit::immediate("drain_node", |operation| {
        operation.object(&format!("node {}", node.0)).details(json!({"wait": wait.0}));
        let map = begin(c"orochi.drain_node()");
        let node = existing_node(&map, node.0);
        if map.nodes.len() == 1 {
            OrochiError::Unsupported {
                what: "cannot drain the only node".into(),
                hint: Some("Call orochi.add_node() first."),
            }
            .raise();
        }
        require_no_moves(&map);
        crate::cluster::membership::changes::move_local_objects(&map, node).or_raise();
        crate::cluster::membership::changes::large_objects::evacuate(node).or_raise();
        placement::evacuate(&map, node, Departure::Drain).or_raise();
        propose(Change::SetDrained { node, is_drained: true }).or_raise();
        execute(rebalance::plan(&current_map(), Goal::Drain(node)).or_raise(), wait.0)
    })
}

#[pg_extern(sql = false)]
fn undrain_node(node: NotNull<i32>) {
    audit::immediate("undrain_node", |operation| {
        operation.object(&format!("node {}", node.0));
        let map = begin(c"orochi.undrain_node()");
        let node = existing_node(&map, node.0);
        if map.nodes.len() > 1 {
            propose(Change::SetDrained { node, is_drained: false }).or_raise();
        }
    })
}

#[pg_extern(sql = false)]
fn cancel_shard_moves() -> i32 {
    audit::immediate("cancel_shard_moves", |_| {
        let map = begin(c"orochi.cancel_shard_moves()");
        if map.nodes.len() > 1 {
            propose(Change::Cancel { at: now() }).or_raise();
        }
        map.moves.queue.len() as i32
    })
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn shard_moves() -> TableIterator<
    'static,
    (
        name!(move_id, i64),
        name!(colocation_group, String),
        name!(shard, Option<i32>),
        name!(source_node, i32),
        name!(target_node, Option<i32>),
        name!(state, String),
        name!(bytes, i64),
        name!(rows_copied, Option<i64>),
        name!(pause_ms, Option<i64>),
        name!(started_at, Option<TimestampWithTimeZone>),
        name!(finished_at, Option<TimestampWithTimeZone>),
        name!(error, Option<String>),
    ),
> {
    let map = current_map();
    let time = |at: Option<i64>| at?.try_into().ok();
    let row = |(listed, ending): (&Move, Option<&Ending>)| {
        let (state, rows, pause, error) = match ending.map(|ending| &ending.result) {
            Some(MoveResult::Done { rows, pause_ms }) => ("done".into(), *rows, *pause_ms, None),
            Some(MoveResult::Cancelled) => ("cancelled".into(), None, None, None),
            Some(MoveResult::Failed { message, .. }) => ("failed".into(), None, None, Some(message.clone())),
            None if listed.is_cancelled => ("cancelling".into(), None, None, None),
            None if listed.started_at.is_none() => ("queued".into(), None, None, None),
            None => match (Request::Progress { move_id: listed.id }).ask::<Option<(String, u64)>>(listed.source) {
                Ok(Some((phase, rows))) => (phase, Some(rows), None, None),
                unknown => ("starting".into(), None, None, unknown.err().map(|error| error.to_string())),
            },
        };
        (
            listed.id as i64,
            listed.group.clone(),
            listed.resharding.is_none().then_some(listed.shard as i32),
            listed.source as i32,
            listed.resharding.is_none().then_some(listed.target as i32),
            state,
            listed.bytes as i64,
            rows.map(u64::cast_signed),
            pause.map(u64::cast_signed),
            time(listed.started_at),
            time(ending.map(|ending| ending.at)),
            error,
        )
    };
    let ended = map.moves.history.iter().map(|(ended, ending)| (ended, Some(ending)));
    let mut rows: Vec<_> = ended.chain(map.moves.queue.iter().map(|queued| (queued, None))).map(row).collect();
    rows.sort_by_key(|row| row.0);
    TableIterator::new(rows)
}
