//! The object store interface for backends, which wait interruptibly for the worker's reply.

use super::blob::{BlobId, Block, Downloads};
use super::fault::Fault;
use super::{SERVICE, settings};
use crate::pg::server::process::{self, ExternalFile};
use crate::workers::services;
use orochi_objects::Object;
use orochi_objects::message::{self, Answer, PREFIX, Request, SOCKET};
use orochi_objects::self_test::Outcome;
use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// How long a session waits for a worker that is on its way.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The worker sends heartbeats during a slow request, so a longer silence means that it is stuck.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for `orochi.health()`, which has to be quick.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(6);
/// The worker closes all connections when it restarts or its configuration changes.
const CONNECTION_ATTEMPTS: usize = 3;

/// The socket, and its place among the files that PostgreSQL counts.
struct Link(UnixStream, #[allow(dead_code, reason = "held")] ExternalFile);

thread_local! {
    /// Taken out while there is a request on it, so that one that is interrupted takes it along.
    static LINK: RefCell<Option<Link>> = const { RefCell::new(None) };
}

/// Objects of the bucket of the settings, or of another one that the same keys open.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    bucket: Option<String>,
}

impl Objects {
    /// Those of another bucket. Whoever lets users name one has to know that the keys are the server's.
    pub fn in_bucket(name: &str) -> Self {
        Self { bucket: Some(name.to_owned()) }
    }

    /// Reads an object, or a range of it that is not empty, at most [`super::client::MAX_TRANSFER_BYTES`].
    pub fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, Fault> {
        self.download(key, range, None)
    }

    /// The same, but fails with [`Fault::Replaced`] unless the object has this ETag.
    pub fn get_if_match(&self, key: &str, range: Option<Range<u64>>, etag: &str) -> Result<Vec<u8>, Fault> {
        self.download(key, range, Some(etag.to_owned()).filter(|etag| !etag.is_empty()))
    }

    fn download(&self, key: &str, range: Option<Range<u64>>, etag: Option<String>) -> Result<Vec<u8>, Fault> {
        ask(&Request::Get { bucket: self.bucket.clone(), key: key.to_owned(), range, etag }, &[])
            .map(|(_, bytes)| bytes)
    }

    /// Stores an object of at most [`super::client::MAX_TRANSFER_BYTES`].
    pub fn put(&self, key: &str, bytes: &[u8]) -> Result<(), Fault> {
        ask(&Request::Put { bucket: self.bucket.clone(), key: key.to_owned() }, bytes).map(drop)
    }

    /// Deletes an object, which need not be there.
    pub fn delete(&self, key: &str) -> Result<(), Fault> {
        ask(&Request::Delete { bucket: self.bucket.clone(), key: key.to_owned() }, &[]).map(drop)
    }

    /// Up to 1,000 objects whose keys begin with a prefix and follow `after`, in the order of their keys. None is left when none comes.
    pub fn list(&self, prefix: &str, after: Option<&str>) -> Result<Vec<Object>, Fault> {
        let (prefix, after) = (prefix.to_owned(), after.map(str::to_owned));
        objects(&Request::List { bucket: self.bucket.clone(), prefix, after, limit: 1_000 })
    }
}

fn objects(request: &Request) -> Result<Vec<Object>, Fault> {
    match ask(request, &[])?.0 {
        Answer::Objects(objects) => Ok(objects),
        _ => Err(Fault::NoWorker),
    }
}

/// Reads a block through the shared cache, with some of the adjacent blocks in `window`. Returns their offset and bytes.
pub fn read(blob: BlobId, block: Block, window: Vec<Block>) -> Result<(u64, Vec<u8>, Downloads), Fault> {
    match ask(&Request::Read { blob, block, window }, &[])? {
        (Answer::Blocks { offset, downloads }, bytes) => Ok((offset, bytes, downloads)),
        _ => Err(Fault::NoWorker),
    }
}

/// Starts loading blocks, in ascending order, into the shared cache.
pub fn prefetch(blob: BlobId, blocks: Vec<Block>) -> Result<Downloads, Fault> {
    match ask(&Request::Prefetch { blob, blocks }, &[])?.0 {
        Answer::Prefetching(downloads) => Ok(downloads),
        _ => Err(Fault::NoWorker),
    }
}

