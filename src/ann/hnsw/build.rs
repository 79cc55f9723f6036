//! Index builds.
//!
//! The table is copied into a temporary file. As many rows as fit `maintenance_work_mem` are then linked in memory, by parallel
//! workers, and written out. The remaining rows, and a few that need widening, are inserted into the pages one by one.

use super::insert::add_row;
use super::layout::{Meta, PAGE};
use super::options::Options;
use super::pages::Pages;
use super::spool::{Spool, split_tail};
use super::writer::write_graph;
use crate::ann::indexed::{key_of, space_of};
use crate::ann::search::Include;
use crate::ann::stored::corrupted;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::index::build_scan::parallel::{Participant, build_worker};
use crate::pg::index::build_scan::{Build, report_done, report_phase, report_total};
use crate::pg::index::index_pages::{append, log_all, write_initial};
use crate::pg::pg_sys;
use crate::pg::sort::maintenance_memory;
use crate::pg::storage::temp_file::TempFile;
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::hnsw::codec::Codec;
use orochi_vectors::hnsw::graph::{Graph, Id};
use orochi_vectors::hnsw::memory::{Memory, Shape};
use orochi_vectors::hnsw::node_set::NodeSet;
use orochi_vectors::space::is_sparse;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::ffi::CStr;

/// A worker is not worth starting for fewer rows.
const MIN_ROWS_PER_WORKER: usize = 500;

/// Phases in `pg_stat_progress_create_index`, numbered from 1.
pub const PHASES: [&CStr; 5] =
    [c"initializing", c"scanning table", c"loading tuples", c"writing graph", c"loading tuples on disk"];
const SCANNING: u64 = 2;
const LINKING: u64 = 3;
const WRITING: u64 = 4;
const INSERTING: u64 = 5;

pub fn build(build: &Build) -> (f64, u64) {
    // SAFETY: the file is closed below, before the build's memory context and transaction end.
    let file = unsafe { TempFile::create() };
    report_phase(SCANNING);
    // Invalid options fail before the scan.
    Options::for_build(build.index);
    let (mut spool, sample) = Spool::fill(build, file);
    write_metapages(build.index, sample, append);
    let Spool { table_rows, rows, .. } = spool;
    report_total(rows as u64);
    build_graph(build, &Pages::open_for_build(build.index), &mut spool);
    spool.close();
    log_all(build.index);
    (table_rows, rows as u64)
}

pub fn build_empty(index: Rel) {
    write_metapages(index, Vec::new(), write_initial);
}

/// Chooses the codec, and writes the pages of an empty index.
fn write_metapages(index: Rel, sample: Vec<Vec<u8>>, write: fn(Rel, &[u8])) {
    let (class, dimensions) = key_of(index);
    if !is_sparse(class.into()) {
        // Rejects unknown classes and too many dimensions.
        space_of(index);
    }
    let codec = Codec::train(class.into(), dimensions, &sample)
        .ok_or_else(|| OrochiError::Internal(format!("no codec for index \"{}\"", index.name())))
        .or_raise();
    let meta = Meta::new(class, dimensions, Options::for_build(index).m, &codec, Include::of(index).bytes());
    let mut contents = bytemuck::bytes_of(&meta).to_vec();
    if let Codec::Quantized { center, .. } = &codec {
        contents.extend_from_slice(bytemuck::cast_slice(center));
    }
    contents.resize(contents.len().next_multiple_of(PAGE), 0);
    contents.chunks(PAGE).for_each(|page| write(index, page));
}

fn notify_overflow(index: Rel, fitting: usize, rows: usize) {
    let message = format!("the graph of index \"{}\" does not fit into maintenance_work_mem", index.name());
    pg_sys::panic::ErrorReport::new(PgSqlErrorCode::ERRCODE_SUCCESSFUL_COMPLETION, message, "orochi")
        .set_detail(format!(
            "Only {fitting} of {rows} rows fit. The remaining rows are inserted on disk, which is slower and does not use parallel workers."
        ))
        .set_hint("Increase maintenance_work_mem to speed up the build.")
        .report(PgLogLevel::NOTICE);
}

