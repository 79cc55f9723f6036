//! Fills a new index. The leader and its parallel workers claim segments in turn.

use super::block_set::{self, SEGMENT_BLOCKS};
use super::budget::{self, Budget};
use super::directory::Directory;
use super::refresh::{self, Refresher};
use super::segment::Segment;
use super::statements;
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::index::build_scan::parallel::{Participant, build_worker};
use crate::pg::index::build_scan::{self, Build};
use std::mem::offset_of;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The phases in `pg_stat_progress_create_index`, from 1 on.
pub const PHASES: [&std::ffi::CStr; 2] = [c"initializing", c"copying blocks"];
const COPYING: u64 = 2;

/// The memory that the processes share.
#[repr(C)]
struct Shared {
    heap_blocks: AtomicU64,
    processes: AtomicU64,
    next_segment: AtomicU64,
    blocks_done: AtomicU64,
    rows: AtomicU64,
}

build_worker!(orochi_columnstore_build_main, take_part);

/// Copies all all-visible blocks, and returns the number of their rows. ALTER TABLE leaves that to the job.
pub fn fill(build: &Build) -> Result<u64, OrochiError> {
    crate::workers::ask_at_commit();
    if !refresh::is_possible(build.table) || statements::defers_builds() {
        return Ok(0);
    }
    let heap_blocks = block_set::used_blocks(build.table);
    let segments = block_set::segment_count(heap_blocks);
    Directory::of(build.index).extend_to(segments)?;
    build_scan::report_phase(COPYING);
    let workers = if segments > 1 { build.planned_workers().min(segments as usize - 1) } else { 0 };
    let workers = workers.min(budget::max_workers());
    let mut rows = run(build, heap_blocks, workers);
    if Budget::shared_by(workers + 1) < Budget::whole() {
        // The leader copies the segments that have not fit into a share of the memory.
        rows += run(build, heap_blocks, 0);
    }
    Ok(rows)
}

/// Copies the segments that have no stripe yet, and returns the number of their rows.
fn run(build: &Build, heap_blocks: u32, workers: usize) -> u64 {
    let init = |memory: &mut [u8]| {
        let words = bytemuck::cast_slice_mut::<u8, u64>(memory);
        words[offset_of!(Shared, heap_blocks) / 8] = heap_blocks.into();
        words[offset_of!(Shared, processes) / 8] = workers as u64 + 1;
    };
    let finish = |memory: &mut [u8]| bytemuck::cast_slice::<u8, u64>(memory)[offset_of!(Shared, rows) / 8];
    build.run(c"orochi_columnstore_build_main", workers, size_of::<Shared>(), init, take_part, finish).1
}

fn take_part(participant: &Participant) {
    // SAFETY: `run` has sized the aligned memory for this structure, whose fields are atomic and valid with any value.
    let shared = unsafe { &*participant.shared().cast::<Shared>() };
    copy_segments(participant, shared).or_raise();
}

fn copy_segments(participant: &Participant, shared: &Shared) -> Result<(), OrochiError> {
    let (table, directory) = (participant.table(), Directory::of(participant.index()));
    let heap_blocks = shared.heap_blocks.load(Relaxed) as u32;
    let budget = Budget::shared_by(shared.processes.load(Relaxed) as usize);
    let mut refresher = Refresher::for_build(table, directory, budget);
    loop {
        check_for_interrupts();
        let number = shared.next_segment.fetch_add(1, Relaxed);
        if number * u64::from(SEGMENT_BLOCKS) >= u64::from(heap_blocks) {
            return Ok(());
        }
        let segment = Segment::read(table, directory, number as u32, heap_blocks)?;
        if segment.entry.refreshed_at == 0 && segment.refreshable_blocks() > 0 {
            shared.rows.fetch_add(refresher.refresh(&segment)?.into(), Relaxed);
        }
        shared.blocks_done.fetch_add(segment.blocks.len() as u64, Relaxed);
        if participant.is_leader() {
            build_scan::report_blocks(shared.blocks_done.load(Relaxed) as u32, heap_blocks);
        }
    }
}
