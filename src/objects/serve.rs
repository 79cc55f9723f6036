//! Serving backends: a thread with a tokio runtime, which never calls PostgreSQL.

use super::client::{Bucket, Object};
use super::fault::Fault;
use super::message::{self, Answer, KEPT_RANGE, PREFIX, Request, SOCKET};
use super::settings::Place;
use crate::pg::server::process;
use lru::LruCache;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OnceCell, Semaphore, oneshot};
use tokio::time::timeout;

/// Requests that are served at the same time; others wait. Each holds one message at most.
const REQUESTS: usize = 32;
/// With less memory nothing is kept, and only what is asked for is fetched.
const SMALLEST_CACHE: usize = 4 * KEPT_RANGE as usize;
/// What is known of the bucket counts for this long.
const PROBE_AGE: Duration = Duration::from_secs(3);
/// A bucket that takes longer to answer cannot be reached.
const PROBE_LIMIT: Duration = Duration::from_secs(4);

/// The running thread. It ends when this is dropped.
pub struct Server {
    thread: Option<JoinHandle<io::Result<()>>>,
    stop: Option<oneshot::Sender<()>>,
    served: Arc<AtomicU64>,
}

impl Server {
    /// Starts it for a bucket, with a cache of so many bytes.
    pub fn start(place: &Place, cache_bytes: usize) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (place, served) = (place.clone(), Arc::new(AtomicU64::new(0)));
        let counter = served.clone();
        let thread = process::spawn_thread("orochi objects", move || serve(&place, cache_bytes, counter, stopped))?;
        Ok(Self { thread: Some(thread), stop: Some(stop), served })
    }

    /// Requests that were served since the last call.
    pub fn take_served(&self) -> u64 {
        self.served.swap(0, Ordering::Relaxed)
    }

    /// Why the thread has ended by itself, if it has.
    pub fn failure(&mut self) -> Option<String> {
        let thread = self.thread.take_if(|thread| thread.is_finished())?;
        Some(match thread.join() {
            Ok(Ok(())) => "it has ended".into(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it has met a fault in the program".into(),
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            // What it says does not matter any more.
            thread.join().ok();
        }
    }
}

fn serve(place: &Place, cache_bytes: usize, served: Arc<AtomicU64>, stopped: oneshot::Receiver<()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        // What a worker before this one has left.
        fs::remove_file(SOCKET)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        let listener = UnixListener::bind(SOCKET)?;
        fs::set_permissions(SOCKET, Permissions::from_mode(0o600))?;
        let shared = Arc::new(Shared {
            bucket: Bucket::new(place),
            permits: Semaphore::new(REQUESTS),
            cache: Mutex::new(Cache { entries: LruCache::unbounded(), bytes: 0, limit: cache_bytes }),
            cache_limit: cache_bytes,
            ahead: Semaphore::new(REQUESTS / 2),
            probed: tokio::sync::Mutex::new(None),
            served,
        });
        tokio::select! {
            result = accept(listener, shared) => result,
            _ = stopped => Ok(()),
        }
    });
    // Looking up a name cannot be interrupted, and need not be waited for.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}

async fn accept(listener: UnixListener, shared: Arc<Shared>) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        let shared = shared.clone();
        // A session that goes away ends this with an error that is nobody's business.
        tokio::spawn(async move { shared.converse(stream).await.ok() });
    }
}

/// A range of an object that does not change, by the object's key and its number. Who needs it while it is on its way waits for the same answer.
type Id = (Option<String>, String, u64);
type Range = Arc<OnceCell<Vec<u8>>>;

struct Cache {
    entries: LruCache<Id, Range>,
    bytes: usize,
    limit: usize,
}

impl Cache {
    fn range(&mut self, id: &Id) -> Range {
        self.entries.get_or_insert(id.clone(), Range::default).clone()
    }

    /// Counts a range that has come, unless it has gone again meanwhile.
    fn note(&mut self, id: &Id, range: &Range, len: usize) {
        if self.entries.peek(id).is_some_and(|known| Arc::ptr_eq(known, range)) {
            self.bytes += len;
        }
        while self.bytes > self.limit
            && let Some((_, old)) = self.entries.pop_lru()
        {
            self.bytes -= old.get().map_or(0, Vec::len);
        }
    }
}

struct Shared {
    bucket: Bucket,
    permits: Semaphore,
    cache: Mutex<Cache>,
    cache_limit: usize,
    /// For ranges that are fetched ahead, so that others get their turn.
    ahead: Semaphore,
    probed: tokio::sync::Mutex<Option<(Instant, Result<(), Fault>)>>,
    served: Arc<AtomicU64>,
}

