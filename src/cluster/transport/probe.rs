//! Short-lived connections that are driven concurrently under one deadline.
//!
//! They are independent of the session's transaction and connection budget, so a failure never aborts the caller.

use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::sys::client::libpq::{Connection, Progress, Status};
use crate::pg::check_for_interrupts;
use crate::pg::server::process::ExternalFile;
use std::ffi::{CStr, CString};
use std::time::{Duration, Instant};

const INTERRUPT_INTERVAL_MS: i32 = 50;
const OPTIONS: &str = "-c search_path=pg_catalog,pg_temp -c statement_timeout=10s -c lock_timeout=100ms -c jit=off \
    -c idle_session_timeout=60s -c client_min_messages=error -c default_transaction_isolation=read\\ committed";

pub type Rows = Vec<Vec<Option<String>>>;

#[derive(Clone)]
pub enum Failure {
    Timeout,
    /// From libpq or the server. It may name files and addresses.
    Error(String),
}

pub struct Probe {
    connection: Result<(Connection, ExternalFile), Failure>,
    progress: Progress,
    /// `None` while connecting.
    result: Option<Result<Rows, Failure>>,
}

impl Probe {
    /// With an empty password, libpq reads the password file.
    pub fn log_in(peer: &Peer, database: &str, role: &str, password: &str) -> Self {
        Self::connect(&[
            (c"host", &peer.host),
            (c"port", &peer.port.to_string()),
            (c"dbname", database),
            (c"user", role),
            (c"password", password),
            // A fenced server admits this name.
            (c"application_name", "orochi admin"),
            (c"client_encoding", "UTF8"),
            (c"options", OPTIONS),
        ])
    }

    fn connect(parameters: &[(&CStr, &str)]) -> Self {
        let values = Vec::from_iter(parameters.iter().map(|(_, value)| CString::new(*value).unwrap_or_default()));
        let pairs = Vec::from_iter(parameters.iter().zip(&values).map(|((name, _), value)| (*name, value.as_c_str())));
        let start = || {
            let file = ExternalFile::reserve().ok_or("max_files_per_process is exhausted")?;
            let connection = Connection::start(&pairs).map_err(|error| error.to_string())?;
            if connection.socket() < 0 { Err(connection.message()) } else { Ok((connection, file)) }
        };
        Self { connection: start().map_err(Failure::Error), progress: Progress::Write, result: None }
    }

    /// Why the connection is unusable.
    pub fn failure(&self) -> Option<&Failure> {
        self.connection.as_ref().err()
    }

    /// Starts one or more statements.
    pub fn send(&mut self, script: &str) {
        let Ok((connection, _)) = &self.connection else { return };
        (self.progress, self.result) = (Progress::Write, Some(Ok(Rows::new())));
        if !connection.send_script(&CString::new(script).unwrap_or_default()) {
            self.connection = Err(Failure::Error(connection.message()));
        }
    }

    /// The rows of the script, after [`wait`].
    pub fn take_rows(&mut self) -> Result<Rows, Failure> {
        self.failure().cloned().map(Err).or(self.result.take()).unwrap_or(Err(Failure::Timeout))
    }

    fn awaited_event(&self) -> Option<libc::pollfd> {
        let events = match self.progress {
            Progress::Read => libc::POLLIN,
            Progress::Write => libc::POLLOUT,
            Progress::Done | Progress::Failed => return None,
        };
        Some(libc::pollfd { fd: self.connection.as_ref().ok()?.0.socket(), events, revents: 0 })
    }

    fn advance(&mut self) {
        let Ok((connection, _)) = &self.connection else { return };
        self.progress = match &mut self.result {
            None => connection.poll_connect(),
            Some(result) => exchange(connection, result),
        };
        if self.progress == Progress::Failed {
            self.connection = Err(Failure::Error(connection.message()));
        }
    }
}

/// "node 2" for a primary; otherwise the role and member ID, such as "standby 5".
pub fn label(peer: &Peer) -> String {
    match peer.node.filter(|_| peer.role == Role::Primary) {
        Some(node) => format!("node {node}"),
        None => format!("{} {}", peer.role.name(), peer.member),
    }
}

fn exchange(connection: &Connection, result: &mut Result<Rows, Failure>) -> Progress {
    let flushed = connection.flush();
    if flushed != Progress::Done {
        return flushed;
    }
    loop {
        let received = connection.receive();
        if received != Progress::Done {
            return received;
        }
        let Some(answer) = connection.result() else { return Progress::Done };
        if answer.status() == Status::Failed {
            *result = Err(Failure::Error(answer.error_field(b'M').unwrap_or_else(|| connection.message())));
        } else if let Ok(rows) = result {
            let value = |row, column| answer.value(row, column).map(|value| value.to_string_lossy().into_owned());
            rows.extend((0..answer.rows()).map(|row| (0..answer.columns()).map(|column| value(row, column)).collect()));
        }
    }
}

/// Waits until every probe has connected or finished its script, and closes those that time out.
pub fn wait<'a>(probes: impl IntoIterator<Item = &'a mut Probe>, timeout: Duration) {
    let (mut pending, deadline) = (Vec::from_iter(probes), Instant::now() + timeout);
    loop {
        pending.retain(|probe| probe.awaited_event().is_some());
        if pending.is_empty() || Instant::now() >= deadline {
            return pending.into_iter().for_each(|probe| probe.connection = Err(Failure::Timeout));
        }
        let mut events = Vec::from_iter(pending.iter().filter_map(|probe| probe.awaited_event()));
        // SAFETY: the array is passed with its length. After an error, no event is set.
        unsafe { libc::poll(events.as_mut_ptr(), events.len() as libc::nfds_t, INTERRUPT_INTERVAL_MS) };
        check_for_interrupts();
        pending.iter_mut().zip(events).filter(|(_, event)| event.revents != 0).for_each(|(probe, _)| probe.advance());
    }
}
