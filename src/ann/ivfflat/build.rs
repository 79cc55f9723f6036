//! Index builds: the leader clusters a sample, then it and the parallel workers assign all rows to lists.
//!
//! `maintenance_work_mem` first holds the sample and the centroids, and is then divided among the processes.

use super::lists::Lists;
use super::loader::Loader;
use crate::pg::error::OrochiError;
use crate::pg::index::build_scan::parallel::{Participant, build_worker};
use crate::pg::index::build_scan::{self, Build};
use crate::pg::index::index_pages::{append, log_all, write_initial};
use crate::pg::index::reloptions::{self, IntOption};
use crate::pg::sort::maintenance_memory;
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::ivfflat::centroids::Centroids;
use orochi_vectors::ivfflat::kmeans::Sample;
use pgrx::PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED;
use std::ffi::CStr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

pub const OPTIONS: [IntOption; 1] =
    [IntOption { name: c"lists", description: c"Number of inverted lists", default: 100, min: 1, max: 32_768 }];

const SAMPLES_PER_LIST: usize = 50;
const MIN_SAMPLES: usize = 10_000;
/// With fewer samples per list, the user is told that memory limits the quality of the index.
const FEW_SAMPLES_PER_LIST: usize = 10;

/// Phases in `pg_stat_progress_create_index`, numbered from 1.
pub const PHASES: [&CStr; 4] = [c"initializing", c"performing k-means", c"assigning tuples", c"loading tuples"];
const PHASE_KMEANS: u64 = 2;
const PHASE_ASSIGNING: u64 = 3;
const PHASE_LOADING: u64 = 4;

/// What the processes of a build share.
struct Shared {
    memory_per_process: usize,
    expected_rows: usize,
    entries: AtomicU64,
}

pub fn build(build: &Build) -> (f64, u64) {
    let memory = maintenance_memory();
    build_scan::report_phase(PHASE_KMEANS);
    let expected_rows = create_lists(build, memory);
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
        // SAFETY: the first closure has written a `Shared` there, and all workers have ended.
        |memory| unsafe { &*memory.as_ptr().cast::<Shared>() }.entries.load(Relaxed),
    );
    build_scan::report_done(entries);
    log_all(build.index);
    (rows, entries)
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
    build.scan(|row| sample.offer(|| lists.vector_of(row)));

    let (rows, name) = (sample.population, build.index.name());
    let megabytes = |samples: usize| (samples.min(rows) * per_sample + wanted.min(rows) * per_list).div_ceil(1 << 20);
    if wanted.min(rows) > max_lists {
        OrochiError::OperationFailed {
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
    participant.scan(|row| {
        check_for_interrupts();
        let Some(vector) = lists.vector_of(row) else { return };
        let list = centroids.nearest(&vector);
        lists.encode(row, &vector, centroids.get(list), loader.add(list));
        build_scan::report_done(shared.entries.fetch_add(1, Relaxed) + 1);
    });
    build_scan::report_phase(PHASE_LOADING);
    loader.flush();
}

build_worker!(orochi_ivfflat_build_worker, load_rows);

/// After a crash, an unlogged index has one empty list.
pub fn build_empty(index: Rel) {
    let lists = Lists::define(index);
    lists.format(&vec![0; lists.space.bytes()], |page| write_initial(lists.index, page));
}