impl Shared {
    /// Answers the requests of one session, one after the other.
    async fn converse(self: &Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        loop {
            let mut prefix = [0; PREFIX];
            stream.read_exact(&mut prefix).await?;
            let permit = self.permits.acquire().await.map_err(io::Error::other)?;
            let (header_len, len) = message::lengths(prefix)?;
            let mut header = vec![0; header_len];
            stream.read_exact(&mut header).await?;
            let mut bytes = vec![0; len];
            stream.read_exact(&mut bytes).await?;
            let (answer, bytes) = self
                .answer(message::parse(&header)?, bytes)
                .await
                .unwrap_or_else(|fault| (Answer::Failed(fault), Vec::new()));
            stream.write_all(&message::head(&answer, bytes.len())?).await?;
            stream.write_all(&bytes).await?;
            drop(permit);
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn bucket(&self, name: Option<&String>) -> Bucket {
        name.map_or_else(|| self.bucket.clone(), |name| self.bucket.named(name))
    }

    async fn answer(self: &Arc<Self>, request: Request, bytes: Vec<u8>) -> Result<(Answer, Vec<u8>), Fault> {
        let done = (Answer::Done, Vec::new());
        let objects = |objects: Vec<Object>| (Answer::Objects(objects), Vec::new());
        match request {
            Request::Get { bucket, key, range: Some(range), keep: true } => {
                Ok((Answer::Done, self.part(bucket, key, range).await?))
            }
            Request::Get { bucket, key, range, .. } => {
                Ok((Answer::Done, self.get(bucket.as_ref(), &key, range).await?))
            }
            Request::FetchAhead { ranges } => {
                self.fetch_ahead(ranges);
                Ok(done)
            }
            Request::Put { bucket, key } => self.bucket(bucket.as_ref()).put(&key, bytes).await.map(|()| done),
            Request::Delete { bucket, key } => self.bucket(bucket.as_ref()).delete(&key).await.map(|()| done),
            Request::List { bucket, prefix, after, limit } => {
                Ok(objects(self.bucket(bucket.as_ref()).list(&prefix, after.as_deref(), limit).await?))
            }
            Request::Probe => self.probe().await.map(|()| done),
        }
    }

    async fn get(&self, bucket: Option<&String>, key: &str, range: Option<(u64, u64)>) -> Result<Vec<u8>, Fault> {
        let bytes = self.bucket(bucket).get(key, range.map(|(start, end)| start..end)).await?;
        if bytes.len() > message::MOST_BYTES {
            return Err(Fault::Other { why: format!("object \"{key}\" is too large to be read at once") });
        }
        Ok(bytes)
    }

    /// A part of a kept range.
    async fn part(&self, bucket: Option<String>, key: String, (start, end): (u64, u64)) -> Result<Vec<u8>, Fault> {
        let number = start / KEPT_RANGE;
        let first = number * KEPT_RANGE;
        if self.cache_limit < SMALLEST_CACHE || end > first + KEPT_RANGE {
            return self.get(bucket.as_ref(), &key, Some((start, end))).await;
        }
        let range = self.kept(&(bucket, key, number)).await?;
        let all = range.get().map(Vec::as_slice).unwrap_or_default();
        let (from, to) = ((start - first) as usize, ((end - first) as usize).min(all.len()));
        Ok(all.get(from..to).unwrap_or_default().to_vec())
    }

    async fn kept(&self, id: &Id) -> Result<Range, Fault> {
        let lock = || self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let range = lock().range(id);
        let (bucket, key, number) = id;
        let fetch = async || {
            let bytes = self.get(bucket.as_ref(), key, Some((number * KEPT_RANGE, (number + 1) * KEPT_RANGE))).await?;
            lock().note(id, &range, bytes.len());
            Ok(bytes)
        };
        range.get_or_try_init(fetch).await?;
        Ok(range)
    }

    /// Has ranges fetched that somebody is going to need.
    fn fetch_ahead(self: &Arc<Self>, ranges: Vec<(String, u64)>) {
        if self.cache_limit < SMALLEST_CACHE {
            return;
        }
        for (key, number) in ranges {
            let shared = self.clone();
            tokio::spawn(async move {
                let Ok(_permit) = shared.ahead.acquire().await else { return };
                // Who needs it gets the error.
                shared.kept(&(None, key, number)).await.ok();
            });
        }
    }

    /// Whether the bucket can be listed, as it was found a moment ago at most.
    async fn probe(&self) -> Result<(), Fault> {
        let mut probed = self.probed.lock().await;
        if let Some((at, result)) = probed.as_ref()
            && at.elapsed() < PROBE_AGE
        {
            return result.clone();
        }
        let slow = || Fault::Unreachable { why: format!("no answer for {} s", PROBE_LIMIT.as_secs()) };
        let result = timeout(PROBE_LIMIT, self.bucket.probe()).await.unwrap_or_else(|_| Err(slow()));
        *probed = Some((Instant::now(), result.clone()));
        result
    }
}
