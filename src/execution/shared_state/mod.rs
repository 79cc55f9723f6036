//! Shared state of a parallel-aware node.
//!
//! Participants synchronize on a barrier and exchange data through shared memory and files. Late participants use the
//! barrier phase to find the remaining work. A participant that has emitted rows never waits at the barrier: another
//! may be blocked on a full tuple queue, which would deadlock.

mod member;

pub use member::{Member, estimate, initialize, initialize_worker, reinitialize, shutdown};

use crate::pg::error::OrochiError;
use crate::pg::parallel::barrier::Barrier;
use crate::pg::pg_sys::{self, SharedFileSet, dsa_area, dsa_pointer, dsm_handle, dsm_segment};
use crate::pg::storage::shared_files::SharedFiles;
use crate::pg::storage::temp_file::TempFile;
use orochi_kernels::shared_block::Block;
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// Memory that a process has allocated for others.
#[derive(Default)]
pub struct Piece {
    pointer: AtomicU64,
    len: AtomicU64,
}

/// How many things a process can say.
const PIECES: usize = 16;

/// The shared part; [`PIECES`] for each process that may come stand behind it.
#[repr(C)]
pub struct SharedHeader {
    barrier: Barrier,
    processes: usize,
    /// What one of the processes has allocated for all.
    room: Piece,
    /// Bytes that the processes hold while they read their input, and how many these may be.
    used: AtomicU64,
    limit: u64,
    /// They are, or were, too many.
    spilled: AtomicBool,
    /// Something that one of them has noticed.
    pub noticed: AtomicBool,
    files: SharedFileSet,
    segment: dsm_handle,
    /// Parts of the work that somebody has begun: of three kinds.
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

/// Bytes that the shared part takes for so many processes.
fn size(processes: usize) -> usize {
    size_of::<SharedHeader>() + processes * PIECES * size_of::<Piece>()
}

impl SharedState {
    /// Begins with nothing shared yet.
    ///
    /// # Safety
    /// `place` must be memory of the segment, as large as [`size`] says and aligned, which stays until nobody uses what comes from here.
    unsafe fn create(place: *mut SharedHeader, processes: usize, segment: *mut dsm_segment) -> Self {
        // SAFETY: the caller's promise; all fields are set, most to 0.
        unsafe {
            std::ptr::write_bytes(place.cast::<u8>(), 0, size(processes));
            Barrier::create(&raw mut (*place).barrier);
            (*place).processes = processes;
            (*place).limit = (pg_sys::get_hash_memory_limit() as u64).saturating_mul(processes as u64);
            (*place).segment = pg_sys::dsm_segment_handle(segment);
            Self { common: place, files: SharedFiles::create(&raw mut (*place).files, segment) }
        }
    }

    /// Joins the processes that have begun.
    ///
    /// # Safety
    /// `place` must be where [`Self::create`] began one.
    unsafe fn join(place: *mut SharedHeader) -> Self {
        // SAFETY: the caller's promise; a worker has mapped the segment that its plan came in.
        unsafe {
            let segment = pg_sys::dsm_find_mapping((*place).segment);
            Self { common: place, files: SharedFiles::join(&raw mut (*place).files, segment) }
        }
    }

    /// Begins again, when all have gone.
    ///
    /// # Safety
    /// Nobody may use what came from here, nor be about to; `area` must be the one that was used.
    unsafe fn restart(self, area: *mut dsa_area) {
        let common = self.common();
        for piece in self.pieces().iter().chain([&common.room]) {
            let pointer = piece.pointer.swap(0, Ordering::Relaxed);
            if pointer != 0 {
                // SAFETY: the memory was allocated in this area, and nobody uses it.
                unsafe { pg_sys::dsa_free(area, pointer) };
            }
        }
        self.files.clear();
        common.parts.iter().for_each(|part| part.store(0, Ordering::Relaxed));
        common.spilled.store(false, Ordering::Relaxed);
        common.noticed.store(false, Ordering::Relaxed);
        common.used.store(0, Ordering::Relaxed);
        // SAFETY: the caller's promise.
        unsafe { Barrier::create(&raw mut (*self.common).barrier) };
    }

    /// What is shared.
    pub fn common(&self) -> &SharedHeader {
        // SAFETY: made by `create`; all that changes is atomic, or the barrier's own.
        unsafe { &*self.common }
    }

    fn pieces(&self) -> &[Piece] {
        // SAFETY: they stand behind the common part.
        unsafe { std::slice::from_raw_parts(self.common.add(1).cast(), self.common().processes * PIECES) }
    }

    /// Takes part; how far the others are.
    pub fn attach(self) -> i32 {
        // SAFETY: the barrier is one.
        unsafe { Barrier::attach(&raw mut (*self.common).barrier) }
    }

    /// Waits for the others; true for one of them.
    pub fn meet(self) -> bool {
        // SAFETY: this process has attached.
        unsafe { Barrier::wait(&raw mut (*self.common).barrier) }
    }

    /// Takes part no longer; true for the last one.
    pub fn leave(self) -> bool {
        // SAFETY: this process has attached.
        unsafe { Barrier::leave(&raw mut (*self.common).barrier) }
    }

    /// This process among all.
    fn number(self) -> usize {
        // SAFETY: a variable of this process, -1 in the leader.
        usize::try_from(unsafe { pg_sys::ParallelWorkerNumber } + 1).unwrap_or(0)
    }

