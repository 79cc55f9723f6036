//! A backend's end of a connection. Reads and writes block only in [`Wait`], where the backend serves interrupts.

use crate::frame::{Frame, Prefix, SizeLimits};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// Sleeps until the socket is ready or the timeout expires. It may return early, or unwind.
pub type Wait = fn(socket: RawFd, to_write: bool, timeout: Duration);

/// Called before each wait, with the time spent on the current part of the frame. Returns how long to wait, or the error that ends the transfer.
pub type Timeout<'a> = &'a dyn Fn(Duration) -> io::Result<Duration>;

/// A [`Timeout`] that fails with [`ErrorKind::TimedOut`] at the deadline.
pub fn until(deadline: Instant) -> impl Fn(Duration) -> io::Result<Duration> {
    move |_| deadline.checked_duration_since(Instant::now()).ok_or_else(|| ErrorKind::TimedOut.into())
}

/// After an error or an interrupt, a frame may be incomplete, so the client must be dropped.
pub struct Client {
    stream: UnixStream,
    limits: SizeLimits,
    wait: Wait,
}

impl Client {
    /// Connects to a worker, which may be starting. After each failure, `before_retry` either pauses or gives up.
    pub fn connect<E>(
        path: impl AsRef<Path>,
        limits: SizeLimits,
        wait: Wait,
        before_retry: impl Fn(io::Error) -> Result<(), E>,
    ) -> Result<Self, E> {
        loop {
            match UnixStream::connect(&path).and_then(|stream| stream.set_nonblocking(true).map(|()| stream)) {
                Ok(stream) => return Ok(Self { stream, limits, wait }),
                Err(error) => before_retry(error)?,
            }
        }
    }

    pub fn send(&mut self, header: &[u8], data: &[u8], timeout: Timeout) -> io::Result<()> {
        self.write(&self.limits.encode(header, data)?, timeout)?;
        self.write(data, timeout)
    }

    pub fn receive(&mut self, timeout: Timeout) -> io::Result<Frame> {
        let mut prefix = Prefix::default();
        self.read(prefix.as_flattened_mut(), timeout)?;
        let lengths = self.limits.decode(prefix)?;
        let (mut header, mut data) = (vec![0; lengths.header], Vec::new());
        data.try_reserve_exact(lengths.data)?;
        data.resize(lengths.data, 0);
        self.read(&mut header, timeout)?;
        self.read(&mut data, timeout)?;
        Ok(Frame { header, data })
    }

    fn write(&self, bytes: &[u8], timeout: Timeout) -> io::Result<()> {
        self.transfer(bytes.len(), true, timeout, |done| (&self.stream).write(&bytes[done..]))
    }

    fn read(&self, bytes: &mut [u8], timeout: Timeout) -> io::Result<()> {
        self.transfer(bytes.len(), false, timeout, |done| (&self.stream).read(&mut bytes[done..]))
    }

    /// Calls `step` with the number of bytes transferred so far, until that is `length`.
    fn transfer(
        &self,
        length: usize,
        to_write: bool,
        timeout: Timeout,
        mut step: impl FnMut(usize) -> io::Result<usize>,
    ) -> io::Result<()> {
        let (started, mut done) = (Instant::now(), 0);
        while done < length {
            match step(done) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => done += count,
                Err(error) => match error.kind() {
                    ErrorKind::Interrupted => {}
                    ErrorKind::WouldBlock => {
                        (self.wait)(self.stream.as_raw_fd(), to_write, timeout(started.elapsed())?)
                    }
                    _ => return Err(error),
                },
            }
        }
        Ok(())
    }
}
