//! Copies finished shard moves from the cluster map to the audit log. Every node does, so a move's event does not depend on its source.

use crate::audit::{self, Event, Outcome};
use crate::cluster::metadata::map::moves::{Ending, Move, MoveResult};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::pg::error::report::sqlstate_text;
use crate::workers::jobs::JobContext;
use serde_json::json;
use std::cell::Cell;

/// Microseconds from the Unix epoch to PostgreSQL's.
const EPOCH_OFFSET: i64 = 946_684_800_000_000;

thread_local! {
    /// The token of the newest move that this process has recorded.
    static RECORDED: Cell<Option<i64>> = const { Cell::new(None) };
}

pub fn record_finished_moves(context: &JobContext) {
    let record = || {
        let map = map::current().ok()??;
        let history = &map.moves.history;
        for (ended, ending) in history.iter().rev().take_while(|(ended, _)| Some(ended.token()) != RECORDED.get()) {
            let event = event(&map, ended, ending);
            if audit::store(&event) && ended.source == map.me {
                event.log();
            }
        }
        history.back().map(|(ended, _)| ended.token())
    };
    RECORDED.set(context.attempt("auditing shard moves", record).flatten());
}

fn event(map: &ClusterMap, ended: &Move, ending: &Ending) -> Event {
    let mut event = Event {
        event_id: format!("{:016x}", ended.token()),
        started_at: ended.started_at.unwrap_or(ending.at) + EPOCH_OFFSET,
        finished_at: Some(ending.at + EPOCH_OFFSET),
        node: Some(ended.source),
        database: map.database.clone(),
        action: "shard_transfer".into(),
        object: Some(ended.group.clone()),
        user_name: ended.user.clone(),
        role_name: ended.role.clone(),
        backend_type: "orochi shard mover".into(),
        ..Event::default()
    };
    event.add_details(match &ended.resharding {
        None => json!({"move_id": ended.id, "shard": ended.shard, "target_node": ended.target, "bytes": ended.bytes}),
        Some(new) => json!({"move_id": ended.id, "table": new.table, "shard_count": new.shards, "bytes": ended.bytes}),
    });
    event.result = match &ending.result {
        MoveResult::Done { .. } => Outcome::Succeeded,
        MoveResult::Cancelled => Outcome::Cancelled,
        MoveResult::Failed { sqlstate, message } => {
            event.set_error(&sqlstate_text(*sqlstate), Some(message));
            Outcome::Failed
        }
    };
    event
}
