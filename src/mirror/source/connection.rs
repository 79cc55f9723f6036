//! A connection to the source. Its waits are interruptible, and its errors are raised with the source's SQLSTATE.

use super::SHARED_SETTINGS;
use super::endpoint::{self, Endpoint};
use crate::cluster::sys::client::libpq::{
    Connection, CopyData, NoticeHandler, Progress, QueryResult, Status, TransactionState,
};
use crate::cluster::sys::client::socket;
use crate::mirror::errors;
use crate::pg::error::report::Report;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::process;
use pgrx::PgSqlErrorCode;
use serde::de::DeserializeOwned;
use std::ffi::CString;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(3);
/// Short waits for locks keep the source's own statements from queuing behind ours. Keepalives release our locks if this machine vanishes,
/// and connection checks if the worker exits during a long statement.
const SETTINGS: &str = "SET lock_timeout = '5s'; SET synchronous_commit = local; SET max_parallel_workers_per_gather = 0;
    SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5;
    SELECT set_config(name, '1s', false) FROM pg_settings WHERE name = 'client_connection_check_interval' AND version() ~ 'linux';
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_in_transaction_session_timeout', 'idle_session_timeout', 'transaction_timeout')";
static IGNORE_NOTICE: NoticeHandler = |_| {};

/// Statements have no time limit, since a copy can take hours. TCP keepalives detect a lost source.
pub struct Source {
    pub(super) connection: Connection,
}

impl Source {
    pub fn connect(endpoint: &Endpoint) -> Self {
        Self::open(endpoint, "false")
    }

    pub fn connect_for_replication(endpoint: &Endpoint) -> Self {
        Self::open(endpoint, "database")
    }

    fn open(endpoint: &Endpoint, replication: &str) -> Self {
        let given = endpoint.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let all = given.chain([("replication", replication), ("client_encoding", "UTF8")]);
        let owned = Vec::from_iter(all.map(|(name, value)| (terminated(name), terminated(value))));
        let parameters = Vec::from_iter(owned.iter().map(|(name, value)| (name.as_c_str(), value.as_c_str())));
        let source = Self { connection: Connection::start(&parameters).or_raise() };
        source.connection.on_notice(&IGNORE_NOTICE);
        let seconds = endpoint.get("connect_timeout").and_then(|seconds| seconds.parse().ok());
        source.log_in(seconds.filter(|seconds| *seconds > 0).map_or(Duration::MAX, Duration::from_secs)).or_raise();
        if endpoint.needs_password && !source.connection.used_password() {
            endpoint::password_required().raise();
        }
        let shared = SHARED_SETTINGS.iter().map(|(name, value)| {
            format!("SELECT pg_catalog.set_config('{}', '{}', false);", name.to_string_lossy(), value.to_string_lossy())
        });
        source.run(&(String::from_iter(shared) + SETTINGS));
        source
    }

    fn log_in(&self, timeout: Duration) -> Result<(), OrochiError> {
        let failed = |detail| OrochiError::OperationFailed {
            what: "could not connect to the mirror's source".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
            detail,
            hint: Some("Check the source and the connection string, which orochi.alter_mirror() changes."),
        };
        let (started, mut progress) = (Instant::now(), Progress::Write);
        while progress != Progress::Done {
            let (socket, writes) = (self.connection.socket(), progress == Progress::Write);
            if progress == Progress::Failed || socket < 0 {
                return Err(failed(self.connection.message()));
            } else if started.elapsed() > timeout {
                return Err(failed(format!("It did not answer within {} seconds.", timeout.as_secs())));
            }
            process::wait_for_socket(socket, writes, POLL_INTERVAL);
            if socket::await_ready(socket, writes, Duration::ZERO) {
                progress = self.connection.poll_connect();
            }
        }
        Ok(())
    }

    pub fn major_version(&self) -> u32 {
        let version = self.connection.parameter(c"server_version");
        version.split(|c: char| !c.is_ascii_digit()).next().and_then(|major| major.parse().ok()).unwrap_or(0)
    }

    /// Lets a thread watch the connection without using it.
    pub(super) fn duplicate_socket(&self) -> OwnedFd {
        let socket = self.connection.socket();
        if socket < 0 {
            failure(&self.connection, None).raise();
        }
        // SAFETY: libpq keeps the socket open until the next call on this connection, and the borrow ends before that.
        let duplicate = unsafe { BorrowedFd::borrow_raw(socket) }.try_clone_to_owned();
        let failed = |error| OrochiError::OutOfMemory { detail: format!("Could not duplicate a socket: {error}.") };
        duplicate.map_err(failed).or_raise()
    }

    /// Runs statements or a replication command, and returns the first row of the last result. A COPY is left running.
    pub fn run(&self, statements: &str) -> Vec<String> {
        self.send(statements);
        self.first_row()
    }

    pub(super) fn send(&self, statements: &str) {
        let is_sent = self.connection.send_script(&terminated(statements));
        self.drive(|| if is_sent { self.connection.flush() } else { Progress::Failed });
    }

    /// Waits briefly for the result of [`Self::send`].
    pub(super) fn has_answered(&self, timeout: Duration) -> bool {
        process::wait_for_socket(self.connection.socket(), false, timeout);
        self.connection.receive() == Progress::Failed || self.connection.has_result()
    }

    pub(super) fn first_row(&self) -> Vec<String> {
        let answer = self.finish(true);
        let Some(answer) = answer.filter(|answer| answer.rows() > 0) else { return Vec::new() };
        (0..answer.columns())
            .map(|column| answer.value(0, column).unwrap_or_default().to_string_lossy().into())
            .collect()
    }

