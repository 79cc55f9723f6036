//! The client through which backends send requests to the local Raft worker.

use super::directory::Directory;
use super::message::{Message, Reply, Request, SIZE_LIMITS, Status};
use super::state::{Command, Outcome};
use crate::cluster::sys::client::socket;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_ipc::Client;
use pgrx::PgSqlErrorCode;
use std::io::{self, ErrorKind};
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

/// How often a wait checks for interrupts, and a failed connection is retried.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn not_done(what: &str, detail: String) -> OrochiError {
    OrochiError::OperationFailed {
        what: what.into(),
        sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        detail,
        hint: Some("Check orochi.cluster_health(), then retry."),
    }
}

/// Leaves the latch alone, so that a background worker loses no wake-up during a request.
fn wait(descriptor: RawFd, to_write: bool, timeout: Duration) {
    if !socket::await_ready(descriptor, to_write, timeout.clamp(Duration::from_millis(1), POLL_INTERVAL)) {
        check_for_interrupts();
    }
}

/// Connects to the worker, which may be starting.
fn connect(deadline: Instant) -> io::Result<Client> {
    let directory = Directory::default();
    Client::connect(directory.socket(), SIZE_LIMITS, wait, |error| {
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) {
            return Err(error);
        }
        // No worker will listen on a copy or on a server that has left.
        directory.check_startable()?;
        std::thread::sleep(POLL_INTERVAL);
        check_for_interrupts();
        if Instant::now() < deadline { Ok(()) } else { Err(error) }
    })
}

/// Sends a serialized [`Message`] to the worker, and returns its serialized [`Reply`].
pub fn exchange(message: &[u8], within: Duration) -> Result<Vec<u8>, OrochiError> {
    let deadline = Instant::now() + within;
    let ask = || {
        let (mut client, timeout) = (connect(deadline)?, orochi_ipc::until(deadline));
        client.send(message, &[], &timeout)?;
        Ok(client.receive(&timeout)?.header)
    };
    ask().map_err(|error: io::Error| not_done("could not communicate with the Raft worker", format!("{error}.")))
}

pub fn ask(request: Request, within: Duration) -> Result<Reply, OrochiError> {
    let wrong = |error: serde_json::Error| OrochiError::Internal(format!("invalid Raft message: {error}"));
    let answer = exchange(&Message::local(request).to_json().map_err(wrong)?, within)?;
    Reply::parse(&answer).map_err(wrong)
}

fn unexpected(reply: &Reply) -> OrochiError {
    OrochiError::Internal(format!("unexpected reply from the Raft worker: {reply:?}"))
}

/// The Raft status of this server.
pub fn status(within: Duration) -> Result<Status, OrochiError> {
    match ask(Request::Status, within)? {
        Reply::Status(status) => Ok(*status),
        reply => Err(unexpected(&reply)),
    }
}

/// Stops this server's member. The worker then deletes its state.
pub fn leave(within: Duration) -> Result<(), OrochiError> {
    ask(Request::Leave, within).map(drop)
}

/// Transfers leadership if this server has it, and returns the new status.
pub fn step_down(within: Duration) -> Result<Status, OrochiError> {
    match ask(Request::StepDown, within)? {
        Reply::Status(status) if status.beat.leader.is_some_and(|leader| leader != status.member) => Ok(*status),
        Reply::Status(_) => Err(not_done(
            "could not transfer Raft leadership to another node",
            "A majority of the voters must be reachable, and another voter's log must be up to date.".into(),
        )),
        reply => Err(unexpected(&reply)),
    }
}

/// Commits a command through Raft. After a timeout its outcome is unknown, and it can be retried.
pub fn propose(command: Command, within: Duration) -> Result<Outcome, OrochiError> {
    let milliseconds = within.as_millis() as u64;
    match ask(Request::Propose { command, within: milliseconds }, within + Duration::from_secs(1))? {
        Reply::Applied { outcome, .. } => Ok(outcome),
        Reply::NotFinalized { required } => Err(OrochiError::OperationFailed {
            what: "could not change the cluster before its upgrade is finalized".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("The change requires cluster version {required}."),
            hint: Some("Upgrade all servers, then call orochi.finalize_upgrade()."),
        }),
        Reply::Unknown(why) => Err(not_done("timed out waiting for Raft consensus", format!("Last error: {why}."))),
        reply => Err(unexpected(&reply)),
    }
}
