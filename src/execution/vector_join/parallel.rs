//! Parallel hash table build.
//!
//! Each participant reads part of the build side and publishes a summary. The rows are then assembled in shared memory,
//! and each participant probes with its share of the probe side. The last to finish probing emits the build-side rows
//! that the join type requires at the end.

use super::state::{Phase, State, out_of_memory};
use crate::execution::contexts::Contexts;
use crate::execution::shared_state::{ParallelAware, SharedState};
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_kernels::batch::Kind;
use orochi_kernels::join::{AssemblyError, SharedBuild, describe};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// The phases of the barrier.
mod phase {
    /// The build side is being read.
    pub const READ: i32 = 0;
    /// One process allocates memory for all rows.
    pub const ALLOCATE: i32 = 1;
    /// Rows are being copied.
    pub const COPY: i32 = 2;
    /// Rows are being chained. That two have the same keys is what a process may notice.
    pub const LINK: i32 = 3;
    /// The probe side is being read.
    pub const PROBE: i32 = 4;
    /// Replaces [`ALLOCATE`] if the build side has spilled: the probe side is being partitioned too.
    pub const WRITE: i32 = ALLOCATE;
}

/// The task counter for clearing ranges of the table.
const CLEARED: usize = 0;
/// The task counter for reading a build side that is not a partial plan.
const WHOLE_INPUT: usize = 2;

impl ParallelAware for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.shared
    }

    fn discard_rows(&mut self) {
        self.restart(true);
    }

    fn finish(&mut self, shared: SharedState) {
        let common = shared.common();
        self.table_rows = self.table_rows.max(common.rows.load(Ordering::Relaxed) as usize);
        self.peak = self.peak.max(common.bytes.load(Ordering::Relaxed) as usize);
        self.restart(true);
        self.phase = Phase::Done;
    }
}

impl State {
    /// Reads this process's share of the build side, and builds the shared table or partitions both sides.
    pub fn build_shared(&mut self, shared: SharedState, contexts: Contexts) -> Result<(), OrochiError> {
        counters::add(Counter::VectorJoins, 1);
        let mut at = shared.attach();
        let mut elected = false;
        if at == phase::READ {
            if !self.shape.single_reader || shared.next_part(WHOLE_INPUT) == 0 {
                self.read_rows(contexts)?;
            }
            if !shared.is_spilled() {
                shared.publish(0, &describe(&self.table, &self.columns).map_err(out_of_memory)?, contexts.area())?;
            }
            elected = shared.synchronize();
            at += 1;
        }
        if shared.is_spilled() {
            self.partition_shared(shared, at == phase::WRITE, contexts)?;
            return Ok(());
        }
        if at > phase::PROBE {
            // The others have done all there was to do.
            self.phase = Phase::Done;
            return Ok(());
        }
        let mut whole = self.arrange(shared, contexts)?;
        if at == phase::ALLOCATE {
            if elected {
                shared.allocate_buffer(whole.len(), contexts.area())?;
            }
            shared.synchronize();
            at += 1;
        }
        let block = shared.buffer(contexts.area())?;
        if at == phase::COPY {
            let columns = std::mem::take(self.columns_mut()?);
            whole.copy(&mut self.table, columns, block).map_err(aggregate_error)?;
            while whole.clear(shared.next_part(CLEARED), block).map_err(aggregate_error)? {
                check_for_interrupts();
            }
            shared.synchronize();
            at += 1;
        }
        whole.rank_keys(block).map_err(aggregate_error)?;
        if at == phase::LINK {
            let pause = || {
                check_for_interrupts();
            };
            if !whole.link(&self.table, block, pause).map_err(aggregate_error)? {
                shared.common().has_duplicates.store(true, Ordering::Relaxed);
            }
            shared.synchronize();
        }
        let unique = !shared.common().has_duplicates.load(Ordering::Relaxed);
        let (table, columns, marks) = whole.open(unique, block).map_err(aggregate_error)?;
        (self.table, self.columns, self.marks) = (table, Rc::new(columns), marks);
        self.table.null_safe = self.shape.null_safe;
        shared.common().rows.store(self.table.len() as u64, Ordering::Relaxed);
        shared.common().bytes.store(self.record_size() as u64, Ordering::Relaxed);
        self.phase = self.first_phase();
        self.push_down_filters()
    }

    /// Partitions this process's share of both sides, unless that phase is over. Each partition is joined by the process that claims it.
    fn partition_shared(&mut self, shared: SharedState, write: bool, contexts: Contexts) -> Result<(), OrochiError> {
        if !self.spill.is_in_use() {
            self.spill_with(shared, contexts)?;
        }
        match write {
            true => {
                self.write_probe_side(contexts)?;
                shared.synchronize();
            }
            false => self.spill.publish()?,
        }
        self.next_part(contexts)
    }

    /// Computes the layout of the shared table.
    fn arrange(&self, shared: SharedState, contexts: Contexts) -> Result<SharedBuild, OrochiError> {
        let kinds: Vec<Kind> = self.build.source.kinds.iter().map(|kind| kind.unwrap_or(Kind::Truth)).collect();
        let shares = shared.messages(0, contexts.area())?;
        SharedBuild::arrange(&self.key_types, &kinds, self.shape.join_kind.marks(), &shares).map_err(aggregate_error)
    }

    /// Whether this process emits the final build rows, as the last one to finish probing.
    pub fn emits_final_rows(&self) -> bool {
        self.spill.is_in_use() || self.shared.is_none_or(SharedState::leave)
    }
}

fn aggregate_error(fault: AssemblyError) -> OrochiError {
    match fault {
        AssemblyError::Memory => out_of_memory(orochi_kernels::aggregate::OutOfMemory),
        AssemblyError::Broken => OrochiError::Internal("inconsistent shared build side in parallel VectorJoin".into()),
    }
}
