//! The memory limit of one reader. All errors here are of kind [`io::ErrorKind::OutOfMemory`], and worth a later retry.

use bytes::Bytes;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// From this size on, [`Budget::check`] also asks the allocator.
const MIN_PROBE_BYTES: usize = 64 << 10;
const FIRST_READ_BYTES: usize = 16 << 10;

/// Clones share the limit.
#[derive(Clone)]
pub struct Budget {
    limit: usize,
    /// Atomic only because the `parquet` crate requires `Send`.
    used: Arc<AtomicUsize>,
}

impl Budget {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: Arc::default() }
    }

    fn check_limit(&self, bytes: usize) -> io::Result<()> {
        if bytes <= self.limit - self.used.load(Relaxed) {
            return Ok(());
        }
        let message = format!(
            "reading it needs more than {} MB of memory. Raise orochi.pipeline_reader_memory_mb, or write smaller pages, row groups or blocks",
            self.limit >> 20
        );
        Err(io::Error::new(io::ErrorKind::OutOfMemory, message))
    }

    /// Checks that a library, which cannot handle a failure, can now allocate so many bytes.
    pub fn check(&self, bytes: usize) -> io::Result<()> {
        self.check_limit(bytes)?;
        if bytes >= MIN_PROBE_BYTES {
            let mut probe = Vec::new();
            try_reserve(&mut probe, bytes)?;
            std::hint::black_box(probe);
        }
        Ok(())
    }

    /// Accounts for memory that is about to be allocated.
    pub fn reserve(&self, bytes: usize) -> io::Result<Reservation> {
        let mut reservation = Reservation { budget: self.clone(), bytes: 0 };
        reservation.grow_to(bytes).map(|()| reservation)
    }

    /// Accounts for a buffer until its last slice is dropped.
    pub fn track(&self, buffer: Bytes) -> io::Result<Bytes> {
        self.check_limit(buffer.len())?;
        self.used.fetch_add(buffer.len(), Relaxed);
        let _reservation = Reservation { budget: self.clone(), bytes: buffer.len() };
        Ok(Bytes::from_owner(Tracked { buffer, _reservation }))
    }

    /// Reads input of unknown length into a tracked buffer.
    pub fn read_to_end(&self, input: &mut dyn Read) -> io::Result<Bytes> {
        let mut buffer = Vec::new();
        loop {
            let step = FIRST_READ_BYTES.max(buffer.len() / 4);
            self.check_limit(buffer.len() + step)?;
            try_reserve(&mut buffer, step)?;
            if input.take(step as u64).read_to_end(&mut buffer)? < step {
                return self.track(buffer.into_boxed_slice().into());
            }
        }
    }
}

/// A part of a budget, which is returned on drop.
pub struct Reservation {
    budget: Budget,
    bytes: usize,
}

impl Reservation {
    pub fn grow_to(&mut self, bytes: usize) -> io::Result<()> {
        let more = bytes.saturating_sub(self.bytes);
        self.budget.check(more)?;
        self.budget.used.fetch_add(more, Relaxed);
        self.bytes += more;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Relaxed);
    }
}

struct Tracked {
    buffer: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

pub fn try_reserve(buffer: &mut Vec<u8>, more: usize) -> io::Result<()> {
    buffer.try_reserve_exact(more).map_err(|_| refused())
}

pub fn refused() -> io::Error {
    io::Error::new(io::ErrorKind::OutOfMemory, "out of memory: the operating system refused an allocation")
}
