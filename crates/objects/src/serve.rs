//! Serving backends: a thread with a tokio runtime, which never calls PostgreSQL.

use super::blob::Downloads;
use super::cache::Cache;
use super::client::Bucket;
use super::config::{BucketConfig, CacheConfig};
use super::fault::Fault;
use super::message::{self, Answer, Request, SIZE_LIMITS, SOCKET};
use super::outage::Detector;
use super::read_ahead::ReadAhead;
use super::self_test::{Outcome, SelfTest};
use crate::message::Upload;
use bytes::Bytes;
use orochi_ipc::{Lengths, server as ipc};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};
use tokio::net::{UnixListener, UnixStream, unix::ReadHalf};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

/// Concurrent requests that bypass the cache. Each holds at most one object in memory.
const CONCURRENT_TRANSFERS: usize = 32;
/// Concurrent reads through the cache. Each holds at most one segment.
const CONCURRENT_READS: usize = 128;
/// Threads for the disk cache, name resolution and metadata services.
const BLOCKING_THREADS: usize = 16;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a named thread, with the signal mask that the process requires.
pub type Spawn = fn(&str, Box<dyn FnOnce() -> io::Result<()> + Send>) -> io::Result<JoinHandle<io::Result<()>>>;

/// The running thread. It ends when this is dropped.
pub struct Server {
    thread: Option<JoinHandle<io::Result<()>>>,
    stop: Option<oneshot::Sender<()>>,
    served: Arc<AtomicU64>,
}

impl Server {
    pub fn start(config: BucketConfig, cache: CacheConfig, spawn: Spawn) -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let served = Arc::new(AtomicU64::new(0));
        let counter = served.clone();
        let thread = spawn("orochi objects", Box::new(move || serve(config, &cache, counter, stopped)))?;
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
            Ok(Ok(())) => "the thread exited".into(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the thread panicked".into(),
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            // Errors during shutdown are irrelevant.
            thread.join().ok();
        }
    }
}

