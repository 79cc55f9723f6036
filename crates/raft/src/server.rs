//! Runs a member on the calling thread, and answers backends on a Unix socket.

pub use crate::machine::Publish;
pub use crate::member::TICK;

use crate::failover::Exchange;
use crate::log::Store;
use crate::member::{Member, Timing};
use crate::message::{Departure, Message, SIZE_LIMITS};
use crate::network::{Channel, Channels};
use crate::types::{Address, Identity};
use orochi_ipc::server as ipc;
use redb::Database;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};

const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// An open log file.
pub struct Log(Database);

impl Log {
    pub fn create(path: &Path) -> io::Result<()> {
        Database::create(path).map(drop).map_err(io::Error::other)
    }

    pub fn open(path: &Path) -> io::Result<Self> {
        Database::open(path).map(Self).map_err(io::Error::other)
    }
}

/// A connection to another member.
pub trait Connection: Send {
    /// Sends a message, and blocks until its reply or a timeout.
    fn exchange(&mut self, message: &[u8]) -> io::Result<Vec<u8>>;
}

/// Creates a connection without blocking: it connects on first use.
pub type Connect = Arc<dyn Fn(&Address) -> Box<dyn Connection> + Send + Sync>;

#[derive(Clone)]
struct Connector(Connect);

#[derive(Clone)]
struct SharedConnection(Arc<tokio::sync::Mutex<Box<dyn Connection>>>);

impl Channels for Connector {
    type Channel = SharedConnection;

    fn open(&self, address: &Address) -> SharedConnection {
        SharedConnection(Arc::new(tokio::sync::Mutex::new(self.0(address))))
    }
}

impl Channel for SharedConnection {
    async fn exchange(&self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut connection = self.0.clone().lock_owned().await;
        // The thread continues if the caller gives up, so that a slow connection attempt serves the next message.
        tokio::task::spawn_blocking(move || connection.exchange(&message)).await.map_err(io::Error::other)?
    }
}

/// What a member needs from its process.
pub struct Server {
    pub identity: Identity,
    /// The version of Orochi.
    pub release: &'static str,
    pub log: Log,
    pub socket: PathBuf,
    pub publish: Publish,
    pub connect: Connect,
    pub exchange: Arc<Mutex<Exchange>>,
}

impl Server {
    /// Blocks until the member is removed from the cluster, or fails.
    pub fn run(self) -> io::Result<Departure> {
        let Self { identity, release, log, socket, publish, connect, exchange } = self;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(async {
            let store = Store::new(log.0)?;
            let member =
                Member::resume(identity, release, store, publish, Connector(connect), exchange, Timing::default())
                    .await?;
            let sessions = tokio::spawn(accept(ipc::listen(&socket)?, member.clone()));
            let result = member.run().await;
            sessions.abort();
            result
        });
        // Threads may wait for a member that does not answer.
        runtime.shutdown_background();
        result
    }
}

async fn accept(listener: UnixListener, member: Member<Connector>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(serve_session(stream, member.clone()))),
            // There are too many open files; some will be closed.
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await,
        }
    }
}

/// Answers one session until it ends.
async fn serve_session(mut stream: UnixStream, member: Member<Connector>) -> io::Result<()> {
    loop {
        let message: Message = serde_json::from_slice(&ipc::receive(&mut stream, SIZE_LIMITS).await?.header)?;
        let reply = member.answer(message).await;
        ipc::send(&mut stream, SIZE_LIMITS, &serde_json::to_vec(&reply)?, &[]).await?;
    }
}
