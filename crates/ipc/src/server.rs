//! A worker's end of a connection. All functions need a tokio runtime.

use crate::frame::{Frame, Lengths, Prefix, SizeLimits};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixListener;

/// Replaces the socket of an earlier worker. Only the server's user can connect, even if others can enter the directory.
pub fn listen(path: impl AsRef<Path>) -> io::Result<UnixListener> {
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

pub async fn send(
    output: &mut (impl AsyncWrite + Unpin),
    limits: SizeLimits,
    header: &[u8],
    data: &[u8],
) -> io::Result<()> {
    output.write_all(&limits.encode(header, data)?).await?;
    output.write_all(data).await
}

/// Fails with [`ErrorKind::UnexpectedEof`] once the backend has disconnected.
pub async fn receive(input: &mut (impl AsyncRead + Unpin), limits: SizeLimits) -> io::Result<Frame> {
    let lengths = receive_lengths(input, limits).await?;
    Ok(Frame { header: receive_part(input, lengths.header).await?, data: receive_part(input, lengths.data).await? })
}

/// The first step of [`receive`], for a worker that inspects the header before it allocates memory for the data.
pub async fn receive_lengths(input: &mut (impl AsyncRead + Unpin), limits: SizeLimits) -> io::Result<Lengths> {
    let mut prefix = Prefix::default();
    input.read_exact(prefix.as_flattened_mut()).await?;
    limits.decode(prefix)
}

/// Reads the header or the data that [`receive_lengths`] has announced.
pub async fn receive_part(input: &mut (impl AsyncRead + Unpin), length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).await?;
    Ok(bytes)
}
