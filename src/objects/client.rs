//! The object store interface for backends, which wait interruptibly for the worker's reply.

use super::blob::{BlobId, Block, Downloads};
use super::fault::Fault;
use super::wait_policy::WaitPolicy;
use super::{SERVICE, settings};
use crate::pg::server::process::{self, ExternalFile};
use crate::workers::{hold, services};
use orochi_ipc::Client;
use orochi_objects::Object;
use orochi_objects::message::{self, Answer, ListFrom, Listing, PAGE_KEYS, Request, SIZE_LIMITS, SOCKET};
use orochi_objects::self_test::Outcome;
use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How long a session waits for the worker to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The worker sends heartbeats during a slow request, so a longer silence means that it is stuck.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit of the self-test, because `orochi.health()` has to be quick.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(6);
/// The worker closes all connections when it restarts or its configuration changes.
const CONNECTION_ATTEMPTS: usize = 3;
/// How often a waiting job asks about an outage. Cached reads finish sooner, so they succeed during one.
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A job's request that takes this long has the worker test the object store.
const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// A connection to the worker, and the reservation of its file descriptor.
struct Link(Client, #[allow(dead_code, reason = "held")] ExternalFile);

thread_local! {
    /// Empty during a request, so that an interrupted request closes its connection.
    static LINK: RefCell<Option<Link>> = const { RefCell::new(None) };
}

/// Objects of the bucket of the settings, or of another one that the same keys open.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    bucket: Option<String>,
    deadline: Option<Instant>,
}

impl Objects {
    /// Those of another bucket. Callers must check privileges, because requests use the server's credentials.
    pub fn in_bucket(name: &str) -> Self {
        Self { bucket: Some(name.to_owned()), deadline: None }
    }

    /// Those of the configured bucket. Requests fail with a transient fault once `deadline` has passed.
    pub fn until(deadline: Instant) -> Self {
        Self { bucket: None, deadline: Some(deadline) }
    }

    /// Reads an object, or a range of it that is not empty, at most [`MAX_TRANSFER_BYTES`].
    pub fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Vec<u8>, Fault> {
        let request = Request::Get { bucket: self.bucket.clone(), key: key.to_owned(), range };
        ask(&request, &[], self.deadline).map(|(_, bytes)| bytes)
    }

    /// Reads a range, or fails with [`Fault::Replaced`]. The worker starts to download the ranges in `ahead`.
    pub fn get_version(&self, object: &Object, range: Range<u64>, ahead: Vec<Range<u64>>) -> Result<Vec<u8>, Fault> {
        let request = Request::GetVersion { bucket: self.bucket.clone(), object: object.clone(), range, ahead };
        ask(&request, &[], self.deadline).map(|(_, bytes)| bytes)
    }

    /// Finds an object that is not empty, without a listing.
    pub fn stat(&self, key: &str) -> Result<Object, Fault> {
        match ask(&Request::Stat { bucket: self.bucket.clone(), key: key.to_owned() }, &[], self.deadline)?.0 {
            Answer::Object(object) => Ok(object),
            _ => Err(Fault::NoWorker),
        }
    }

    /// Stores an object of at most [`MAX_TRANSFER_BYTES`].
    pub fn put(&self, key: &str, bytes: &[u8]) -> Result<(), Fault> {
        ask(&Request::Put { bucket: self.bucket.clone(), key: key.to_owned() }, bytes, self.deadline).map(drop)
    }

    /// Deletes an object, which need not be there.
    pub fn delete(&self, key: &str) -> Result<(), Fault> {
        ask(&Request::Delete { bucket: self.bucket.clone(), key: key.to_owned() }, &[], self.deadline).map(drop)
    }

    /// Up to 1,000 objects whose keys begin with a prefix and follow `after`, in the order of their keys. None is left when none comes.
    pub fn list(&self, prefix: &str, after: Option<&str>) -> Result<Vec<Object>, Fault> {
        if let Some(objects) = self.list_if_sorted(prefix, after)? {
            return Ok(objects);
        }
        let mut first = Vec::new();
        for page in self.pages(prefix) {
            first.extend(page?.objects.into_iter().filter(|object| Some(object.key.as_str()) > after));
            first.sort_by(|a, b| a.key.cmp(&b.key));
            first.truncate(PAGE_KEYS);
        }
        Ok(first)
    }

    /// The same with one request. `None` if the bucket does not sort its listings.
    pub fn list_if_sorted(&self, prefix: &str, after: Option<&str>) -> Result<Option<Vec<Object>>, Fault> {
        let page = self.page(prefix, after.map_or(ListFrom::Start, |key| ListFrom::After(key.into())))?;
        Ok(page.is_sorted.then_some(page.objects))
    }

    /// All objects whose keys begin with a prefix, in the bucket's order. Ends after an error.
    pub fn pages(&self, prefix: &str) -> impl Iterator<Item = Result<Listing, Fault>> {
        let mut next = Some(ListFrom::Start);
        std::iter::from_fn(move || {
            let mut page = self.page(prefix, next.take()?);
            next = page.as_mut().ok().and_then(|page| page.next.take());
            Some(page)
        })
    }

    fn page(&self, prefix: &str, from: ListFrom) -> Result<Listing, Fault> {
        match ask(&Request::List { bucket: self.bucket.clone(), prefix: prefix.into(), from }, &[], self.deadline)?.0 {
            Answer::Listing(page) => Ok(page),
            _ => Err(Fault::NoWorker),
        }
    }
}

