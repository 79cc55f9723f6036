//! Both ends of the transport, on a temporary socket.

use crate::{Client, SizeLimits, server, until};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};
use tokio::net::UnixStream;

const LIMITS: SizeLimits = SizeLimits { header: 8, data: 4 << 20 };

fn after(milliseconds: u64) -> impl Fn(Duration) -> io::Result<Duration> {
    until(Instant::now() + Duration::from_millis(milliseconds))
}

fn kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

/// The client first finds the stale socket of an earlier worker, and retries.
async fn connect(name: &str) -> io::Result<(Client, UnixStream)> {
    let path = env::temp_dir().join(format!("orochi-ipc-{}-{name}", process::id()));
    drop(server::listen(&path)?);
    let listener = std::cell::Cell::new(None);
    let start = |_| server::listen(&path).map(|started| listener.set(Some(started)));
    let client = Client::connect(&path, LIMITS, |_, _, _| thread::sleep(Duration::from_millis(1)), start)?;
    assert_eq!(fs::metadata(&path)?.permissions().mode() & 0o777, 0o600);
    fs::remove_file(&path)?;
    Ok((client, listener.take().ok_or(ErrorKind::NotFound)?.accept().await?.0))
}

#[tokio::test]
async fn frames_larger_than_the_socket_buffer_round_trip() -> io::Result<()> {
    let (mut client, mut stream) = connect("echo").await?;
    let backend = tokio::task::spawn_blocking(move || {
        for length in [LIMITS.data, 0, 1] {
            let data: Vec<_> = (0..length).map(|index| (index % 251) as u8).collect();
            client.send(b"header", &data, &after(60_000))?;
            let frame = client.receive(&after(60_000))?;
            assert!(frame.header == b"header" && frame.data == data);
        }
        Ok(())
    });
    while let Ok(frame) = server::receive(&mut stream, LIMITS).await {
        server::send(&mut stream, LIMITS, &frame.header, &frame.data).await?;
    }
    backend.await?
}

#[tokio::test]
async fn both_ends_enforce_size_limits() -> io::Result<()> {
    let (mut client, mut stream) = connect("limits").await?;
    assert_eq!(kind(client.send(&[0; 9], &[], &after(0))), Some(ErrorKind::InvalidData));
    client.send(&[], &[0], &after(0))?;
    assert_eq!(
        kind(server::receive(&mut stream, SizeLimits { data: 0, ..LIMITS }).await),
        Some(ErrorKind::InvalidData)
    );
    server::send(&mut stream, SizeLimits { header: 9, ..LIMITS }, &[0; 9], &[]).await?;
    assert_eq!(kind(client.receive(&after(0))), Some(ErrorKind::InvalidData));
    Ok(())
}

#[tokio::test]
async fn a_stuck_worker_times_out() -> io::Result<()> {
    let (mut client, _stream) = connect("stuck").await?;
    assert_eq!(kind(client.receive(&after(5))), Some(ErrorKind::TimedOut));
    assert_eq!(kind(client.send(&[], &vec![0; LIMITS.data as usize], &after(5))), Some(ErrorKind::TimedOut));
    Ok(())
}

#[tokio::test]
async fn a_worker_exit_ends_the_wait() -> io::Result<()> {
    let (mut client, _) = connect("exit").await?;
    assert_eq!(kind(client.receive(&after(60_000))), Some(ErrorKind::UnexpectedEof));
    Ok(())
}
