//! Shared state of a parallel-aware node.
//!
//! Participants synchronize on a barrier and exchange data through shared memory and files. Late participants use the
//! barrier phase to find the remaining work. A participant that has emitted rows never waits at the barrier: another
//! may be blocked on a full tuple queue, which would deadlock.

mod member;

pub use member::{ParallelAware, methods};

use crate::pg::error::OrochiError;
use crate::pg::memory::hash_mem_bytes;
use crate::pg::parallel::area::{SharedArea, participant_number};
use crate::pg::parallel::barrier::Barrier;
use crate::pg::pg_sys::{self, SharedFileSet, dsm_handle, dsm_segment};
use crate::pg::storage::shared_files::SharedFiles;
use crate::pg::storage::temp_file::TempFile;
use orochi_kernels::shared_block::Block;
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// Memory that a process has allocated for others.
#[derive(Default)]
pub struct Allocation {
    pointer: AtomicU64,
    len: AtomicU64,
}

/// The number of messages that each process can publish.
const TOPICS: usize = 16;

/// Followed by [`TOPICS`] allocations for each planned process.
#[repr(C)]
pub struct SharedHeader {
    barrier: Barrier,
    processes: usize,
    /// The buffer that one process allocates for all.
    buffer: Allocation,
    /// Bytes that the processes hold while they read their input, and how many these may be.
    used: AtomicU64,
    limit: u64,
    /// They are, or were, too many.
    spilled: AtomicBool,
    /// Something that one of them has noticed.
    pub has_duplicates: AtomicBool,
    files: SharedFileSet,
    segment: dsm_handle,
    /// Three counters from which processes claim tasks.
    parts: [AtomicU32; 3],
    /// For EXPLAIN.
    pub rows: AtomicU64,
    pub bytes: AtomicU64,
}

/// This process's access to them.
#[derive(Clone, Copy)]
pub struct SharedState {
    common: *mut SharedHeader,
    files: SharedFiles,
}

/// The size of the shared state in bytes.
fn size(processes: usize) -> usize {
    size_of::<SharedHeader>() + processes * TOPICS * size_of::<Allocation>()
}

impl SharedState {
    /// Begins with nothing shared yet.
    ///
    /// # Safety
    /// `header` must be [`size`] aligned bytes of the segment, which outlive the result.
    unsafe fn create(header: *mut SharedHeader, processes: usize, segment: *mut dsm_segment) -> Self {
        // SAFETY: the memory has this size, and zero is valid for every field that is not set here.
        unsafe {
            std::ptr::write_bytes(header.cast::<u8>(), 0, size(processes));
            Barrier::create(&raw mut (*header).barrier);
            (*header).processes = processes;
            (*header).limit = (hash_mem_bytes() as u64).saturating_mul(processes as u64);
            (*header).segment = pg_sys::dsm_segment_handle(segment);
            Self { common: header, files: SharedFiles::create(&raw mut (*header).files, segment) }
        }
    }

    /// Joins the processes that have begun.
    ///
    /// # Safety
    /// `header` must have been initialized by [`Self::create`].
    unsafe fn join(header: *mut SharedHeader) -> Self {
        // SAFETY: the header is initialized, and a worker has mapped the segment that holds its plan.
        unsafe {
            let segment = pg_sys::dsm_find_mapping((*header).segment);
            Self { common: header, files: SharedFiles::join(&raw mut (*header).files, segment) }
        }
    }

    /// Begins again, when all have gone.
    ///
    /// # Safety
    /// No process may use the shared allocations any more, and `area` must be theirs.
    unsafe fn restart(self, area: Option<SharedArea>) {
        let common = self.common();
        for allocation in self.allocations().iter().chain([&common.buffer]) {
            let pointer = allocation.pointer.swap(0, Ordering::Relaxed);
            if pointer != 0
                && let Some(area) = area
            {
                // SAFETY: the allocation is from this area, and the swap has removed the last pointer to it.
                unsafe { area.free(pointer) };
            }
        }
        self.files.clear();
        common.parts.iter().for_each(|part| part.store(0, Ordering::Relaxed));
        common.spilled.store(false, Ordering::Relaxed);
        common.has_duplicates.store(false, Ordering::Relaxed);
        common.used.store(0, Ordering::Relaxed);
        // SAFETY: all workers have ended, so no process waits at the barrier.
        unsafe { Barrier::create(&raw mut (*self.common).barrier) };
    }

    pub fn common(&self) -> &SharedHeader {
        // SAFETY: `create` has initialized the header. Its mutable fields are atomic or have their own locks.
        unsafe { &*self.common }
    }

    fn allocations(&self) -> &[Allocation] {
        // SAFETY: `size` includes this many zero-initialized entries after the header.
        unsafe { std::slice::from_raw_parts(self.common.add(1).cast(), self.common().processes * TOPICS) }
    }

    /// Attaches to the barrier, and returns its phase.
    pub fn attach(self) -> i32 {
        // SAFETY: `create` has initialized the barrier.
        unsafe { Barrier::attach(&raw mut (*self.common).barrier) }
    }

    /// Waits for the others; true for one of them.
    pub fn synchronize(self) -> bool {
        // SAFETY: this process has attached.
        unsafe { Barrier::wait(&raw mut (*self.common).barrier) }
    }

