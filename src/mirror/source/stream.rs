//! Receives the replication stream on a thread. The source keeps decoding, and gets its replies, while the worker writes or waits for a lock.
//!
//! A WAL sender that gets replies delays its server's shutdown until all that it has sent is acknowledged. A fast shutdown ends ordinary
//! connections first, so the thread closes the stream when the session's control connection ends, whatever the worker is doing.

use super::connection::{Source, failure};
use super::{Lsn, pgoutput};
use crate::cluster::failover::fence;
use crate::cluster::sys::client::libpq::{Connection, CopyData, Progress};
use crate::cluster::sys::client::socket;
use crate::pg::error::report::Report;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::process;
use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, UNIX_EPOCH};

const MAX_QUEUED_BYTES: usize = 32 << 20;
const CHUNK_BYTES: usize = 256 << 10;
const REPLY_INTERVAL: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The source sends each message at once. Not waking up for each lets TCP combine them, which saves CPU on both sides.
const COALESCING_DELAY: Duration = Duration::from_millis(2);
/// The event of `poll` for a socket that the other side has closed, even if it has unread data.
#[cfg(target_os = "linux")]
const PEER_CLOSED: i16 = libc::POLLRDHUP;
#[cfg(not(target_os = "linux"))]
const PEER_CLOSED: i16 = libc::POLLHUP;

/// Messages, each preceded by its length.
type Chunk = Result<Vec<u8>, Box<Report>>;

#[derive(Default)]
struct Shared {
    acknowledged: AtomicU64,
    queued_bytes: AtomicUsize,
    is_closed: AtomicBool,
}

pub struct Stream {
    shared: Arc<Shared>,
    chunks: mpsc::Receiver<Chunk>,
    thread: Option<JoinHandle<()>>,
    chunk: Vec<u8>,
    offset: usize,
}

impl Stream {
    /// Takes a connection that has run START_REPLICATION.
    pub(super) fn new(source: Source, control: &Source, acknowledged: Lsn) -> Self {
        let control = control.duplicate_socket();
        let is_fenced = fence::watch();
        let shared = Arc::new(Shared { acknowledged: acknowledged.0.into(), ..Shared::default() });
        let ((sender, chunks), state) = (mpsc::channel(), shared.clone());
        let thread = process::spawn_thread("mirror receiver", move || {
            if let Err(error) = receive(&source.connection, &control, &state, &sender, is_fenced) {
                sender.send(Err(error)).ok();
            }
        });
        let failed = |error| OrochiError::OutOfMemory { detail: format!("Could not start a thread: {error}.") };
        Self { shared, chunks, thread: Some(thread.map_err(failed).or_raise()), chunk: Vec::new(), offset: 0 }
    }

    /// Lets the source discard its WAL before a position.
    pub fn acknowledge(&self, position: Lsn) {
        self.shared.acknowledged.store(position.0, Relaxed);
    }

    /// The next message, or `None` after a short wait.
    pub fn read(&mut self) -> Option<&[u8]> {
        if self.offset == self.chunk.len() {
            process::wait_or_exit(Duration::ZERO, 0);
            self.chunk = match self.chunks.recv_timeout(POLL_INTERVAL) {
                Ok(chunk) => chunk.unwrap_or_else(|error| error.raise()),
                Err(mpsc::RecvTimeoutError::Timeout) => return None,
                Err(_) => OrochiError::Internal("the mirror's receiver thread has ended".into()).raise(),
            };
            self.offset = 0;
            self.shared.queued_bytes.fetch_sub(self.chunk.capacity(), Relaxed);
        }
        let (length, rest) = self.chunk[self.offset..].split_first_chunk()?;
        let message = &rest[..usize::from_ne_bytes(*length)];
        self.offset += length.len() + message.len();
        Some(message)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

fn receive(
    connection: &Connection,
    control: &OwnedFd,
    shared: &Shared,
    chunks: &mpsc::Sender<Chunk>,
    is_fenced: impl Fn() -> bool,
) -> Result<(), Box<Report>> {
    let mut next_reply = Instant::now();
    while !shared.is_closed.load(Relaxed) {
        // The worker may be stuck in a commit, while the new primary needs the slot.
        if is_fenced() {
            return Err(Box::new(Report {
                sqlstate: "57P03".into(),
                message: "this server is fenced".into(),
                ..Report::default()
            }));
        }
        if Instant::now() >= next_reply {
            if socket::poll(control.as_raw_fd(), PEER_CLOSED, 0) {
                return Err(failure(connection, None).into());
            }
            next_reply = Instant::now() + REPLY_INTERVAL;
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64 - POSTGRES_EPOCH_SECONDS * 1_000_000;
            // The next read reports a failure, with the source's message if there is one.
            connection.copy(&pgoutput::acknowledgment(Lsn(shared.acknowledged.load(Relaxed)), now));
            connection.flush();
        }
        if shared.queued_bytes.load(Relaxed) > MAX_QUEUED_BYTES {
            thread::sleep(POLL_INTERVAL);
            continue;
        }
        let chunk = read_available(connection)?;
        let is_drained = chunk.len() < CHUNK_BYTES;
        if !chunk.is_empty() {
            shared.queued_bytes.fetch_add(chunk.capacity(), Relaxed);
            chunks.send(Ok(chunk)).ok();
        }
        if is_drained {
            thread::sleep(COALESCING_DELAY);
            socket::await_ready(connection.socket(), false, POLL_INTERVAL);
        }
    }
    Ok(())
}

fn read_available(connection: &Connection) -> Chunk {
    let (mut chunk, mut has_received) = (Vec::new(), false);
    while chunk.len() < CHUNK_BYTES {
        let append = |message: &[u8]| {
            chunk.extend_from_slice(&message.len().to_ne_bytes());
            chunk.extend_from_slice(message);
        };
        match connection.copy_data(append) {
            CopyData::Read => {}
            CopyData::Pending if has_received && !socket::has_input(connection.socket()) => break,
            CopyData::Pending if connection.receive() != Progress::Failed => has_received = true,
            CopyData::Ended if connection.has_result() => return Err(failure(connection, connection.result()).into()),
            _ => return Err(failure(connection, None).into()),
        }
    }
    Ok(chunk)
}