/// Links and writes as many rows as fit into memory, and inserts the others.
fn build_graph(build: &Build, pages: &Pages, spool: &mut Spool) {
    let (codec, mut rows) = (pages.codec(), spool.rows);
    if let Codec::Sparse { .. } = codec {
        spool.read(|key, _| rows -= usize::from(codec.truncates(key)));
    }
    // Few data sets need exact vectors, so the first attempt is without them.
    let attempt = |exact_bytes: usize| {
        let row_bytes = (codec.bytes() + exact_bytes).next_multiple_of(4) + spool.tail_bytes;
        let shape = Shape { rows, row_bytes, exact_bytes, m: pages.m() }.within(maintenance_memory());
        Some((shape.rows, build_in_memory(build, pages, shape, spool)?))
    };
    let attempts = [0].into_iter().chain(codec.exact_bytes());
    let (fitting, linked) = attempts.filter(|_| rows > 0).find_map(attempt).unwrap_or_else(|| (0, NodeSet::new()));
    if fitting < rows {
        notify_overflow(build.index, fitting, rows);
    }
    let (mut done, mut number) = (linked.iter().count(), 0);
    if done == spool.rows {
        return;
    }
    report_phase(INSERTING);
    spool.read(|key, tail| {
        let has_number = !codec.truncates(key);
        if !(has_number && number < fitting && linked.contains(number as Id)) {
            let (tid, payload) = split_tail(tail, pages.layout.payload.len());
            add_row(pages, tid, payload, key);
            done += 1;
            report_done(done as u64);
        }
        number += usize::from(has_number);
    });
}

/// Returns the rows that were written, numbered without the truncated ones; `None` if too many need their exact vectors.
fn build_in_memory(build: &Build, pages: &Pages, shape: Shape, spool: &mut Spool) -> Option<NodeSet> {
    report_phase(LINKING);
    let load = |memory: &mut [u8]| {
        let (header, rows) = memory.split_at_mut(size_of::<Shape>());
        header.copy_from_slice(bytemuck::bytes_of(&shape));
        let mut rows = rows.chunks_exact_mut(shape.row_bytes).take(shape.rows);
        spool.read(|key, tail| {
            if !pages.codec().truncates(key)
                && let Some(row) = rows.next()
            {
                let head = shape.encode(pages.codec(), key).unwrap_or_else(|| corrupted("vector"));
                row[..head.len()].copy_from_slice(&head);
                row[shape.row_bytes - tail.len()..].copy_from_slice(tail);
            }
        });
    };
    let finish = |memory: &mut [u8]| {
        // SAFETY: `load` has filled the memory, which stays borrowed for the call.
        let graph = Some(unsafe { attach(memory, pages) }).filter(|graph| !graph.is_abandoned())?;
        report_phase(WRITING);
        write_graph(pages, &graph);
        let mut linked = NodeSet::new();
        (0..shape.rows as Id).filter(|row| !graph.is_deferred(*row)).for_each(|row| _ = linked.insert(row));
        Some(linked)
    };
    let workers = match shape.rows / MIN_ROWS_PER_WORKER {
        0 => 0,
        useful => build.planned_workers().min(useful),
    };
    build.run(c"orochi_hnsw_build_worker", workers, size_of::<Shape>() + shape.bytes(), load, link_rows, finish).1
}

/// # Safety
/// `memory` must be that of [`build_in_memory`] after loading, and stay mapped while the result is used.
unsafe fn attach<'a>(memory: *mut [u8], pages: &'a Pages) -> Memory<'a> {
    // SAFETY: the memory is aligned to 8, and holds the shape, the rows and the words, whose sizes are multiples of 4. After
    // loading only the words change, through atomic operations.
    unsafe {
        let shape = memory.cast::<Shape>().read();
        let (rows, bytes) = (memory.cast::<u8>().add(size_of::<Shape>()), shape.rows * shape.row_bytes);
        let words = std::slice::from_raw_parts(rows.add(bytes).cast(), shape.words());
        Memory { shape, codec: pages.codec(), rows: std::slice::from_raw_parts(rows, bytes), words }
    }
}

build_worker!(orochi_hnsw_build_worker, link_rows);

fn link_rows(participant: &Participant) {
    let (pages, width) = (Pages::open_for_build(participant.index()), Options::of(participant.index()).ef_construction);
    // SAFETY: the leader has loaded the memory before any participant starts, and unmaps it after all have returned.
    let graph = unsafe { attach(participant.shared(), &pages) };
    while let Some(done) = graph.link_next_row(width, pages.can_widen) {
        check_for_interrupts();
        if participant.is_leader() {
            report_done(done);
        }
    }
}