fn serve(
    config: BucketConfig,
    cache: &CacheConfig,
    served: Arc<AtomicU64>,
    stopped: oneshot::Receiver<()>,
) -> io::Result<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().max_blocking_threads(BLOCKING_THREADS).enable_all().build()?;
    let result = runtime.block_on(async {
        let listener = ipc::listen(SOCKET)?;
        let shared = Arc::new(Shared {
            config,
            bucket: Mutex::new(None),
            cache: Arc::new(Cache::new(cache)),
            transfers: Semaphore::new(CONCURRENT_TRANSFERS),
            reads: Semaphore::new(CONCURRENT_READS),
            self_test: Mutex::new(SelfTest::new()),
            detector: Detector::default(),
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
        // Every session ends with an I/O error when it disconnects, so errors are not logged.
        tokio::spawn(async move {
            let mut upload = None;
            shared.serve_session(stream, &mut upload).await.ok();
            if let Some(upload) = upload
                && let Ok(bucket) = shared.bucket().await
            {
                // If this fails too, the parts stay invisible until a lifecycle rule removes them.
                bucket.named(&upload.bucket).abort_upload(&upload).await.ok();
            }
        });
    }
}

struct Shared {
    config: BucketConfig,
    /// Created on demand, so that sessions get the error of an invalid configuration.
    /// The time is that of the CA file's last modification.
    bucket: Mutex<Option<(Option<SystemTime>, Arc<Bucket>)>>,
    cache: Arc<Cache>,
    transfers: Semaphore,
    reads: Semaphore,
    self_test: Mutex<SelfTest>,
    detector: Detector,
    served: Arc<AtomicU64>,
}

impl Shared {
    /// A new CA file applies to the next request. While it is invalid, the previous one stays in use.
    async fn bucket(&self) -> Result<Arc<Bucket>, Fault> {
        let modified = self.config.ca_file.as_ref().and_then(|path| std::fs::metadata(path).ok()?.modified().ok());
        let mut current = self.bucket.lock().await;
        let Some((loaded, bucket)) = &mut *current else {
            return Ok(current.insert((modified, Arc::new(Bucket::new(&self.config)?))).1.clone());
        };
        if *loaded != modified
            && let Ok(renewed) = Bucket::new(&self.config)
        {
            (*loaded, *bucket) = (modified, Arc::new(renewed));
        }
        Ok(bucket.clone())
    }

    /// Answers the requests of one session in order. If the session disconnects, the next heartbeat fails and cancels its request.
    async fn serve_session(self: &Arc<Self>, mut stream: UnixStream, open: &mut Option<Upload>) -> io::Result<()> {
        let (mut input, mut output) = stream.split();
        let mut read_ahead = ReadAhead::default();
        loop {
            let lengths = ipc::receive_lengths(&mut input, SIZE_LIMITS).await?;
            let mut work = Box::pin(self.receive(&mut input, lengths, open, &mut read_ahead));
            let (answer, bytes, _permit) = loop {
                match timeout(HEARTBEAT_INTERVAL, &mut work).await {
                    Ok(result) => break result?,
                    Err(_) => ipc::send(&mut output, SIZE_LIMITS, &message::encode(&Answer::Working)?, &[]).await?,
                }
            };
            ipc::send(&mut output, SIZE_LIMITS, &message::encode(&answer)?, &bytes).await?;
            self.served.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Reads and executes a request. The permit covers the memory of the answer.
    async fn receive(
        self: &Arc<Self>,
        input: &mut ReadHalf<'_>,
        lengths: Lengths,
        open: &mut Option<Upload>,
        read_ahead: &mut ReadAhead,
    ) -> io::Result<(Answer, Bytes, Option<SemaphorePermit<'_>>)> {
        let request = message::parse(&ipc::receive_part(input, lengths.header).await?)?;
        let permit = match request {
            Request::Prefetch { .. } | Request::SelfTest | Request::Outage { .. } => None,
            Request::Read { .. } => self.reads.acquire().await.ok(),
            _ => self.transfers.acquire().await.ok(),
        };
        let bytes = ipc::receive_part(input, lengths.data).await?;
        let (answer, bytes) = self
            .execute(request, bytes, open, read_ahead)
            .await
            .unwrap_or_else(|fault| (Answer::Failed(fault), Bytes::new()));
        Ok((answer, bytes, permit))
    }

    async fn execute(
        self: &Arc<Self>,
        request: Request,
        bytes: Vec<u8>,
        open: &mut Option<Upload>,
        read_ahead: &mut ReadAhead,
    ) -> Result<(Answer, Bytes), Fault> {
        let own = &*self.bucket().await?;
        let named = |name: Option<String>| name.map_or_else(|| own.clone(), |name| own.named(&name));
        let mut downloads = Downloads::default();
        let answer = match request {
            Request::Get { bucket, key, range } => {
                return Ok((Answer::Done, named(bucket).get(&key, range, None).await?.into()));
            }
            Request::GetVersion { bucket, object, range, ahead } => {
                return Ok((Answer::Done, read_ahead.get(own, bucket, object, range, ahead).await?.into()));
            }
            Request::Stat { bucket, key } => Answer::Object(named(bucket).stat(&key).await?),
            Request::Read { blob, block, window } => {
                let (offset, bytes) = self.cache.read(own, (blob, block), &window, &mut downloads).await?;
                return Ok((Answer::Blocks { offset, downloads }, bytes));
            }
            Request::Prefetch { blob, blocks } => {
                self.cache.prefetch(own, blob, &blocks, &mut downloads);
                Answer::Prefetching(downloads)
            }
            Request::Put { bucket, key } => named(bucket).put(&key, bytes.into()).await.map(|()| Answer::Done)?,
            Request::Delete { bucket, key } => named(bucket).delete(&key).await.map(|()| Answer::Done)?,
            Request::List { bucket, prefix, from } => Answer::Listing(named(bucket).list(&prefix, from).await?),
            Request::StartUpload { bucket, key } => {
                Answer::UploadStarted(open.insert(own.named(&bucket).start_upload(key).await?).clone())
            }
            Request::UploadPart { upload, number } => Answer::PartUploaded(
                own.named(&upload.bucket).upload_part(open.insert(upload), number, bytes.into()).await?,
            ),
            Request::CompleteUpload { upload, parts } => {
                own.named(&upload.bucket).complete_upload(open.insert(upload), parts).await?;
                *open = None;
                Answer::Done
            }
            Request::Probe => own.probe().await.map(|()| Answer::Done)?,
            Request::SelfTest => {
                let (shared, bucket) = (self.clone(), own.clone());
                let outcome = match self.detector.outage() {
                    Some(outage) => Err((outage.step, outage.fault)),
                    // In its own task, so that a canceled test still deletes its object.
                    None => {
                        tokio::spawn(async move { shared.test(&bucket).await }).await.map_err(|_| Fault::NoWorker)?
                    }
                };
                Answer::Tested { outcome, disk_problem: self.cache.disk_problem() }
            }
            Request::Outage { investigate } => {
                if investigate {
                    let (shared, bucket) = (self.clone(), own.clone());
                    tokio::spawn(async move { shared.detector.investigate(|| shared.test(&bucket)).await });
                }
                Answer::Outage(self.detector.outage())
            }
        };
        Ok((answer, Bytes::new()))
    }

    async fn test(&self, bucket: &Bucket) -> Outcome {
        self.self_test.lock().await.outcome(bucket).await
    }
}