/// Checks that the bucket can be listed.
pub fn probe() -> Result<(), Fault> {
    ask(&Request::Probe, &[]).map(drop)
}

/// Tests every operation. Also returns why the disk cache cannot be written.
pub fn self_test() -> Result<(Outcome, Option<String>), Fault> {
    match ask(&Request::SelfTest, &[])?.0 {
        Answer::Tested { outcome, disk_problem } => Ok((outcome, disk_problem)),
        _ => Err(Fault::NoWorker),
    }
}

fn ask(request: &Request, bytes: &[u8]) -> Result<(Answer, Vec<u8>), Fault> {
    if !settings::are_complete() {
        return Err(Fault::NotSet);
    }
    let timeout = if matches!(request, Request::SelfTest) { HEALTH_TIMEOUT } else { SILENCE_TIMEOUT };
    for _ in 0..CONNECTION_ATTEMPTS {
        let link = LINK.take().map_or_else(|| connect(Instant::now() + timeout), Ok)?;
        match exchange(link, request, bytes, timeout) {
            Ok((Answer::Failed(fault), _)) => return Err(fault),
            Ok(answer) => return Ok(answer),
            Err(error) if error.kind() == ErrorKind::TimedOut => break,
            Err(_) => {}
        }
    }
    Err(Fault::NoWorker)
}

/// Connects to the worker, and has it started if need be.
fn connect(until: Instant) -> Result<Link, Fault> {
    let until = until.min(Instant::now() + START_TIMEOUT);
    loop {
        if let Ok(stream) = UnixStream::connect(SOCKET)
            && stream.set_nonblocking(true).is_ok()
            && let Some(file) = ExternalFile::reserve()
        {
            return Ok(Link(stream, file));
        }
        if Instant::now() >= until {
            return Err(Fault::NoWorker);
        }
        services::ensure(SERVICE);
        process::wait(POLL_INTERVAL);
    }
}

fn exchange(mut link: Link, request: &Request, bytes: &[u8], timeout: Duration) -> io::Result<(Answer, Vec<u8>)> {
    let (stream, until) = (&mut link.0, || Instant::now() + timeout);
    send(stream, &message::head(request, bytes.len())?, until())?;
    send(stream, bytes, until())?;
    loop {
        let mut prefix = [0; PREFIX];
        receive(stream, &mut prefix, until())?;
        let (header_len, len) = message::lengths(prefix)?;
        let (mut header, mut bytes) = (vec![0; header_len], Vec::new());
        bytes.try_reserve_exact(len)?;
        bytes.resize(len, 0);
        receive(stream, &mut header, until())?;
        receive(stream, &mut bytes, until())?;
        let answer = message::parse(&header)?;
        if !matches!(answer, Answer::Working) {
            LINK.set(Some(link));
            return Ok((answer, bytes));
        }
    }
}

fn send(stream: &mut UnixStream, mut rest: &[u8], until: Instant) -> io::Result<()> {
    while !rest.is_empty() {
        match stream.write(rest) {
            Ok(written) => rest = rest.get(written..).unwrap_or_default(),
            Err(error) => wait(stream, &error, true, until)?,
        }
    }
    Ok(())
}

fn receive(stream: &mut UnixStream, into: &mut [u8], until: Instant) -> io::Result<()> {
    let mut done = 0;
    while let Some(rest) = into.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match stream.read(rest) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => done += count,
            Err(error) => wait(stream, &error, false, until)?,
        }
    }
    Ok(())
}

/// Waits after an error that only says that there is nothing to do yet.
fn wait(stream: &UnixStream, error: &io::Error, to_write: bool, until: Instant) -> io::Result<()> {
    let left = until.saturating_duration_since(Instant::now());
    match error.kind() {
        ErrorKind::Interrupted => Ok(()),
        ErrorKind::WouldBlock if !left.is_zero() => {
            process::wait_for_socket(stream.as_raw_fd(), to_write, left);
            Ok(())
        }
        ErrorKind::WouldBlock => Err(ErrorKind::TimedOut.into()),
        kind => Err(kind.into()),
    }
}
