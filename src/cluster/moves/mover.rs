//! The process that carries out the moves whose source is this node. It keeps no state: after a crash or failover the next one finds the
//! cutover committed, or starts the move again.

use super::progress::{self, Phase};
use super::resharding::{distribution, split};
use super::shard_move::{self, ShardMove};
use super::sleep;
use super::{capture, cutover, now, propose};
use crate::cluster::ddl;
use crate::cluster::failover::fence;
use crate::cluster::membership::state::moves::Change;
use crate::cluster::metadata::map;
use crate::cluster::metadata::map::moves::{Ending, Move, MoveResult, Origin};
use crate::cluster::metadata::placement::cutover::has_committed;
use crate::pg::compat::workers::OWN_SETTINGS;
use crate::pg::error::{Failure, OrRaise, OrochiError};
use crate::pg::pg_sys::Datum;
use crate::pg::server::worker::{self, WorkMemory};
use crate::pg::server::{self, process};
use pgrx::prelude::*;
use std::ffi::CStr;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_MESSAGE_BYTES: usize = 600;
/// SQLSTATEs or their classes: lost connections, conflicts, shutdowns, lock timeouts and too many connections.
const TRANSIENT: [&str; 5] = ["08", "40", "57", "55P03", "53300"];

/// For the whole transaction of a move. Other nodes get those that concern them.
const SETTINGS: [(&CStr, &CStr); 10] = [
    (c"search_path", c"pg_catalog, pg_temp"),
    (c"datestyle", c"ISO"),
    (c"intervalstyle", c"postgres"),
    (c"extra_float_digits", c"3"),
    (c"lc_monetary", c"C"),
    (c"xmloption", c"content"),
    (c"jit", c"off"),
    (c"max_parallel_workers_per_gather", c"0"),
    (c"synchronous_commit", c"on"),
    (c"orochi.read_frozen", c"on"),
];

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_shard_mover_main(argument: Datum) {
    worker::begin_as(((argument.value() >> 32) as u32).into(), (argument.value() as u32).into());
    worker::mark_as_own();
    let fixed = OWN_SETTINGS.iter().filter(|(name, _)| ![c"search_path", c"lock_timeout"].contains(name));
    worker::set(&Vec::from_iter(fixed.copied()));
    if !progress::claim() {
        return;
    }
    let (memory, mut last_error) = (WorkMemory::new(), None);
    loop {
        worker::reload_settings();
        match memory.guarded(|| step(&mut last_error).or_raise()) {
            Ok(true) => {}
            Ok(false) => return,
            Err(failure) => return log!("the shard mover will be restarted: {}", describe(&failure)),
        }
    }
}

/// Makes one attempt at the running move, or waits for this node's turn. False if no work is left.
fn step(last_error: &mut Option<String>) -> Result<bool, OrochiError> {
    let map = server::transaction(map::current)?;
    let Some(map) = map.filter(|map| map.moves.queue.iter().any(|queued| queued.source == map.me)) else {
        capture::clean_up();
        return Ok(false);
    };
    let Some(running) = map.moves.running().filter(|running| running.source == map.me) else {
        process::wait(POLL_INTERVAL);
        return Ok(true);
    };
    if let Some(result) = decide(running, last_error) {
        // A superseded primary does not know the outcome.
        server::transaction(fence::check)?;
        let epoch = map.node(map.me).map_or(0, |node| node.epoch);
        propose(Change::Finish { id: running.id, epoch, ending: Ending { at: now(), result } })?;
        *last_error = None;
        capture::clean_up();
    }
    Ok(true)
}

/// `None` if the move has to be tried again.
fn decide(running: &Move, last_error: &mut Option<String>) -> Option<MoveResult> {
    let is_done = || server::transaction(|| has_committed(running));
    if is_done() {
        return Some(MoveResult::Done { rows: None, pause_ms: None });
    }
    if running.is_cancelled {
        return Some(MoveResult::Cancelled);
    }
    if running.is_overdue(now()) {
        let cause = last_error.as_ref().map_or(String::new(), |error| format!(" Last error: {error}"));
        let message = format!("The move exceeded orochi.shard_move_timeout.{cause}");
        return Some(MoveResult::Failed { sqlstate: PgSqlErrorCode::ERRCODE_QUERY_CANCELED as i32, message });
    }
    progress::begin(running.id);
    let failure = match worker::attempt(|| ddl::here(|| attempt(running))) {
        Ok(pause) => {
            return Some(MoveResult::Done {
                rows: progress::report(running.id).map(|(_, rows)| rows),
                pause_ms: Some(pause.as_millis() as u64),
            });
        }
        Err(failure) => failure,
    };
    progress::enter(Phase::Retrying);
    let (sqlstate, message) = (failure.code().to_owned(), describe(&failure));
    log!("shard move {} was rolled back: {message}", running.id);
    if !TRANSIENT.iter().any(|prefix| sqlstate.starts_with(prefix)) && !is_done() {
        return Some(MoveResult::Failed { sqlstate: failure.sqlstate as i32, message });
    }
    if failure.sqlstate != PgSqlErrorCode::ERRCODE_QUERY_CANCELED {
        *last_error = Some(message);
        sleep(RETRY_DELAY);
    }
    None
}

/// Returns for how long the cutover blocked statements.
fn attempt(running: &Move) -> Duration {
    let Some(resharding) = &running.resharding else {
        shard_move::prepare(running);
        return commit(|nodes| cutover::run(running, &nodes.map, ShardMove::copy(running, &nodes.map)?));
    };
    match &resharding.origin {
        Origin::Split { group } => {
            split::prepare(group);
            commit(|nodes| cutover::run(running, &nodes.map, split::copy(running, resharding, group, &nodes.map)?))
        }
        Origin::Local { column, .. } | Origin::SingleShard { column, .. } => {
            distribution::prepare(running, resharding, column);
            commit(|nodes| cutover::run(running, &nodes.map, distribution::copy(running, resharding, column, nodes)?))
        }
    }
}

/// Runs the distributed transaction of a move. `body` returns the start of the pause, and this its length.
fn commit(body: impl FnOnce(&ddl::AllNodes) -> Result<Instant, OrochiError>) -> Duration {
    let paused_at = server::transaction(|| {
        SETTINGS.iter().for_each(|(name, value)| server::set_for_transaction(name, value));
        cutover::begin().and_then(|nodes| body(&nodes)).or_raise()
    });
    paused_at.elapsed()
}

fn describe(failure: &Failure) -> String {
    // The history is visible to monitoring roles, and the detail of a constraint violation has the row.
    let detail = failure.detail.as_ref().filter(|_| !failure.code().starts_with("23"));
    let mut text = detail.map_or_else(|| failure.message.clone(), |detail| format!("{}: {detail}", failure.message));
    text.truncate(text.floor_char_boundary(MAX_MESSAGE_BYTES));
    text
}