/// A connection of its own, whose end tells the worker that an operation was abandoned.
#[derive(Default)]
pub(super) struct Dedicated(Option<Link>);

impl Dedicated {
    pub fn ask(&mut self, request: &Request, bytes: &[u8]) -> Result<Answer, Fault> {
        let shared = LINK.replace(self.0.take());
        let result = ask(request, bytes, None);
        self.0 = LINK.replace(shared);
        result.map(|(answer, _)| answer)
    }
}

/// Reads a block through the shared cache, with some of the adjacent blocks in `window`. Returns their offset and bytes.
pub fn read(blob: BlobId, block: Block, window: Vec<Block>) -> Result<(u64, Vec<u8>, Downloads), Fault> {
    match ask(&Request::Read { blob, block, window }, &[], None)? {
        (Answer::Blocks { offset, downloads }, bytes) => Ok((offset, bytes, downloads)),
        _ => Err(Fault::NoWorker),
    }
}

/// Starts loading blocks, in ascending order, into the shared cache.
pub fn prefetch(blob: BlobId, blocks: Vec<Block>) -> Result<Downloads, Fault> {
    match ask(&Request::Prefetch { blob, blocks }, &[], None)?.0 {
        Answer::Prefetching(downloads) => Ok(downloads),
        _ => Err(Fault::NoWorker),
    }
}

/// Checks that the bucket can be listed.
pub fn probe() -> Result<(), Fault> {
    ask(&Request::Probe, &[], None).map(drop)
}

/// Tests every operation. Also returns why the disk cache cannot be written.
pub fn self_test() -> Result<(Outcome, Option<String>), Fault> {
    match ask(&Request::SelfTest, &[], Some(Instant::now() + HEALTH_TIMEOUT))?.0 {
        Answer::Tested { outcome, disk_problem } => Ok((outcome, disk_problem)),
        _ => Err(Fault::NoWorker),
    }
}

fn ask(request: &Request, bytes: &[u8], deadline: Option<Instant>) -> Result<(Answer, Vec<u8>), Fault> {
    if !settings::are_complete() {
        return Err(Fault::NotSet);
    }
    if WaitPolicy::current() == WaitPolicy::Never {
        return Err(Fault::InMaintenance);
    }
    let limits = Limits { started: Instant::now(), deadline };
    for _ in 0..CONNECTION_ATTEMPTS {
        limits.check()?;
        let link = LINK.take().map_or_else(|| connect(deadline), Ok)?;
        match exchange(link, request, bytes, limits).map_err(io::Error::downcast) {
            Ok((Answer::Failed(fault), _)) | Err(Ok(fault)) => return Err(fault),
            Ok(answer) => return Ok(answer),
            Err(Err(_disconnected)) => {}
        }
    }
    Err(Fault::NoWorker)
}

/// When to abandon a request that the worker is still working on.
#[derive(Clone, Copy)]
struct Limits {
    started: Instant,
    deadline: Option<Instant>,
}

impl Limits {
    /// Returns the time until the next check.
    fn check(self) -> Result<Duration, Fault> {
        if let Some(deadline) = self.deadline {
            let expired = || Fault::timeout(Duration::from_secs(self.started.elapsed().as_secs_f64().round() as u64));
            return deadline.checked_duration_since(Instant::now()).ok_or_else(expired);
        }
        if WaitPolicy::current() != WaitPolicy::UntilOutage {
            return Ok(SILENCE_TIMEOUT);
        }
        let waited = self.started.elapsed();
        if waited >= SLOW_REQUEST && hold::is_held() {
            return Err(Fault::Preempted);
        }
        let request = Request::Outage { investigate: waited >= SLOW_REQUEST };
        if waited >= OUTAGE_POLL_INTERVAL
            && let (Answer::Outage(Some(outage)), _) = ask(&request, &[], Some(Instant::now() + START_TIMEOUT))?
            && outage.duration >= settings::outage_timeout()
        {
            return Err(outage.fault);
        }
        Ok(OUTAGE_POLL_INTERVAL)
    }
}

/// Connects to the worker, and starts it if necessary.
fn connect(deadline: Option<Instant>) -> Result<Link, Fault> {
    let deadline = deadline.unwrap_or_else(|| Instant::now() + START_TIMEOUT);
    let before_retry = || {
        if Instant::now() >= deadline {
            return Err(Fault::NoWorker);
        }
        services::ensure(SERVICE);
        process::wait(POLL_INTERVAL);
        Ok(())
    };
    loop {
        let client = Client::connect(SOCKET, SIZE_LIMITS, process::wait_for_socket, |_| before_retry())?;
        match ExternalFile::reserve() {
            Some(file) => return Ok(Link(client, file)),
            None => before_retry()?,
        }
    }
}

/// An error that wraps a [`Fault`] ends the request. After any other, it can be retried on a new connection.
fn exchange(mut link: Link, request: &Request, bytes: &[u8], limits: Limits) -> io::Result<(Answer, Vec<u8>)> {
    let timeout = |waited| {
        let left = SILENCE_TIMEOUT.checked_sub(waited).ok_or(Fault::NoWorker);
        left.and_then(|left| Ok(left.min(limits.check()?))).map_err(io::Error::other)
    };
    link.0.send(&message::encode(request)?, bytes, &timeout)?;
    loop {
        let frame = link.0.receive(&timeout)?;
        let answer = message::parse(&frame.header)?;
        if !matches!(answer, Answer::Working) {
            LINK.set(Some(link));
            return Ok((answer, frame.data));
        }
    }
}
