//! A blocking client for statements on another server, used by worker threads and administrative functions.

use super::libpq::{Connection, Progress, Status};
use std::cell::Cell;
use std::ffi::{CStr, CString};
use std::time::{Duration, Instant};

/// How often a wait checks for interrupts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why there is no answer: the other server's error, or that it could not be reached.
#[derive(Clone, Debug)]
pub struct Failure {
    pub message: String,
}

/// Rows of values as text.
pub type Rows = Vec<Vec<Option<String>>>;

/// A blocking connection with a deadline for each call. It is unusable after a network failure.
pub struct Remote {
    connection: Connection,
    /// Called now and then while it waits; a session serves its interrupts there.
    on_wait: fn(),
    /// A statement was sent whose end has not come.
    busy: Cell<bool>,
}

impl Remote {
    /// Connects with parameters as libpq names them. Name resolution extends the deadline.
    pub fn connect(parameters: &[(&CStr, &str)], until: Instant, on_wait: fn()) -> Result<Self, Failure> {
        let began = Instant::now();
        let remote = Self::start(parameters, on_wait)?;
        remote.log_in(until + began.elapsed())
    }

    /// Logs in and out. The message of a refusal includes its SQLSTATE.
    pub fn try_login(parameters: &[(&CStr, &str)], until: Instant) -> Result<(), Failure> {
        let remote = Self::start(parameters, || {})?;
        remote.connection.report_sqlstates();
        remote.log_in(until).map(drop)
    }

    fn start(parameters: &[(&CStr, &str)], on_wait: fn()) -> Result<Self, Failure> {
        let unreachable = |message: String| Failure { message };
        let values: Result<Vec<CString>, _> = parameters.iter().map(|(_, value)| CString::new(*value)).collect();
        let values = values.map_err(|_| unreachable("parameter contains a null byte".into()))?;
        let pairs: Vec<(&CStr, &CStr)> =
            parameters.iter().zip(&values).map(|((name, _), value)| (*name, value.as_c_str())).collect();
        let connection = Connection::start(&pairs).map_err(|error| unreachable(error.to_string()))?;
        Ok(Self { connection, on_wait, busy: Cell::new(false) })
    }

    fn log_in(self, until: Instant) -> Result<Self, Failure> {
        self.wait(Progress::Write, until, || self.connection.poll_connect())?;
        Ok(self)
    }

    /// Whether the connection is of use for another statement.
    pub fn is_usable(&self) -> bool {
        !self.busy.get() && self.connection.is_usable()
    }

    /// The rows of a statement.
    pub fn query(&self, statement: &CStr, parameters: &[&str], until: Instant) -> Result<Rows, Failure> {
        let failure = |message: String| Failure { message };
        let values: Result<Vec<_>, _> = parameters.iter().map(|value| CString::new(*value).map(Some)).collect();
        let values = values.map_err(|_| failure("parameter contains a null byte".into()))?;
        self.busy.set(true);
        if !self.connection.send(statement, &values) {
            return Err(failure(self.connection.message()));
        }
        self.wait(Progress::Write, until, || self.connection.flush())?;
        let (mut rows, mut error) = (Rows::new(), None);
        loop {
            self.wait(Progress::Read, until, || self.connection.receive())?;
            let Some(answer) = self.connection.result() else { break };
            if answer.status() == Status::Failed {
                let message = answer.error_field(b'M').unwrap_or_else(|| self.connection.message());
                error = Some(Failure { message });
                continue;
            }
            let value = |row, column| answer.value(row, column).map(|value| value.to_string_lossy().into_owned());
            let row = |row| (0..answer.columns()).map(|column| value(row, column)).collect();
            rows.extend((0..answer.rows()).map(row));
        }
        self.busy.set(false);
        error.map_or(Ok(rows), Err)
    }

    /// Calls `advance` until it has nothing to wait for, first for what is given.
    fn wait(&self, first: Progress, until: Instant, advance: impl Fn() -> Progress) -> Result<(), Failure> {
        let mut wanted = if first == Progress::Read { advance() } else { first };
        loop {
            let event = match wanted {
                Progress::Done => return Ok(()),
                Progress::Failed => return Err(Failure { message: self.connection.message() }),
                Progress::Read => libc::POLLIN,
                Progress::Write => libc::POLLOUT,
            };
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Failure { message: "timed out waiting for a response".into() });
            }
            let milliseconds = left.min(POLL_INTERVAL).as_millis() as i32 + 1;
            let is_ready = super::socket::poll(self.connection.socket(), event, milliseconds);
            (self.on_wait)();
            if is_ready {
                wanted = advance();
            }
        }
    }
}
