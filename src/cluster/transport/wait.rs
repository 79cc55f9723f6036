//! Waiting for a connection. Every wait ends when the node fails over, even if its old server is frozen, and when this server is isolated.

use super::link::{Link, SessionEvents};
use crate::cluster::failover::fence;
use crate::cluster::load::clock;
use crate::cluster::sys::client::libpq::Progress;
use crate::cluster::sys::client::socket::{self, poll};
use crate::cluster::transaction::waits;
use crate::pg::check_for_interrupts;
use crate::pg::server::process;
use std::ffi::c_int;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

pub use super::link::WaitError;

/// A session that has waited this long may be part of a deadlock.
pub(super) const STALL: Duration = Duration::from_secs(1);
/// How often the node's epoch is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Most answers take less, also those that wait for a disk.
const SHORT_MS: c_int = 20;

/// What may end a wait early.
#[derive(Clone, Copy)]
pub enum WaitLimit {
    /// An interrupt, which raises an error, or the deadline if there is one.
    Session(Option<Instant>),
    /// The deadline only. Nothing is raised, so that transactions can end with it.
    Until(Instant),
    /// The same, but a callback counts as the deadline.
    UntilCallback(Instant),
}

impl WaitLimit {
    /// How long to sleep before the next check.
    pub(super) fn slice(self) -> Result<Duration, WaitError> {
        let (Self::Session(Some(deadline)) | Self::Until(deadline) | Self::UntilCallback(deadline)) = self else {
            return Ok(POLL_INTERVAL);
        };
        if matches!(self, Self::UntilCallback(_)) && Link::is_callback_due() {
            return Err(WaitError::Late);
        }
        deadline.checked_duration_since(Instant::now()).map(|left| left.min(POLL_INTERVAL)).ok_or(WaitError::Late)
    }

    /// Waits until the socket is ready for one of `events`.
    fn wait(self, link: &Link, events: i16) -> Result<(), WaitError> {
        clock::excluding(|| self.await_events(link, events))
    }

    fn await_events(self, link: &Link, events: i16) -> Result<(), WaitError> {
        let socket = link.connection.socket();
        if socket < 0 {
            return Err(WaitError::Lost);
        }
        let is_interruptible = matches!(self, Self::Session(_));
        if is_interruptible {
            Link::deliver_notices();
            // Most answers come at once, and a wait on the latch takes longer to set up.
            if events == libc::POLLIN && poll(socket, events, SHORT_MS) {
                check_for_interrupts();
                return Ok(());
            }
        }
        let began = Instant::now();
        while !link.is_superseded() {
            let milliseconds = self.slice()?.as_millis().max(1) as c_int;
            let poll = if is_interruptible { poll_interruptibly } else { poll };
            if poll(socket, events, milliseconds) {
                return Ok(());
            }
            if fence::is_isolated_client() {
                return Err(WaitError::Isolated);
            }
            if began.elapsed() >= STALL {
                waits::note_stall();
            }
        }
        Err(WaitError::Superseded)
    }
}

/// Runs a blocking network call in a thread, which is abandoned if the wait fails. The call must not use PostgreSQL.
pub fn blocking(link: &Link, wait_limit: WaitLimit, call: impl FnOnce() -> bool + Send + 'static) -> bool {
    let (sender, outcome) = mpsc::channel();
    if link.is_superseded() || process::spawn_thread("orochi link", move || sender.send(call())).is_err() {
        return false;
    }
    while let Ok(slice) = wait_limit.slice() {
        match outcome.recv_timeout(slice) {
            Err(RecvTimeoutError::Timeout) if !link.is_superseded() && !fence::is_isolated_client() => {}
            outcome => return outcome == Ok(true),
        }
        if matches!(wait_limit, WaitLimit::Session(_)) {
            check_for_interrupts();
        }
    }
    false
}

/// Cancels the current statement. After `false` the request may still arrive, so the connection must not be used for another one.
pub fn cancel(link: &Link, deadline: Instant) -> bool {
    if let Some(packet) = link.cancel_packet.get() {
        let Some(Ok(address)) = link.connection.tcp_stream().map(|stream| stream.peer_addr()) else { return false };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let send = move || {
            let mut stream = TcpStream::connect_timeout(&address, timeout)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.write_all(&packet.to_be_bytes())?;
            // The server closes the connection when it has signaled the backend.
            stream.read(&mut [0])
        };
        return blocking(link, WaitLimit::Until(deadline), move || send().is_ok());
    }
    // libpq has no non-blocking cancellation before version 17.
    let request = link.connection.cancel_request();
    blocking(link, WaitLimit::Until(deadline), move || request.send())
}

pub fn connect(link: &Link, wait_limit: WaitLimit) -> Result<(), WaitError> {
    let mut wanted = Progress::Write;
    loop {
        match wanted {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(WaitError::Lost),
            Progress::Read => wait_limit.wait(link, libc::POLLIN)?,
            Progress::Write => wait_limit.wait(link, libc::POLLOUT)?,
        }
        wanted = link.connection.poll_connect();
    }
}

/// Sends all buffered output. Input is consumed meanwhile, because the other end may be blocked on writing.
pub fn flush(link: &Link, wait_limit: WaitLimit) -> Result<(), WaitError> {
    loop {
        match link.connection.flush() {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(WaitError::Lost),
            Progress::Read | Progress::Write => wait_limit.wait(link, libc::POLLIN | libc::POLLOUT)?,
        }
        if link.connection.receive() == Progress::Failed {
            return Err(WaitError::Lost);
        }
    }
}

/// Consumes input until a result is complete.
pub fn receive(link: &Link, wait_limit: WaitLimit) -> Result<(), WaitError> {
    receive_until(link, wait_limit, || false)
}

/// The same, or until the participant has sent a step of a nested statement.
pub fn receive_or_call(link: &Link, wait_limit: WaitLimit) -> Result<(), WaitError> {
    receive_until(link, wait_limit, || link.conversation.borrow().has_input())
}

fn receive_until(link: &Link, wait_limit: WaitLimit, is_done: impl Fn() -> bool) -> Result<(), WaitError> {
    // libpq moves its whole buffer whenever it reads, which would be quadratic with many rows waiting.
    if link.connection.has_result() {
        return Ok(());
    }
    // Reading first would find nothing.
    if link.is_just_sent.take() && !is_done() {
        clock::excluding(|| poll(link.connection.socket(), libc::POLLIN, SHORT_MS));
    }
    loop {
        match link.connection.receive() {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(WaitError::Lost),
            _ if is_done() => return Ok(()),
            Progress::Read | Progress::Write => wait_limit.wait(link, libc::POLLIN)?,
        }
    }
}

/// Serves interrupts, and fails if this session is the victim of a distributed deadlock.
fn poll_interruptibly(socket: c_int, events: i16, milliseconds: c_int) -> bool {
    let is_ready = socket::poll_with_latch(socket, events, milliseconds);
    waits::check();
    check_for_interrupts();
    is_ready
}
