//! Waiting for a connection.

use crate::cluster::waits;
use crate::pg::libpq::{Connection, Progress};
use pgrx::pg_sys;
use std::ffi::{c_int, c_long};
use std::time::{Duration, Instant};

/// Who has waited for so many milliseconds may be part of a deadlock.
const LOOK_MS: c_int = 1_000;
/// Most answers take less, also those that wait for a disk.
const SHORT_MS: c_int = 20;

/// Why a wait has ended before what it was for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stopped {
    /// The connection is of no use any more; it has a message.
    Lost,
    /// Time is up.
    Late,
}

/// What may end a wait early.
#[derive(Clone, Copy)]
pub enum Patience {
    /// Whoever interrupts the session, with an ERROR; and the time, if one is given.
    Session(Option<Instant>),
    /// The time only. Nothing is raised, so that transactions can end with it.
    Until(Instant),
}

impl Patience {
    /// Waits until there is something to read, or room to write if that is wanted as well.
    fn wait(self, connection: &Connection, read: bool, write: bool) -> Result<(), Stopped> {
        let socket = connection.socket();
        if socket < 0 {
            return Err(Stopped::Lost);
        }
        if matches!(self, Self::Session(_)) {
            super::notices::deliver();
        }
        match self {
            // Most answers come at once, and a wait for several things takes longer to prepare. A signal ends this one.
            Self::Session(_) if read && !write && is_readable(socket, SHORT_MS) => {
                pgrx::check_for_interrupts!();
            }
            Self::Session(deadline) => {
                let time = deadline.map(left).transpose()?.map_or(LOOK_MS, |time| time.min(LOOK_MS));
                let mut events = pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH;
                events |= if read { pg_sys::WL_SOCKET_READABLE } else { 0 };
                events |= if write { pg_sys::WL_SOCKET_WRITEABLE } else { 0 };
                // SAFETY: the latch is this process's own; the socket is open.
                let happened = unsafe {
                    let latch = pg_sys::MyLatch;
                    let time = c_long::from(time);
                    let happened =
                        pg_sys::WaitLatchOrSocket(latch, events as c_int, socket, time, pg_sys::PG_WAIT_EXTENSION);
                    pg_sys::ResetLatch(latch);
                    happened
                };
                if happened as u32 & pg_sys::WL_TIMEOUT != 0 {
                    waits::note_stall();
                }
                waits::check();
                pgrx::check_for_interrupts!();
            }
            Self::Until(deadline) => {
                let events = if read { libc::POLLIN } else { 0 } | if write { libc::POLLOUT } else { 0 };
                poll(socket, events, left(deadline)?);
            }
        }
        Ok(())
    }
}

/// Waits for a socket; false if nothing has happened there. A signal ends the wait early, which does no harm.
fn poll(socket: c_int, events: i16, milliseconds: c_int) -> bool {
    let mut one = libc::pollfd { fd: socket, events, revents: 0 };
    // SAFETY: one entry, as said.
    unsafe { libc::poll(&mut one, 1, milliseconds) > 0 }
}

fn is_readable(socket: c_int, milliseconds: c_int) -> bool {
    poll(socket, libc::POLLIN, milliseconds)
}

/// Milliseconds until then.
fn left(deadline: Instant) -> Result<c_int, Stopped> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left == Duration::ZERO {
        Err(Stopped::Late)
    } else {
        Ok(c_int::try_from(left.as_millis()).unwrap_or(c_int::MAX).max(1))
    }
}

/// Connects.
pub fn connect(connection: &Connection, patience: Patience) -> Result<(), Stopped> {
    let mut wanted = Progress::Write;
    loop {
        match wanted {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(Stopped::Lost),
            Progress::Read => patience.wait(connection, true, false)?,
            Progress::Write => patience.wait(connection, false, true)?,
        }
        wanted = connection.go_on_connecting();
    }
}

/// Sends all that is waiting to be sent. What arrives meanwhile is taken in, for the other end may not read on before it is.
pub fn flush(connection: &Connection, patience: Patience) -> Result<(), Stopped> {
    loop {
        match connection.flush() {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(Stopped::Lost),
            Progress::Read | Progress::Write => patience.wait(connection, true, true)?,
        }
        if connection.receive() == Progress::Failed {
            return Err(Stopped::Lost);
        }
    }
}

/// Takes in what arrives until a result is complete.
pub fn receive(connection: &Connection, patience: Patience) -> Result<(), Stopped> {
    // The library moves all that it has whenever it takes in more: with many rows waiting that would take longer for each of them.
    if connection.has_result() {
        return Ok(());
    }
    loop {
        match connection.receive() {
            Progress::Done => return Ok(()),
            Progress::Failed => return Err(Stopped::Lost),
            Progress::Read | Progress::Write => patience.wait(connection, true, false)?,
        }
    }
}
