//! Parallel hash table build.
//!
//! Each participant reads part of the build side and publishes a summary. The rows are then assembled in shared memory,
//! and each participant probes with its share of the probe side. The last to finish probing emits the build-side rows
//! that the join type requires at the end.

use super::build::Contexts;
use super::state::{Phase, State, short};
use crate::execution::shared_state::{Member, SharedState};
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_kernels::batch::Kind;
use orochi_kernels::join::{AssemblyError, SharedBuild, describe};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// How far the processes have come.
mod phase {
    /// The build side is being read.
    pub const READ: i32 = 0;
    /// One process makes room for all rows.
    pub const ALLOCATE: i32 = 1;
    /// Rows are being copied.
    pub const COPY: i32 = 2;
    /// Rows are being chained. That two have the same keys is what a process may notice.
    pub const LINK: i32 = 3;
    /// The probe side is being read.
    pub const PROBE: i32 = 4;
    /// In the place of [`ALLOCATE`], if the build side is in files: the probe side is being written to files, too.
    pub const WRITE: i32 = ALLOCATE;
}

/// Parts of the work that the processes share: pieces of the table that are cleared.
const CLEARED: usize = 0;
/// Likewise: the build side, if it is not a partial plan.
const WHOLE_INPUT: usize = 2;

impl Member for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.shared
    }

    fn forget_rows(&mut self) {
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
    /// Reads this process's part of the build side, and makes a table of what all have read, or of files if they are too many.
    ///
    /// # Safety
    /// The node must be running, in these contexts.
    pub unsafe fn build_together(&mut self, shared: SharedState, contexts: Contexts) -> Result<(), OrochiError> {
        counters::add(Counter::VectorJoins, 1);
        let mut at = shared.attach();
        let mut elected = false;
        if at == phase::READ {
            if !self.shape.single_reader || shared.next_part(WHOLE_INPUT) == 0 {
                // SAFETY: the node is running in these contexts.
                unsafe { self.read_rows(contexts)? };
            }
            if !shared.is_spilled() {
                shared.say(0, &describe(&self.table, &self.columns).map_err(short)?, contexts.area)?;
            }
            elected = shared.meet();
            at += 1;
        }
        if shared.is_spilled() {
            // SAFETY: the caller's promise.
            unsafe { self.write_together(shared, at == phase::WRITE, contexts)? };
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
                shared.make_room(whole.len(), contexts.area)?;
            }
            shared.meet();
            at += 1;
        }
        let block = shared.room(contexts.area)?;
        if at == phase::COPY {
            let columns = std::mem::take(self.columns_mut()?);
            whole.copy(&mut self.table, columns, block).map_err(aggregate_error)?;
            while whole.clear(shared.next_part(CLEARED), block).map_err(aggregate_error)? {
                check_for_interrupts();
            }
            shared.meet();
            at += 1;
        }
        whole.rank_keys(block).map_err(aggregate_error)?;
        if at == phase::LINK {
            let pause = || {
                check_for_interrupts();
            };
            if !whole.link(&self.table, block, pause).map_err(aggregate_error)? {
                shared.common().noticed.store(true, Ordering::Relaxed);
            }
            shared.meet();
        }
        let unique = !shared.common().noticed.load(Ordering::Relaxed);
        let (table, columns, marks) = whole.open(unique, block).map_err(aggregate_error)?;
        (self.table, self.columns, self.marks) = (table, Rc::new(columns), marks);
        self.table.null_safe = self.shape.null_safe;
        shared.common().rows.store(self.table.len() as u64, Ordering::Relaxed);
        shared.common().bytes.store(self.note_size() as u64, Ordering::Relaxed);
        self.phase = self.first_phase();
        // SAFETY: the caller's promise.
        unsafe { self.hand_keys_down() }
    }

    /// Writes what this process has of both sides to files, unless the others have done so already; parts of these are then joined by whoever comes first.
    ///
    /// # Safety
    /// As for [`Self::build_together`].
    unsafe fn write_together(
        &mut self,
        shared: SharedState,
        write: bool,
        contexts: Contexts,
    ) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            if !self.spill.is_in_use() {
                self.spill_with(shared, contexts)?;
            }
            match write {
                true => {
                    self.write_probe_side(contexts)?;
                    shared.meet();
                }
                false => self.spill.publish()?,
            }
            self.next_part(contexts)
        }
    }

    /// Where the rows of all are to lie.
    fn arrange(&self, shared: SharedState, contexts: Contexts) -> Result<SharedBuild, OrochiError> {
        let kinds: Vec<Kind> = self.build.source.kinds.iter().map(|kind| kind.unwrap_or(Kind::Truth)).collect();
        let shares = shared.said(0, contexts.area)?;
        SharedBuild::arrange(&self.key_types, &kinds, self.shape.way.marks(), &shares).map_err(aggregate_error)
    }

    /// Whether this process gives the rows that come out at the end: the last one that has done its part of the probe side.
    pub fn gives_rest(&self) -> bool {
        self.spill.is_in_use() || self.shared.is_none_or(SharedState::leave)
    }
}

fn aggregate_error(fault: AssemblyError) -> OrochiError {
    match fault {
        AssemblyError::Memory => short(orochi_kernels::aggregate::OutOfMemory),
        AssemblyError::Broken => OrochiError::Internal("inconsistent shared build side in parallel VectorJoin".into()),
    }
}
