//! Index builds: the leader clusters a sample, then it and the parallel workers assign all rows to lists.
//!
//! `maintenance_work_mem` first holds the sample and the centroids, and is then divided among the processes.

use super::lists::Lists;
use super::loader::Loader;
use crate::pg::error::OrochiError;
use crate::pg::index::build_scan::parallel::{self, Participant};
use crate::pg::index::build_scan::{self, Build};
use crate::pg::index::index_pages::{append, log_all, write_initial};
use crate::pg::index::reloptions::{self, Choice};
use crate::pg::pg_sys::{self, IndexBuildResult, IndexInfo, Relation};
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::ivfflat::centroids::Centroids;
use orochi_vectors::ivfflat::kmeans::Sample;
use pgrx::PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED;
use std::ffi::c_char;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub const OPTIONS: [Choice; 1] =
    [Choice { name: c"lists", description: c"Number of inverted lists", default: 100, least: 1, most: 32_768 }];

const SAMPLES_PER_LIST: usize = 50;
const MIN_SAMPLES: usize = 10_000;
/// With fewer samples per list, the user is told that memory limits the quality of the index.
const FEW_SAMPLES_PER_LIST: usize = 10;

const PHASE_INITIALIZING: u64 = 1;
const PHASE_KMEANS: u64 = 2;
const PHASE_ASSIGNING: u64 = 3;
const PHASE_LOADING: u64 = 4;

/// `ambuildphasename`.
pub extern "C-unwind" fn phase_name(phase: i64) -> *mut c_char {
    let name = match phase as u64 {
        PHASE_INITIALIZING => c"initializing",
        PHASE_KMEANS => c"performing k-means",
        PHASE_ASSIGNING => c"assigning tuples",
        PHASE_LOADING => c"loading tuples",
        _ => return std::ptr::null_mut(),
    };
    name.as_ptr().cast_mut()
}

/// What the processes of a build share.
struct Shared {
    memory_per_process: usize,
    expected_rows: usize,
    entries: AtomicU64,
}

/// `ambuild`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn build(table: Relation, index: Relation, info: *mut IndexInfo) -> *mut IndexBuildResult {
    // SAFETY: the arguments of `ambuild`, which are valid until it returns, and a setting of this process.
    let (build, memory) =
        unsafe { (Build::new(Rel::new(table), Rel::new(index), info), pg_sys::maintenance_work_mem as usize * 1024) };
    build_scan::report_phase(PHASE_KMEANS);
    let expected_rows = create_lists(&build, memory);
    build_scan::report_phase(PHASE_ASSIGNING);
    build_scan::report_total(expected_rows as u64);

    // Each process needs its own centroids, and gets at least as much again for entries.
    let lists = Lists::open(build.index);
    let max_processes = memory / (2 * lists.count() as usize * Centroids::bytes_each(lists.space));
    let workers = if expected_rows == 0 { 0 } else { build.planned_workers().min(max_processes.saturating_sub(1)) };
    let shared = Shared { memory_per_process: memory / (workers + 1), expected_rows, entries: AtomicU64::new(0) };
    let (rows, entries) = build.run(
        c"orochi_ivfflat_build_worker",
        workers,
        size_of::<Shared>(),
        // SAFETY: the memory has the size and alignment of `Shared`.
        |memory| unsafe { memory.as_mut_ptr().cast::<Shared>().write(shared) },
        load_rows,
        // SAFETY: initialized by the closure above.
        |memory| unsafe { &*memory.as_ptr().cast::<Shared>() }.entries.load(Relaxed),
    );
    build_scan::report_done(entries);
    log_all(build.index);
    build_scan::result(rows, entries)
}

/// Samples the table and writes the directory. Returns the number of vectors in the table.
fn create_lists(build: &Build, memory: usize) -> usize {
    let lists = Lists::define(build.index);
    let wanted = reloptions::values(build.index, &OPTIONS)[0] as usize;
    let (per_sample, per_list) = (Sample::bytes_each(lists.space), Centroids::bytes_each(lists.space));
    let max_lists = memory / (per_sample + per_list);
    let full_size = (wanted * SAMPLES_PER_LIST).max(MIN_SAMPLES);
    let capacity = full_size.min((memory - wanted.min(max_lists) * per_list) / per_sample);
    let mut sample = Sample::new(lists.space, capacity);
    // SAFETY: the scan yields rows of this index.
    build.scan(|row| sample.offer(|| unsafe { lists.vector_of(row) }));

    let (rows, name) = (sample.population, build.index.name());
    let megabytes = |samples: usize| (samples.min(rows) * per_sample + wanted.min(rows) * per_list).div_ceil(1 << 20);
    if wanted.min(rows) > max_lists {
        OrochiError::NotDone {
            what: format!("maintenance_work_mem is too small to build index \"{name}\""),
            sqlstate: ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            detail: format!("{wanted} lists need at least {} MB.", megabytes(wanted)),
            hint: Some("Increase maintenance_work_mem or use fewer lists."),
        }
        .raise();
    }
    if capacity < rows.min(wanted * FEW_SAMPLES_PER_LIST) {
        let needed = megabytes(full_size);
        pgrx::notice!(
            "index \"{name}\" is trained on only {capacity} rows; maintenance_work_mem = '{needed}MB' would improve recall"
        );
    }
    let centroids = sample.cluster(wanted, || {
        check_for_interrupts();
    });
    lists.format(&centroids, |page| append(build.index, page));
    rows
}

/// Adds one process's share of the rows to the lists.
fn load_rows(participant: &Participant) {
    // SAFETY: the leader wrote it before any process started, and only the atomic field changes.
    let shared = unsafe { &*participant.shared().cast::<Shared>() };
    let lists = Lists::open(participant.index());
    let centroids = lists.load_centroids();
    let memory = shared.memory_per_process.saturating_sub(centroids.memory());
    let mut loader = Loader::new(&lists, memory, shared.expected_rows);
    // SAFETY: the scan yields rows of this index.
    participant.scan(|row| unsafe {
        check_for_interrupts();
        let Some(vector) = lists.vector_of(row) else { return };
        let list = centroids.nearest(&vector);
        lists.encode(row, &vector, centroids.get(list), loader.add(list));
        build_scan::report_done(shared.entries.fetch_add(1, Relaxed) + 1);
    });
    build_scan::report_phase(PHASE_LOADING);
    loader.flush();
}

/// Entry point of the parallel workers.
///
/// # Safety
/// Only PostgreSQL may call it, in a worker that [`build`] launched.
#[pgrx::pg_guard]
#[unsafe(no_mangle)]
pub unsafe extern "C-unwind" fn orochi_ivfflat_build_worker(
    segment: *mut pg_sys::dsm_segment,
    toc: *mut pg_sys::shm_toc,
) {
    // SAFETY: this is the entry function that `build` names.
    unsafe { parallel::worker_main(segment, toc, load_rows) }
}

/// `ambuildempty`: after a crash, an unlogged index has one empty list.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn build_empty(index: Relation) {
    // SAFETY: the index is open during the call.
    let lists = Lists::define(unsafe { Rel::new(index) });
    lists.format(&vec![0; lists.space.bytes()], |page| write_initial(lists.index, page));
}
