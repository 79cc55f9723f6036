//! Index builds.
//!
//! The table is encoded into a temporary file. As many rows as fit `maintenance_work_mem` are then linked in memory, by parallel
//! workers, and written out. The remaining rows are inserted into the pages one by one.

use super::insert::{add_row, checked_key};
use super::layout::{Header, Meta, PAGE};
use super::options::Options;
use super::pages::Pages;
use crate::ann::indexed::{Tid, key_of, space_of, tid_of};
use crate::ann::search::Include;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::index::build_scan::parallel::{Participant, worker_main};
use crate::pg::index::build_scan::{self, Build, report_done, report_phase, report_total};
use crate::pg::index::index_pages::{append, log_all, write_initial};
use crate::pg::pg_sys::{self, IndexBuildResult, IndexInfo, Relation};
use crate::pg::sort::maintenance_memory;
use crate::pg::storage::temp_file::TempFile;
use crate::pg::{Rel, check_for_interrupts};
use orochi_vectors::hnsw::codec::Codec;
use orochi_vectors::hnsw::graph::{Graph, Id, NONE};
use orochi_vectors::hnsw::memory::{Memory, Shape};
use orochi_vectors::hnsw::placement::{Placement, place};
use orochi_vectors::space::is_sparse;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::ffi::{CStr, c_char};

/// The codec is fitted to this many leading rows.
const SAMPLE_ROWS: usize = 256;
/// A worker is not worth starting for fewer rows.
const MIN_ROWS_PER_WORKER: usize = 500;
const TID_BYTES: usize = 8;

/// Phases in `pg_stat_progress_create_index`, numbered from 1.
const PHASES: [&CStr; 5] =
    [c"initializing", c"scanning table", c"loading tuples", c"writing graph", c"loading tuples on disk"];
const SCANNING: u64 = 2;
const LINKING: u64 = 3;
const WRITING: u64 = 4;
const INSERTING: u64 = 5;

/// `ambuildphasename`.
pub extern "C-unwind" fn phase_name(phase: i64) -> *mut c_char {
    (1..)
        .zip(PHASES)
        .find(|(number, _)| *number == phase)
        .map_or(std::ptr::null_mut(), |(_, name)| name.as_ptr().cast_mut())
}

/// `ambuild`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn build(table: Relation, index: Relation, info: *mut IndexInfo) -> *mut IndexBuildResult {
    // SAFETY: these are the arguments of `ambuild`, whose memory context outlives the file.
    let (build, mut spool) = unsafe { (Build::new(Rel::new(table), Rel::new(index), info), TempFile::create()) };
    report_phase(SCANNING);
    let (table_rows, rows) = encode_table(&build, &mut spool);
    spool.rewind().or_raise();
    report_total(rows as u64);
    let pages = Pages::open_for_build(build.index);
    let row_bytes = pages.codec().bytes().next_multiple_of(4) + pages.layout.payload.len() + TID_BYTES;
    let shape = Shape { rows, row_bytes, m: pages.m() }.within(maintenance_memory());
    if shape.rows < rows {
        notify_overflow(build.index, shape.rows, rows);
    }
    if rows > 0 {
        build_in_memory(&build, &pages, shape, &mut spool);
    }
    let mut row = vec![0; row_bytes];
    for done in shape.rows..rows {
        report_phase(INSERTING);
        spool.read(&mut row).or_raise();
        let (tid, payload, code) = split_row(&pages, &row);
        add_row(&pages, tid, payload, code);
        report_done(done as u64 + 1);
    }
    spool.close();
    log_all(build.index);
    build_scan::result(table_rows, rows as u64)
}

/// `ambuildempty`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn build_empty(index: Relation) {
    // SAFETY: the index is open for the duration of the call.
    write_metapages(unsafe { Rel::new(index) }, &[], write_initial);
}

/// Chooses the codec, and writes the pages of an empty index.
fn write_metapages(index: Rel, sample: &[Vec<u8>], write: fn(Rel, &[u8])) -> Codec {
    let (class, dimensions) = key_of(index);
    if !is_sparse(class.into()) {
        // Rejects unknown classes and too many dimensions.
        space_of(index);
    }
    let codec = Codec::train(class.into(), dimensions, sample)
        .ok_or_else(|| OrochiError::Internal(format!("no codec for index \"{}\"", index.name())))
        .or_raise();
    let meta = Meta::new(class, dimensions, Options::for_build(index).m, &codec, Include::of(index).bytes());
    let mut contents = bytemuck::bytes_of(&meta).to_vec();
    if let Codec::Quantized { center, .. } = &codec {
        contents.extend_from_slice(bytemuck::cast_slice(center));
    }
    contents.resize(contents.len().next_multiple_of(PAGE), 0);
    contents.chunks(PAGE).for_each(|page| write(index, page));
    codec
}