    /// The rows of a query whose only column is JSON.
    pub fn query<T: DeserializeOwned>(&self, query: &str, parameters: &[&str]) -> Vec<T> {
        let parameters = Vec::from_iter(parameters.iter().map(|value| Some(terminated(value))));
        Self::parse(self.finish(self.connection.send(&terminated(query), &parameters)))
    }

    /// Like [`Self::query`], for one that locks many tables. It gives way and starts again before it could make the source's DDL the victim of a deadlock.
    pub fn query_catalog<T: DeserializeOwned>(&self, query: &str, parameters: &[&str]) -> Vec<T> {
        let parameters = Vec::from_iter(parameters.iter().map(|value| Some(terminated(value))));
        let (begin, end) = match self.connection.transaction() {
            TransactionState::Idle => ("BEGIN; SET LOCAL idle_in_transaction_session_timeout = '5s'", "ROLLBACK"),
            _ => ("SAVEPOINT catalog", "ROLLBACK TO catalog; RELEASE catalog"),
        };
        let started = Instant::now();
        loop {
            self.run(&format!("{begin}; SET LOCAL lock_timeout = '50ms'"));
            let outcome = self.outcome(self.connection.send(&terminated(query), &parameters));
            self.run(end);
            match outcome {
                Ok(answer) => return Self::parse(answer),
                // An object that is dropped during the query causes an internal error.
                Err(error) if ["55P03", "XX000"].contains(&&*error.sqlstate) && started.elapsed() < CATALOG_TIMEOUT => {
                    process::wait(POLL_INTERVAL / 5)
                }
                Err(error) => error.raise(),
            }
        }
    }

    fn parse<T: DeserializeOwned>(answer: Option<QueryResult>) -> Vec<T> {
        let Some(answer) = answer else { return Vec::new() };
        let values = (0..answer.rows()).filter_map(|row| answer.value(row, 0));
        let parsed = values.map(|json| serde_json::from_slice(json.to_bytes()));
        parsed.map(|row| row.map_err(|error| errors::protocol(error.to_string())).or_raise()).collect()
    }

    /// The value of an expression that is not NULL.
    pub fn value<T: DeserializeOwned>(&self, expression: &str, parameters: &[&str]) -> T {
        let found = self.query(&format!("SELECT to_json(({expression}))"), parameters).pop();
        found.ok_or_else(|| errors::protocol("A query has returned no value.")).or_raise()
    }

    /// Appends the next row of a running COPY. False once that has ended successfully.
    pub fn read_row(&self, buffer: &mut Vec<u8>) -> bool {
        loop {
            match self.connection.copy_data(|row| buffer.extend_from_slice(row)) {
                CopyData::Read => return true,
                CopyData::Pending => {
                    if !socket::has_input(self.connection.socket()) {
                        self.wait(Progress::Read);
                    }
                    if self.connection.receive() == Progress::Failed {
                        self.wait(Progress::Failed);
                    }
                }
                CopyData::Failed => self.wait(Progress::Failed),
                CopyData::Ended => {
                    self.finish(true);
                    return false;
                }
            }
        }
    }

    fn finish(&self, is_sent: bool) -> Option<QueryResult> {
        self.outcome(is_sent).unwrap_or_else(|error| error.raise())
    }

    fn outcome(&self, is_sent: bool) -> Result<Option<QueryResult>, Box<Report>> {
        self.drive(|| if is_sent { self.connection.flush() } else { Progress::Failed });
        let mut last: Option<QueryResult> = None;
        loop {
            self.drive(|| if self.connection.has_result() { Progress::Done } else { self.connection.receive() });
            match self.connection.result() {
                Some(answer) if answer.status() == Status::CopyOut => return Ok(None),
                Some(answer) => last = last.filter(|last| last.status() == Status::Failed).or(Some(answer)),
                None => break,
            }
        }
        if last.as_ref().is_some_and(|answer| answer.status() == Status::Failed) {
            return Err(failure(&self.connection, last).into());
        }
        Ok(last)
    }

    fn drive(&self, step: impl Fn() -> Progress) {
        std::iter::repeat_with(step).take_while(|progress| *progress != Progress::Done).for_each(|it| self.wait(it));
    }

    fn wait(&self, progress: Progress) {
        if progress == Progress::Failed || self.connection.socket() < 0 {
            failure(&self.connection, None).raise();
        }
        let _guard = CancelOnInterrupt(&self.connection);
        process::wait_for_socket(self.connection.socket(), progress == Progress::Write, POLL_INTERVAL);
    }
}

/// Cancels the running statement if a wait is interrupted. A source without connection checks would finish it, and keep its locks until then.
struct CancelOnInterrupt<'a>(&'a Connection);

impl Drop for CancelOnInterrupt<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            cancel(self.0);
        }
    }
}

pub(super) fn cancel(connection: &Connection) {
    // Sending blocks if the source is unreachable.
    let request = connection.cancel_request();
    process::spawn_thread("mirror cancel", move || request.send()).ok();
}

/// The source's error, or else a lost connection. Any thread may call it.
pub(super) fn failure(connection: &Connection, answer: Option<QueryResult>) -> Report {
    match answer.map(|answer| answer.report()).filter(|report| !report.sqlstate.is_empty()) {
        Some(report) => Report { message: format!("error on the mirror's source: {}", report.message), ..report },
        None => Report {
            sqlstate: "08006".into(),
            message: "lost the connection to the mirror's source".into(),
            detail: Some(connection.message()).filter(|message| !message.is_empty()),
            ..Report::default()
        },
    }
}

fn terminated(text: &str) -> CString {
    CString::new(text).unwrap_or_default()
}
