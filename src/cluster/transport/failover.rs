//! Hides a failover from transactions that have not used the node yet.
//!
//! Connecting is retried until a standby has taken over. A cached link may turn out to be dead only after a statement was sent on it, so the first statement of a
//! remote transaction is kept until its first result, and sent again to the new primary. The first attempt cannot have committed anything.

use super::autocommit;
use super::context::Context;
use super::link::{Link, Replay, Request, SessionEvents};
use crate::cluster::failover::fence;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::backend::is_superseded;
use crate::cluster::sys::client::libpq::TransactionState;
use crate::pg::error::OrochiError;
use crate::pg::server::process;
use crate::pg::session_state::Scoped;
use pgrx::PgSqlErrorCode::{ERRCODE_CONNECTION_FAILURE, ERRCODE_SQLSERVER_REJECTED_ESTABLISHMENT_OF_SQLCONNECTION};
use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a statement waits beyond `orochi.failover_timeout`.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(7);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a link caches whether its node has a standby.
const CACHE_TIME: Duration = Duration::from_secs(1);
/// A node that has committed within this time is taken to be up.
const RECENT: Duration = Duration::from_millis(250);
/// The statement itself may be what crashes the server.
const MAX_REPLAYS: u8 = 2;

thread_local! {
    static FAILS_FAST: Cell<bool> = const { Cell::new(false) };
}

/// Runs periodic work, which must not wait for a failover.
pub fn without_waiting<R>(body: impl FnOnce() -> R) -> R {
    let _scope = Scoped::set(&FAILS_FAST, true);
    body()
}

/// Whether an error says that no server answers as the node.
pub fn is_unavailable(error: &OrochiError) -> bool {
    matches!(
        error,
        OrochiError::OperationFailed {
            sqlstate: ERRCODE_CONNECTION_FAILURE | ERRCODE_SQLSERVER_REJECTED_ESTABLISHMENT_OF_SQLCONNECTION,
            ..
        }
    )
}

/// Opens a link, waiting for a failover if one is possible.
pub(super) fn open(id: NodeId) -> Result<Link, OrochiError> {
    let deadline = Instant::now() + fence::settings::failover_timeout() + PROMOTION_TIMEOUT;
    let node = || map::current().map(|map| map.and_then(|map| map.node(id).cloned()));
    loop {
        let tried = node()?;
        match Link::open(id) {
            Err(error) if is_unavailable(&error) && Instant::now() < deadline => {
                if node()? == tried {
                    if FAILS_FAST.get() || fence::is_isolated_client() || !fence::has_standby(id) {
                        return Err(error);
                    }
                    process::wait(RETRY_INTERVAL);
                }
            }
            outcome => return outcome,
        }
    }
}

impl Link {
    pub fn is_superseded(&self) -> bool {
        let node = self.node();
        is_superseded(node.id, node.epoch)
    }

    fn has_standby(&self) -> bool {
        let cached = self.has_standby.get().filter(|(_, since)| since.elapsed() < CACHE_TIME);
        let found = cached.unwrap_or_else(|| (fence::has_standby(self.node().id), Instant::now()));
        self.has_standby.set(Some(found));
        found.0
    }

    /// Whether the next statement should be one that can be sent again, and so must not commit.
    pub fn prefers_replay(&self, is_read: bool) -> bool {
        (is_read || self.committed_at.get().is_none_or(|at| at.elapsed() > RECENT)) && self.has_standby()
    }

    /// Keeps the statement that is about to be sent, if it begins a transaction block or only reads.
    pub(super) fn keep_for_replay(&self, context: &Context, is_read: bool, request: impl FnOnce() -> Request) {
        let pending = self.unsent.borrow();
        let is_first = if self.level.get() > 0 { !pending.is_empty() } else { is_read && !autocommit::is_undecided() };
        let is_kept = is_first && self.transaction() == TransactionState::Idle && self.has_standby();
        self.replay.replace(is_kept.then(|| {
            let (context, pending) = (context.clone(), pending.clone());
            Box::new(Replay { context, pending, request: request(), notices: Self::notice_count(), attempts: 0 })
        }));
    }

    /// Waits for the first result of a statement, which is replayed if the connection is lost before.
    pub(super) fn first_result<T>(&self, read: impl Fn() -> Result<T, OrochiError>) -> Result<T, OrochiError> {
        loop {
            match read() {
                Err(error) => self.replay_after(error)?,
                outcome => {
                    self.replay.take();
                    return outcome;
                }
            }
        }
    }

    /// Reconnects and sends the kept statement again, or returns the error.
    pub(super) fn replay_after(&self, error: OrochiError) -> Result<(), OrochiError> {
        let Some(mut replay) = self.replay.take() else { return Err(error) };
        if !is_unavailable(&error) || replay.attempts == MAX_REPLAYS || replay.notices != Self::notice_count() {
            return Err(error);
        }
        replay.attempts += 1;
        self.take_connection_of(open(self.node().id)?);
        let (connection, context, pending) = (&self.connection, self.describe(&replay.context), replay.pending.clone());
        let queued = match &replay.request {
            Request::Script(text) => self.queue_script(Some(context), pending, text),
            Request::Statement(text, parameters) => {
                self.queue_pipeline(Some(context), pending, None, || connection.send(text, parameters))
            }
            Request::Deparsed { name, prepare, parameters } => {
                self.queue_pipeline(Some(context), pending, Some(prepare.to_sql()), || {
                    connection.send_prepared(name, parameters)
                })
            }
        };
        self.replay.replace(Some(replay));
        self.transmit(queued)
    }
}
