//! The HTTP thread's side of a collector process.
//!
//! Concurrent requests share a collection, and one collector of each kind runs at a time, so no number of clients takes more than two
//! worker processes.

use super::collector::{self, Kind};
use super::worker::MainThread;
use orochi_ipc::{SizeLimits, server as ipc};
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

const MAX_OUTPUT_BYTES: u32 = 32 << 20;

#[derive(Clone, Debug, Default, thiserror::Error)]
pub enum CollectionError {
    #[default]
    #[error("Timed out. See orochi.http_timeout.")]
    Timeout,
    #[error("The database does not exist. Check orochi.http_databases.")]
    NoDatabase,
    #[error("No background worker slot is free. Increase max_worker_processes.")]
    NoWorkerSlot,
    #[error("The collector process failed. See the server log.")]
    Failed,
    #[error("The result is larger than 32 MB.")]
    TooLarge,
    #[error("Could not read from the collector process: {0}.")]
    Socket(ErrorKind),
}

impl From<std::io::Error> for CollectionError {
    fn from(error: std::io::Error) -> Self {
        Self::Socket(error.kind())
    }
}

#[derive(Clone, Default)]
pub struct Output {
    results: Vec<Arc<[u8]>>,
    /// Why there are no further results.
    error: CollectionError,
}

impl Output {
    pub fn result<T: DeserializeOwned>(&self, index: usize) -> Result<T, String> {
        let parsed = self.results.get(index).and_then(|json| serde_json::from_slice(json).ok());
        parsed.unwrap_or_else(|| Err(self.error.to_string()))
    }
}

#[derive(Clone)]
pub struct Collection(watch::Receiver<Output>);

impl Collection {
    /// Waits for the collector to exit, and returns partial output at the deadline.
    pub async fn output_at(mut self, deadline: Instant) -> Output {
        while let Ok(Ok(())) = timeout_at(deadline, self.0.changed()).await {}
        self.0.borrow().clone()
    }
}

pub struct Collections {
    launcher: Arc<Launcher>,
    by_database: Mutex<HashMap<String, Collection>>,
}

impl Collections {
    pub fn new(kind: Kind, main: MainThread, timeout: Duration) -> Self {
        Self {
            launcher: Arc::new(Launcher { kind, main, timeout, turn: Semaphore::new(1) }),
            by_database: Mutex::default(),
        }
    }

    /// The unfinished collection for a database, or a new one.
    pub fn join(&self, database: &str) -> Collection {
        let mut running = self.by_database.lock().unwrap_or_else(PoisonError::into_inner);
        running.retain(|_, collection| collection.0.has_changed().is_ok());
        let start = || {
            let (sender, receiver) = watch::channel(Output::default());
            let (launcher, database) = (self.launcher.clone(), database.to_owned());
            tokio::spawn(async move {
                let error = launcher.collect(database, &sender).await.err().unwrap_or(CollectionError::Failed);
                sender.send_modify(|output| output.error = error);
            });
            Collection(receiver)
        };
        running.entry(database.to_owned()).or_insert_with(start).clone()
    }
}

struct Launcher {
    kind: Kind,
    main: MainThread,
    timeout: Duration,
    turn: Semaphore,
}

impl Launcher {
    async fn collect(&self, database: String, output: &watch::Sender<Output>) -> Result<(), CollectionError> {
        let _turn = self.turn.acquire().await;
        let (kind, deadline) = (self.kind, Instant::now() + self.timeout);
        let socket = ipc::listen(kind.socket())?;
        let mut limits = SizeLimits { header: MAX_OUTPUT_BYTES, data: 0 };
        let id = self.main.call(move || collector::start(kind, &database)).await.ok_or(CollectionError::Failed)??;
        let accept = async {
            loop {
                // The collector of an abandoned collection may connect late.
                let (mut stream, _) = socket.accept().await?;
                if ipc::receive(&mut stream, limits).await?.header == id.to_be_bytes() {
                    return Ok::<_, CollectionError>(stream);
                }
            }
        };
        let mut stream = timeout(self.timeout, accept).await.map_err(|_| CollectionError::Timeout)??;
        let end = loop {
            match ipc::receive(&mut stream, limits).await {
                Ok(frame) => {
                    limits.header -= frame.header.len() as u32;
                    output.send_modify(|output| output.results.push(frame.header.into()));
                }
                Err(error) => break error.kind(),
            }
        };
        match end {
            ErrorKind::InvalidData => Err(CollectionError::TooLarge),
            ErrorKind::UnexpectedEof if Instant::now() >= deadline => Err(CollectionError::Timeout),
            ErrorKind::UnexpectedEof => Ok(()),
            other => Err(CollectionError::Socket(other)),
        }
    }
}