    /// Tells the others something about `what`.
    pub fn say(self, what: usize, bytes: &[u8], area: *mut dsa_area) -> Result<(), OrochiError> {
        let own = self.pieces().get(self.number() * PIECES + what);
        let own = own.ok_or_else(|| {
            OrochiError::Internal("parallel worker number exceeds the planned number of workers".into())
        })?;
        own.put(bytes.iter().copied(), area)
    }

    /// What each process has said about it, and whether it was this one.
    pub fn said(self, what: usize, area: *mut dsa_area) -> Result<Vec<(&'static [u8], bool)>, OrochiError> {
        let mut found = Vec::new();
        for (number, piece) in self.pieces().iter().skip(what).step_by(PIECES).enumerate() {
            if let Some((block, len)) = piece.locate(area)? {
                found.push((block.read(0, len).unwrap_or_default(), number == self.number()));
            }
        }
        Ok(found)
    }

    /// Makes room for all, which one of them does.
    pub fn make_room(self, len: usize, area: *mut dsa_area) -> Result<(), OrochiError> {
        self.common().room.allocate(len, area).map(|_| ())
    }

    /// The room that one of the processes has made.
    pub fn room(self, area: *mut dsa_area) -> Result<Block, OrochiError> {
        let missing = || OrochiError::Internal("shared memory of a parallel plan is not allocated".into());
        self.common().room.locate(area)?.map(|(block, _)| block).ok_or_else(missing)
    }

    /// The next part of the work that nobody has begun, of one of three kinds.
    pub fn next_part(self, kind: usize) -> usize {
        self.common().parts.get(kind).map_or(usize::MAX, |part| part.fetch_add(1, Ordering::Relaxed) as usize)
    }

    /// Records a change of this process's bytes. Returns whether the total is within what `work_mem` grants all processes together.
    pub fn fits_work_mem(self, before: usize, now: usize) -> bool {
        let change = (now as u64).wrapping_sub(before as u64);
        self.common().used.fetch_add(change, Ordering::Relaxed).wrapping_add(change) <= self.common().limit
    }

    /// Says that files are used.
    pub fn spill(self) {
        self.common().spilled.store(true, Ordering::Relaxed);
    }

    /// Whether files are used. Once all have met that may say so, all say the same.
    pub fn is_spilled(self) -> bool {
        self.common().spilled.load(Ordering::Relaxed)
    }

    /// A file for the others, of which this process writes one for each part of a kind.
    ///
    /// # Safety
    /// The current memory context must live as long as the file; here and below.
    pub unsafe fn write(self, kind: &str, part: usize) -> TempFile {
        // SAFETY: the caller's promise.
        unsafe { self.files.write(&name_of(kind, part, self.number())) }
    }

    /// What all have written of a part, as one file; `None` if nobody has.
    ///
    /// # Safety
    /// As for [`Self::write`].
    pub unsafe fn read(self, kind: &str, part: usize) -> Option<TempFile> {
        let names = (0..self.common().processes).map(|process| name_of(kind, part, process));
        // SAFETY: the caller's promise.
        TempFile::chain(names.filter_map(|name| unsafe { self.files.read(&name) }))
    }
}

/// Name of the file to which a process writes its rows of a part.
fn name_of(kind: &str, part: usize, process: usize) -> CString {
    CString::new(format!("{kind}-{part}-{process}")).unwrap_or_default()
}

/// The query's shared memory, which there is while a parallel plan runs.
fn checked(area: *mut dsa_area) -> Result<*mut dsa_area, OrochiError> {
    match area.is_null() {
        true => Err(OrochiError::Internal("parallel-aware node has no dynamic shared memory area".into())),
        false => Ok(area),
    }
}

impl Piece {
    /// Allocates it for some values, and writes these.
    pub fn put<T: Copy + 'static>(
        &self,
        values: impl ExactSizeIterator<Item = T>,
        area: *mut dsa_area,
    ) -> Result<(), OrochiError> {
        match self.allocate(values.len() * size_of::<T>(), area)?.write(0, values) {
            true => Ok(()),
            false => Err(OrochiError::Internal("write exceeds the size of a shared memory allocation".into())),
        }
    }

    fn allocate(&self, len: usize, area: *mut dsa_area) -> Result<Block, OrochiError> {
        let area = checked(area)?;
        // SAFETY: the area is that of the query; too little memory is an ERROR. The block is used as its type says: between its writers and readers lies a meeting.
        unsafe {
            let pointer: dsa_pointer = pg_sys::dsa_allocate_extended(area, len.max(1), pg_sys::DSA_ALLOC_HUGE as i32);
            self.len.store(len as u64, Ordering::Relaxed);
            self.pointer.store(pointer, Ordering::Relaxed);
            Ok(Block::new(pg_sys::dsa_get_address(area, pointer).cast(), len))
        }
    }

    /// Where it is, and how large; `None` if there is none.
    pub fn locate(&self, area: *mut dsa_area) -> Result<Option<(Block, usize)>, OrochiError> {
        let area = checked(area)?;
        let (pointer, len) = (self.pointer.load(Ordering::Relaxed), self.len.load(Ordering::Relaxed) as usize);
        if pointer == 0 {
            return Ok(None);
        }
        // SAFETY: the piece was allocated in this area, with this length; as above.
        unsafe { Ok(Some((Block::new(pg_sys::dsa_get_address(area, pointer).cast(), len), len))) }
    }
}
