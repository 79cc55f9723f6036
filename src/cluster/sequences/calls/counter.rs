//! Operations on the counter of a single-counter sequence, from any node. The caller checks privileges.

use super::prefetch;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::participant;
use crate::cluster::sequences::home;
use crate::cluster::transport::rpc::{Mode, Rpc};
use crate::pg::access::sequence::{self, Name, State};
use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::backend;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;

/// How often one operation follows a counter that has just moved.
const MAX_HOPS: usize = 8;

/// Waits until the values that this transaction has drawn would survive a failover.
pub static MAKE_DURABLE: OnceLock<fn()> = OnceLock::new();

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Operation {
    /// At least one value, and at most `count`.
    Draw {
        count: usize,
    },
    /// Takes back the values after `to`, unless others have drawn beyond `from`.
    Rewind {
        from: i64,
        to: i64,
    },
    Set {
        value: i64,
        is_called: bool,
    },
    Read,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Done {
        drawn: Vec<i64>,
        state: State,
    },
    MovedTo(NodeId),
    /// This node has no such single-counter sequence.
    Missing,
}

/// Locks a sequence. Returns its home if that is another node; otherwise the counter stays here until the transaction ends.
pub fn lock(sequence: Oid) -> Option<NodeId> {
    home::node_of(sequence)?;
    // A stronger lock on a parked copy would deadlock with ALTER SEQUENCE, which locks the nodes one by one.
    let is_remote = home::remote_node_of(sequence).is_some();
    drop(OpenRel::table(sequence, if is_remote { LockMode::AccessShare } else { LockMode::RowExclusive }));
    if is_remote && home::remote_node_of(sequence).is_none() {
        drop(OpenRel::table(sequence, LockMode::RowExclusive));
    }
    home::remote_node_of(sequence)
}

pub(super) fn draw(sequence: Oid, count: usize) -> Result<Vec<i64>, OrochiError> {
    execute(sequence, Operation::Draw { count }).map(|(drawn, _)| drawn)
}

pub(super) fn rewind(sequence: Oid, from: i64, to: i64) -> Result<(), OrochiError> {
    execute(sequence, Operation::Rewind { from, to }).map(drop)
}

/// The home checks the UPDATE privilege.
pub fn set(sequence: Oid, value: i64, is_called: bool) -> Result<(), OrochiError> {
    server::forbid_if_read_only(c"setval()");
    prefetch::release()?;
    execute(sequence, Operation::Set { value, is_called }).map(drop)
}

pub fn read(sequence: Oid) -> Result<State, OrochiError> {
    prefetch::release()?;
    execute(sequence, Operation::Read).map(|(_, state)| state)
}

fn execute(sequence: Oid, operation: Operation) -> Result<(Vec<i64>, State), OrochiError> {
    let (me, mut node) = (map::current()?.map(|map| map.me), lock(sequence));
    for _ in 0..MAX_HOPS {
        let reply = match node.filter(|node| Some(*node) != me) {
            None => execute_here(sequence, operation),
            // Counters are not transactional, so the home need not take part in the commit.
            Some(node) => {
                let name = Name::of(sequence).ok_or(OrochiError::NoSuchRelation { oid: sequence })?;
                Request(name, operation).ask(node)?
            }
        };
        node = match reply {
            Reply::Done { drawn, state } => return Ok((drawn, state)),
            Reply::MovedTo(node) => Some(node),
            // If it has become interleaved, the lock on this node's copy waits for that commit.
            Reply::Missing => None,
        };
    }
    Err(OrochiError::OperationFailed {
        what: format!("could not find the counter of sequence {}", relations::sql_name(sequence)),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The sequence is being changed, or its creation has not been committed.".into(),
        hint: Some("Retry the transaction. Commit a new sequence before triggers on other nodes use it."),
    })
}

fn execute_here(oid: Oid, operation: Operation) -> Reply {
    drop(OpenRel::table(oid, LockMode::RowExclusive));
    if let Some(home) = home::remote_node_of(oid) {
        return Reply::MovedTo(home);
    }
    let (mut drawn, is_single) = (Vec::new(), home::node_of(oid).is_some());
    match operation {
        Operation::Draw { count } => drawn = draw_here(oid, count),
        Operation::Rewind { from, to } if is_single => sequence::compare_and_set(oid, from, State::after(to)),
        Operation::Set { value, is_called } if is_single => sequence::set_value(oid, value, is_called),
        Operation::Set { .. } => return Reply::Missing,
        Operation::Rewind { .. } | Operation::Read => {}
    }
    Reply::Done { drawn, state: sequence::state(oid) }
}

/// Stops before the end of the range.
fn draw_here(oid: Oid, count: usize) -> Vec<i64> {
    let parameters = sequence::parameters(oid);
    let has_successor = |value: &i64| {
        parameters
            .is_some_and(|it| value.checked_add(it.increment).is_some_and(|next| (it.min..=it.max).contains(&next)))
    };
    let mut drawn = Vec::new();
    while drawn.len() < count && drawn.last().is_none_or(has_successor) {
        drawn.push(sequence::next_value(oid, false));
    }
    drawn
}

#[derive(Serialize, Deserialize)]
struct Request(Name, Operation);

impl Rpc for Request {
    const CALL: &str = "SELECT orochi_internal.sequence_request($1)";

    fn mode(&self) -> Mode {
        // In a block, the lock on the counter makes ALTER SEQUENCE wait for this transaction.
        if state::is_block() { Mode::Reading } else { Mode::Autocommit }
    }

    fn since(&self) -> Version {
        Version::V2
    }

    /// The coordinator has checked the user's privileges. The call must be the top-level statement, because other internal ones run user code.
    fn check_privilege(_: Option<&Self>) -> Result<(), OrochiError> {
        let is_top_level =
            backend::with_client_statement(|text| text.to_bytes() == Self::CALL.as_bytes()) == Some(true);
        if !participant::is_internal() || !is_top_level {
            return Err(OrochiError::Forbidden { what: "this function is reserved for requests between nodes".into() });
        }
        Ok(())
    }

    fn execute(&self) -> Result<serde_json::Value, OrochiError> {
        let Self(name, operation) = self;
        let reply = name.find().map_or(Reply::Missing, |sequence| execute_here(sequence, *operation));
        if matches!(operation, Operation::Draw { .. } | Operation::Set { .. }) {
            MAKE_DURABLE.get().inspect(|flush| flush());
        }
        Ok(serde_json::json!(reply))
    }
}

#[pg_extern(sql = false)]
fn sequence_request(request: &str) -> String {
    Request::accept(request).and_then(|request| request.execute()).or_raise().to_string()
}