/// Writes the metapages, and spools each row as its padded code, payload and TID. Returns the rows scanned and spooled.
fn encode_table(build: &Build, spool: &mut TempFile) -> (f64, usize) {
    let (include, (_, dimensions)) = (Include::of(build.index), key_of(build.index));
    let (mut codec, mut rows) = (None, 0);
    let mut flush = |keys: &mut Vec<Vec<u8>>, tails: &mut Vec<Vec<u8>>| {
        let codec = codec.get_or_insert_with(|| write_metapages(build.index, keys, append));
        for (key, tail) in keys.drain(..).zip(tails.drain(..)) {
            let Some(mut row) = codec.encode(&key) else { continue };
            row.resize(row.len().next_multiple_of(4), 0);
            row.extend(tail);
            spool.write(&row);
            rows += 1;
        }
    };
    let (mut keys, mut tails, mut buffered) = (Vec::new(), Vec::new(), 0);
    let scanned = build.scan(|row| {
        let (mut tail, tid) = (vec![0; include.bytes()], tid_of(row.tid));
        // SAFETY: the scan passes a row of this index, whose key is not null.
        let key = unsafe {
            include.encode(row.values, row.nulls, &mut tail);
            checked_key(row.values[0], dimensions)
        };
        tail.extend_from_slice(bytemuck::bytes_of(&[tid.block, tid.offset.into()]));
        buffered += key.len() + tail.len();
        keys.push(key.to_vec());
        tails.push(tail);
        if keys.len() == SAMPLE_ROWS || buffered > maintenance_memory() / 4 {
            flush(&mut keys, &mut tails);
            buffered = 0;
        }
    });
    flush(&mut keys, &mut tails);
    (scanned, rows)
}

/// TID, payload and code of a spooled row.
fn split_row<'a>(pages: &Pages, row: &'a [u8]) -> (Tid, &'a [u8], &'a [u8]) {
    let (rest, tid) = row.split_at(row.len() - TID_BYTES);
    let [block, offset]: [u32; 2] = bytemuck::pod_read_unaligned(tid);
    (
        Tid { block, offset: offset as u16 },
        &rest[rest.len() - pages.layout.payload.len()..],
        &rest[..pages.codec().bytes()],
    )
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

fn build_in_memory(build: &Build, pages: &Pages, shape: Shape, spool: &mut TempFile) {
    report_phase(LINKING);
    let load = |memory: &mut [u8]| {
        let (header, rows) = memory.split_at_mut(size_of::<Shape>());
        header.copy_from_slice(bytemuck::bytes_of(&shape));
        for row in rows.chunks_exact_mut(shape.row_bytes).take(shape.rows) {
            check_for_interrupts();
            spool.read(row).or_raise();
        }
    };
    // SAFETY: `load` has filled the memory, which stays borrowed for the call.
    let finish = |memory: &mut [u8]| write_graph(pages, &unsafe { attach(memory, pages) });
    let workers = match shape.rows / MIN_ROWS_PER_WORKER {
        0 => 0,
        useful => build.planned_workers().min(useful),
    };
    build.run(c"orochi_hnsw_build_worker", workers, size_of::<Shape>() + shape.bytes(), load, link_rows, finish);
}

/// # Safety
/// `memory` must be that of [`build_in_memory`] after loading, and stay mapped while the result is used.
unsafe fn attach(memory: *mut [u8], pages: &Pages) -> Memory<'_> {
    // SAFETY: the memory is aligned to 8, and holds the shape, the rows and the words, whose sizes are multiples of 4. After
    // loading only the words change, through atomic operations.
    unsafe {
        let shape = memory.cast::<Shape>().read();
        let (rows, bytes) = (memory.cast::<u8>().add(size_of::<Shape>()), shape.rows * shape.row_bytes);
        let words = std::slice::from_raw_parts(rows.add(bytes).cast(), shape.words());
        Memory { shape, codec: pages.codec(), rows: std::slice::from_raw_parts(rows, bytes), words }
    }
}

/// Entry point of parallel workers.
#[unsafe(no_mangle)]
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn orochi_hnsw_build_worker(segment: *mut pg_sys::dsm_segment, toc: *mut pg_sys::shm_toc) {
    // SAFETY: only `build_in_memory` names this function, in its call of `Build::run`.
    unsafe { worker_main(segment, toc, link_rows) }
}

fn link_rows(participant: &Participant) {
    let (pages, width) = (Pages::open_for_build(participant.index()), Options::of(participant.index()).ef_construction);
    // SAFETY: the leader has loaded the memory before any participant starts, and unmaps it after all have returned.
    let graph = unsafe { attach(participant.shared(), &pages) };
    while let Some(done) = graph.link_next_row(width) {
        check_for_interrupts();
        if participant.is_leader() {
            report_done(done);
        }
    }
}

fn write_graph(pages: &Pages, graph: &Memory) {
    report_phase(WRITING);
    let (layout, per_page) = (&pages.layout, pages.layout.nodes_per_page as usize);
    let poll = || {
        check_for_interrupts();
    };
    let Placement { order, positions } = place(graph, per_page, poll);
    let stored = |id: Id| positions[id as usize];
    for ids in order.chunks(per_page) {
        poll();
        let first_block = layout.node(stored(ids[0])).0;
        let mut contents = vec![0; PAGE * (layout.blocks(stored(ids[0]) + 1) - first_block) as usize];
        for &id in ids {
            let (tid, payload, code) = split_row(pages, graph.row(id));
            let header = Header::new(tid, graph.level(id), graph.below(id).map_or(NONE, stored))
                .with_next_twin(graph.next_twin(id).map_or(NONE, stored));
            let links: Vec<Id> = graph.links(id).into_iter().map(stored).collect();
            let node = layout.encode(header, &links, payload, code);
            contents[layout.node(stored(id)).1..][..node.len()].copy_from_slice(&node);
            for (block, at, part) in layout.code_pieces(stored(id)) {
                contents[PAGE * (block - first_block) as usize + at..][..part.len()].copy_from_slice(&code[part]);
            }
        }
        contents.chunks(PAGE).for_each(|page| append(pages.index, page));
    }
    let (entry, level) = graph.entry();
    pages.edit_meta(|meta| {
        meta.nodes = graph.nodes();
        meta.set_entry(Some((stored(entry), level)));
    });
}
