//! Parallel index builds: the leader and its workers run one function over shared memory and divide a table scan.

use super::{Build, Row};
use crate::parallel::{self, Inherited, Workers};
use crate::{LockMode, OpenRel, Rel, pg_sys};
use std::ffi::CStr;
use std::ptr::{null_mut, slice_from_raw_parts_mut};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Keys of the pieces of shared memory.
const HEADER: u64 = 0;
const TABLE_SCAN: u64 = 1;
const PAYLOAD: u64 = 2;

struct Header {
    table: pg_sys::Oid,
    index: pg_sys::Oid,
    is_concurrent: bool,
    payload_bytes: usize,
    rows: AtomicU64,
    has_broken_hot_chain: AtomicBool,
}

/// The leader or a worker, while it takes part in [`Build::run`].
pub struct Participant<'a> {
    build: Build<'a>,
    header: &'a Header,
    /// Null in a serial build.
    table_scan: pg_sys::ParallelTableScanDesc,
    payload: *mut u8,
    is_leader: bool,
}

impl Participant<'_> {
    pub fn table(&self) -> Rel<'_> {
        self.build.table
    }

    pub fn index(&self) -> Rel<'_> {
        self.build.index
    }

    /// The memory that all participants share, aligned to 8 bytes.
    pub fn shared(&self) -> *mut [u8] {
        slice_from_raw_parts_mut(self.payload, self.header.payload_bytes)
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Visits this participant's share of the rows. Call it at most once.
    pub fn scan(&self, visit: impl FnMut(&Row)) {
        // SAFETY: the leader initialized the parallel scan for this table; the build's IndexInfo outlives the participant.
        unsafe {
            let scan = match self.table_scan.is_null() {
                true => null_mut(),
                false => pg_sys::table_beginscan_parallel(self.build.table.raw(), self.table_scan),
            };
            self.header.rows.fetch_add(self.build.scan_with(scan, self.is_leader, visit) as u64, Relaxed);
            self.header.has_broken_hot_chain.fetch_or((*self.build.info).ii_BrokenHotChain, Relaxed);
        }
    }
}

impl Build<'_> {
    /// The number of workers that PostgreSQL would use for a btree on this table.
    pub fn planned_workers(&self) -> usize {
        if !parallel::is_possible() {
            return 0;
        }
        // SAFETY: both relations are open and locked.
        usize::try_from(unsafe { pg_sys::plan_create_index_workers(self.table.oid(), self.index.oid()) }).unwrap_or(0)
    }

    /// Runs `work` here and the exported function `entry`, which [`build_worker`] defines, in up to `workers` processes.
    ///
    /// `init` gets the zeroed shared memory before they start, and `finish` after they have ended. Returns the number of rows scanned.
    pub fn run<R>(
        &self,
        entry: &'static CStr,
        workers: usize,
        shared_bytes: usize,
        init: impl FnOnce(&mut [u8]),
        work: impl FnOnce(&Participant),
        finish: impl FnOnce(&mut [u8]) -> R,
    ) -> (f64, R) {
        let header = Header {
            table: self.table.oid(),
            index: self.index.oid(),
            // SAFETY: the IndexInfo is valid throughout the build.
            is_concurrent: unsafe { (*self.info).ii_Concurrent },
            payload_bytes: shared_bytes,
            rows: AtomicU64::new(0),
            has_broken_hot_chain: AtomicBool::new(false),
        };
        if workers == 0 {
            let mut words = vec![0u64; shared_bytes.div_ceil(8)];
            let memory = &mut bytemuck::cast_slice_mut(&mut words)[..shared_bytes];
            init(memory);
            let payload = memory.as_mut_ptr();
            work(&Participant { build: *self, header: &header, table_scan: null_mut(), payload, is_leader: true });
            return (header.rows.into_inner() as f64, finish(memory));
        }
        // SAFETY: each piece has the size of what is stored in it and stays mapped until `group.finish()`. The payload is borrowed mutably
        // only while no worker runs. The snapshot stays registered until the scan has ended.
        unsafe {
            let registered = header.is_concurrent.then(|| pg_sys::RegisterSnapshot(pg_sys::GetTransactionSnapshot()));
            let snapshot = registered.unwrap_or(&raw mut pg_sys::SnapshotAnyData);
            let scan_bytes = pg_sys::table_parallelscan_estimate(self.table.raw(), snapshot);
            let mut group = Workers::prepare(entry, workers, &[size_of::<Header>(), scan_bytes, shared_bytes]);
            group.memory(HEADER).cast::<Header>().write(header);
            let leader = Participant {
                build: *self,
                header: &*group.memory(HEADER).cast(),
                table_scan: group.memory(TABLE_SCAN).cast(),
                payload: group.memory(PAYLOAD),
                is_leader: true,
            };
            pg_sys::table_parallelscan_initialize(self.table.raw(), leader.table_scan, snapshot);
            init(&mut *leader.shared());
            let launched = group.launch();
            pgrx::debug1!("building index \"{}\" with {launched} parallel workers", self.index.name());
            work(&leader);
            group.join();
            (*self.info).ii_BrokenHotChain |= leader.header.has_broken_hot_chain.load(Relaxed);
            let result = (leader.header.rows.load(Relaxed) as f64, finish(&mut *leader.shared()));
            if let Some(snapshot) = registered {
                pg_sys::UnregisterSnapshot(snapshot);
            }
            group.finish();
            result
        }
    }
}

/// The body of a worker's entry function.
///
/// # Safety
/// `segment` and `toc` must be the arguments of an entry function named in [`Build::run`].
pub unsafe fn worker_main(
    segment: *mut pg_sys::dsm_segment,
    toc: *mut pg_sys::shm_toc,
    work: impl FnOnce(&Participant),
) {
    // SAFETY: the leader filled the pieces before the launch. The relations stay open while the participant exists.
    unsafe {
        let inherited = Inherited::new(segment, toc);
        let header = &*inherited.memory(HEADER).cast::<Header>();
        // The leader's lock modes; members of a lock group do not conflict.
        let (table_lock, index_lock) = match header.is_concurrent {
            true => (LockMode::ShareUpdateExclusive, LockMode::RowExclusive),
            false => (LockMode::Share, LockMode::AccessExclusive),
        };
        let (table, index) = (OpenRel::table(header.table, table_lock), OpenRel::index(header.index, index_lock));
        let info = pg_sys::BuildIndexInfo(index.rel().raw());
        (*info).ii_Concurrent = header.is_concurrent;
        work(&Participant {
            build: Build::new(table.rel(), index.rel(), info),
            header,
            table_scan: inherited.memory(TABLE_SCAN).cast(),
            payload: inherited.memory(PAYLOAD),
            is_leader: false,
        });
    }
}

/// Exports the entry function `$name` of a build's workers, which run `$work`. Only [`Build::run`] may launch it.
#[macro_export]
macro_rules! build_worker {
    ($name:ident, $work:path) => {
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name(segment: *mut pgrx::pg_sys::dsm_segment, toc: *mut pgrx::pg_sys::shm_toc) {
            // SAFETY: PostgreSQL calls this directly, with the segment that `Build::run` has filled.
            unsafe {
                pgrx::pgrx_extern_c_guard(|| $crate::index::build_scan::parallel::worker_main(segment, toc, $work))
            }
        }
    };
}
pub use build_worker;