    /// Detaches from the barrier; true for the last participant.
    pub fn leave(self) -> bool {
        // SAFETY: this process has attached.
        unsafe { Barrier::leave(&raw mut (*self.common).barrier) }
    }

    /// Publishes this process's message on a topic.
    pub fn publish(self, topic: usize, bytes: &[u8], area: Option<SharedArea>) -> Result<(), OrochiError> {
        let own = self.allocations().get(participant_number() * TOPICS + topic);
        let own = own.ok_or_else(|| {
            OrochiError::Internal("parallel worker number exceeds the planned number of workers".into())
        })?;
        own.put(bytes.iter().copied(), area)
    }

    /// The messages on a topic, each with whether it is this process's own.
    pub fn messages(self, topic: usize, area: Option<SharedArea>) -> Result<Vec<(&'static [u8], bool)>, OrochiError> {
        let mut found = Vec::new();
        for (number, allocation) in self.allocations().iter().skip(topic).step_by(TOPICS).enumerate() {
            if let Some((block, len)) = allocation.locate(area)? {
                found.push((block.read(0, len).unwrap_or_default(), number == participant_number()));
            }
        }
        Ok(found)
    }

    /// Allocates the common buffer. Only one process calls this.
    pub fn allocate_buffer(self, len: usize, area: Option<SharedArea>) -> Result<(), OrochiError> {
        self.common().buffer.allocate(len, area).map(|_| ())
    }

    /// The common buffer.
    pub fn buffer(self, area: Option<SharedArea>) -> Result<Block, OrochiError> {
        let missing = || OrochiError::Internal("shared memory of a parallel plan is not allocated".into());
        self.common().buffer.locate(area)?.map(|(block, _)| block).ok_or_else(missing)
    }

    /// Claims the next task from one of the three counters.
    pub fn next_part(self, kind: usize) -> usize {
        self.common().parts.get(kind).map_or(usize::MAX, |part| part.fetch_add(1, Ordering::Relaxed) as usize)
    }

    /// Records a change of this process's bytes. Returns whether the total is within what `work_mem` grants all processes together.
    pub fn fits_work_mem(self, before: usize, now: usize) -> bool {
        let change = (now as u64).wrapping_sub(before as u64);
        self.common().used.fetch_add(change, Ordering::Relaxed).wrapping_add(change) <= self.common().limit
    }

    /// Makes all processes switch to files.
    pub fn spill(self) {
        self.common().spilled.store(true, Ordering::Relaxed);
    }

    /// Whether any process has spilled. All agree on it after the next barrier.
    pub fn is_spilled(self) -> bool {
        self.common().spilled.load(Ordering::Relaxed)
    }

    /// A file for the others, of which this process writes one for each part of a kind.
    ///
    /// # Safety
    /// The current memory context must outlive the file.
    pub unsafe fn write(self, kind: &str, part: usize) -> TempFile {
        // SAFETY: the file set is attached, and the current memory context outlives the file.
        unsafe { self.files.write(&name_of(kind, part, participant_number())) }
    }

    /// The concatenated files of all processes for a partition; `None` if there are none.
    ///
    /// # Safety
    /// As for [`Self::write`].
    pub unsafe fn read(self, kind: &str, part: usize) -> Option<TempFile> {
        let names = (0..self.common().processes).map(|process| name_of(kind, part, process));
        // SAFETY: the file set is attached, and the current memory context outlives the files.
        TempFile::chain(names.filter_map(|name| unsafe { self.files.read(&name) }))
    }
}

/// Name of the file to which a process writes its rows of a part.
fn name_of(kind: &str, part: usize, process: usize) -> CString {
    CString::new(format!("{kind}-{part}-{process}")).unwrap_or_default()
}

/// The query's shared memory, which there is while a parallel plan runs.
fn checked(area: Option<SharedArea>) -> Result<SharedArea, OrochiError> {
    area.ok_or_else(|| OrochiError::Internal("parallel-aware node has no dynamic shared memory area".into()))
}

impl Allocation {
    /// Allocates it for some values, and writes these.
    pub fn put<T: Copy + 'static>(
        &self,
        values: impl ExactSizeIterator<Item = T>,
        area: Option<SharedArea>,
    ) -> Result<(), OrochiError> {
        match self.allocate(values.len() * size_of::<T>(), area)?.write(0, values) {
            true => Ok(()),
            false => Err(OrochiError::Internal("write exceeds the size of a shared memory allocation".into())),
        }
    }

    fn allocate(&self, len: usize, area: Option<SharedArea>) -> Result<Block, OrochiError> {
        let (pointer, memory) = checked(area)?.allocate(len);
        self.len.store(len as u64, Ordering::Relaxed);
        self.pointer.store(pointer, Ordering::Relaxed);
        // SAFETY: the allocation has this length, and a barrier separates its writers from its readers.
        Ok(unsafe { Block::new(memory, len) })
    }

    /// Where it is, and how large; `None` if there is none.
    pub fn locate(&self, area: Option<SharedArea>) -> Result<Option<(Block, usize)>, OrochiError> {
        let area = checked(area)?;
        let (pointer, len) = (self.pointer.load(Ordering::Relaxed), self.len.load(Ordering::Relaxed) as usize);
        if pointer == 0 {
            return Ok(None);
        }
        // SAFETY: the allocation is from this area and has this length, and a barrier separates its writers from its readers.
        unsafe { Ok(Some((Block::new(area.address(pointer), len), len))) }
    }
}
