//! The HTTP thread, and its limits on connections.

use super::collector::Kind;
use super::routes::Routes;
use super::settings::Config;
use super::worker::MainThread;
use crate::pg::server::process;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

const MAX_CONNECTIONS: usize = 64;
const MAX_HEADER_BYTES: usize = 16 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection's lifetime beyond the longest collection.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Dropping it closes the port and all connections.
pub struct Listener(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Listener {
    pub fn start(config: Config, main: MainThread) -> io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().enable_time().max_blocking_threads(1).build()?;
        let socket = runtime.block_on(TcpListener::bind(config.address))?;
        let (stop, stopped) = oneshot::channel();
        let lifetime = Kind::Page.timeout(config.timeout) + TRANSFER_TIMEOUT;
        let thread = process::spawn_thread("orochi http", move || {
            runtime.block_on(async {
                tokio::select! {
                    () = accept(socket, Arc::new(Routes::new(config, main)), lifetime) => {}
                    _ = stopped => {}
                }
            });
        })?;
        Ok(Self(Some((stop, thread))))
    }

    pub fn has_failed(&self) -> bool {
        self.0.as_ref().is_none_or(|(_, thread)| thread.is_finished())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

async fn accept(socket: TcpListener, routes: Arc<Routes>, lifetime: Duration) {
    let mut connections = VecDeque::new();
    loop {
        let Ok((stream, _)) = socket.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        connections.push_back(tokio::spawn(tokio::time::timeout(lifetime, serve(stream, routes.clone()))));
        connections.retain(|connection| !connection.is_finished());
        // Refusing the newest instead would let idle connections lock out a load balancer's checks.
        if connections.len() > MAX_CONNECTIONS
            && let Some(oldest) = connections.pop_front()
        {
            oldest.abort();
        }
        tokio::task::yield_now().await;
    }
}

/// Answers one request. Its body is never read.
async fn serve(stream: TcpStream, routes: Arc<Routes>) -> hyper::Result<()> {
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let routes = routes.clone();
        async move { Ok::<_, !>(routes.respond(&request.into_parts().0).await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    http.keep_alive(false).half_close(true).serve_connection(TokioIo::new(stream), service).await
}
