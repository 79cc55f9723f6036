//! The client through which backends send requests to the local Raft worker.

use super::directory::Directory;
use super::message::{LIMIT, Message, Reply, Request, Status};
use super::state::{Command, Outcome};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use pgrx::PgSqlErrorCode;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// How often a session that waits looks whether it is to be interrupted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn not_done(what: &str, detail: String) -> OrochiError {
    OrochiError::NotDone {
        what: what.into(),
        sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        detail,
        hint: Some("Check orochi.cluster_health(), then retry."),
    }
}

/// Waits a moment, and ends with an error if the session is interrupted.
fn pause(until: Instant) -> io::Result<()> {
    check_for_interrupts();
    if Instant::now() < until { Ok(()) } else { Err(ErrorKind::TimedOut.into()) }
}

/// Connects to the worker, which may be starting.
fn connect(until: Instant) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(Directory::default().socket()) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                // No worker will listen on a copy or on a server that has left.
                Directory::default().check_startable()?;
                std::thread::sleep(POLL_INTERVAL);
                pause(until).map_err(|_| error)?;
            }
            result => return result,
        }
    }
}

fn read(stream: &mut UnixStream, mut bytes: &mut [u8], until: Instant) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.read(bytes) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => bytes = &mut bytes[count..],
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => pause(until)?,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Hands the worker a message that has its length before it, and returns the answer without.
pub fn exchange(framed: &[u8], within: Duration) -> Result<Vec<u8>, OrochiError> {
    let until = Instant::now() + within;
    let ask = || {
        let mut stream = connect(until)?;
        stream.set_read_timeout(Some(POLL_INTERVAL))?;
        stream.set_write_timeout(Some(within))?;
        stream.write_all(framed)?;
        let mut length = [0; 4];
        read(&mut stream, &mut length, until)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > LIMIT {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut answer = vec![0; length];
        read(&mut stream, &mut answer, until)?;
        Ok(answer)
    };
    ask().map_err(|error: io::Error| not_done("could not communicate with the Raft worker", format!("{error}.")))
}

pub fn ask(request: Request, within: Duration) -> Result<Reply, OrochiError> {
    let wrong = |error: serde_json::Error| OrochiError::Internal(format!("invalid Raft message: {error}"));
    let answer = exchange(&Message::local(request).to_frame().map_err(wrong)?, within)?;
    Reply::parse(&answer).map_err(wrong)
}

fn unexpected(reply: &Reply) -> OrochiError {
    OrochiError::Internal(format!("unexpected reply from the Raft worker: {reply:?}"))
}

/// What this server's member knows.
pub fn status(within: Duration) -> Result<Status, OrochiError> {
    match ask(Request::Status, within)? {
        Reply::Status(status) => Ok(*status),
        reply => Err(unexpected(&reply)),
    }
}

/// Has this server's member end, whose worker removes what it has kept.
pub fn leave(within: Duration) -> Result<(), OrochiError> {
    ask(Request::Leave, within).map(drop)
}

/// Has another member lead if this server's does, and returns what that knows then.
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

/// Has the cluster agree on a command. An error of no answer says nothing about whether it was carried out; it can be repeated.
pub fn propose(command: Command, within: Duration) -> Result<Outcome, OrochiError> {
    let milliseconds = within.as_millis() as u64;
    match ask(Request::Propose { command, within: milliseconds }, within + Duration::from_secs(1))? {
        Reply::Applied { outcome, .. } => Ok(outcome),
        Reply::NotFinalized { required } => Err(OrochiError::NotDone {
            what: "could not change the cluster before its upgrade is finalized".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: format!("The change requires cluster version {required}."),
            hint: Some("Upgrade all servers, then call orochi.finalize_upgrade()."),
        }),
        Reply::Unknown(why) => Err(not_done("timed out waiting for Raft consensus", format!("Last error: {why}."))),
        reply => Err(unexpected(&reply)),
    }
}
