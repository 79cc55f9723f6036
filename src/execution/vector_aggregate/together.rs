//! Parallel aggregation in which each participant emits a share of the groups.
//!
//! Each participant aggregates part of the input. If the input is clustered by key, most groups are seen by only one
//! participant, which emits them directly. The rest are combined one partition at a time by whichever participant
//! claims it. To tell them apart, participants mark a shared array at each group's hash position: a position marked by
//! two may hold a shared group.

use super::partitions::Partitions;
use super::resources::Resources;
use super::state::State;
use super::table::Table;
use crate::execution::records::broken;
use crate::execution::shared_state::{Member, SharedState};
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{KeyValue, Reader, put};
use orochi_kernels::batch::Kind;
use std::sync::atomic::{AtomicU8, Ordering};

/// Marks per group.
const PLACES: usize = 4;
/// Two processes have left their marks.
const SEVERAL: u8 = u8::MAX;
/// The directories that a process publishes, and the counters by which their partitions are claimed.
const GROUPS: usize = 0;
const DISTINCT_PAIRS: usize = 1;
/// The list of a process's blocks in shared memory.
const BLOCKS: usize = 2;

/// Steps through the phases of the barrier. A late process skips those that are over.
pub struct Phases {
    shared: SharedState,
    missed: i32,
}

impl Phases {
    pub fn attach(shared: SharedState) -> Self {
        Self { shared, missed: shared.attach() }
    }

    pub fn is_current(&self) -> bool {
        self.missed == 0
    }

    /// Ends a phase. Returns true in one process.
    fn advance(&mut self) -> bool {
        let is_elected = self.is_current() && self.shared.meet();
        self.missed = (self.missed - 1).max(0);
        is_elected
    }
}

impl Member for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.resources.shared
    }

    fn forget_rows(&mut self) {
        self.clear();
    }

    fn finish(&mut self, shared: SharedState) {
        self.resources.peak = self.resources.peak.max(shared.common().bytes.load(Ordering::Relaxed) as usize);
        self.clear();
        self.filled = true;
    }
}

fn directory(table: &mut Table, resources: &mut Resources) -> Result<Vec<u8>, OrochiError> {
    table.spill.writer.take().map_or(Ok(Vec::new()), |writer| writer.publish(resources))
}

impl State {
    /// Ends the input of a parallel-aware node, and exchanges the groups that other processes may have too.
    pub fn share_groups(&mut self, mut phases: Phases) -> Result<(), OrochiError> {
        let (shared, area) = (phases.shared, self.resources.contexts.area());
        if !self.distincts.is_empty() {
            self.share_distinct_pairs(&mut phases)?;
        }
        if phases.is_current() {
            shared.common().rows.fetch_add(self.table.len() as u64, Ordering::Relaxed);
            shared.common().bytes.fetch_max(self.resources.peak as u64, Ordering::Relaxed);
            if self.table.spill.writer.is_some() || self.keys.is_empty() || shared.mark().is_none() {
                shared.spill();
            }
        }
        let is_elected = phases.advance();
        match shared.mark().filter(|_| !shared.is_spilled()) {
            None => self.table.evict_all(&mut self.resources)?,
            Some(own) => {
                let places = (shared.common().rows.load(Ordering::Relaxed) as usize * PLACES).next_power_of_two();
                if is_elected {
                    shared.make_cleared_room(places, area)?;
                }
                phases.advance();
                let marks = shared.room(area)?.bytes(0, places).ok_or_else(broken)?;
                self.leave_marks(marks, own);
                phases.advance();
                self.evict_shared_groups(marks, own)?;
            }
        }
        if phases.is_current() {
            shared.say(GROUPS, &directory(&mut self.table, &mut self.resources)?, area)?;
            shared.say(BLOCKS, bytemuck::cast_slice(&self.resources.shared_blocks), area)?;
        }
        phases.advance();
        let directories: Vec<&[u8]> = shared.said(GROUPS, area)?.into_iter().map(|said| said.0).collect();
        self.exchange = Some(Partitions::shared(self.table.number, &directories, &mut self.resources));
        Ok(())
    }

    /// Exchanges the pairs of DISTINCT aggregates, so that each is aggregated by one process.
    fn share_distinct_pairs(&mut self, phases: &mut Phases) -> Result<(), OrochiError> {
        let (shared, area, resources) = (phases.shared, self.resources.contexts.area(), &mut self.resources);
        if phases.is_current() {
            let mut directories = Vec::new();
            for distinct in &mut self.distincts {
                distinct.table.evict_all(resources)?;
                put(&mut directories, Some(&directory(&mut distinct.table, resources)?));
            }
            shared.say(DISTINCT_PAIRS, &directories, area)?;
        }
        phases.advance();
        if !phases.is_current() {
            return Ok(());
        }
        let mut readers: Vec<_> = shared.said(DISTINCT_PAIRS, area)?.into_iter().map(|said| Reader(said.0)).collect();
        // The partitions of all tables are numbered consecutively.
        let (mut claimed, mut first) = (shared.next_part(DISTINCT_PAIRS), 0);
        for distinct in &mut self.distincts {
            let directories: Option<Vec<&[u8]>> = readers.iter_mut().map(|from| from.value()?).collect();
            let mut partitions = Partitions::shared(distinct.table.number, &directories.ok_or_else(broken)?, resources);
            while let Some(fragments) = partitions.lists.get_mut(claimed - first).map(std::mem::take) {
                distinct.table.load(&mut partitions, &fragments, resources)?;
                distinct.drain(&mut self.table, resources)?;
                claimed = shared.next_part(DISTINCT_PAIRS);
            }
            first += partitions.lists.len();
            partitions.store.close();
        }
        Ok(())
    }

    fn leave_marks(&self, marks: &[AtomicU8], own: u8) {
        for group in 0..self.table.len() {
            check_for_interrupts();
            let mark = self.mark_of(marks, group);
            if mark.compare_exchange(0, own, Ordering::Relaxed, Ordering::Relaxed).is_err_and(|known| known != own) {
                mark.store(SEVERAL, Ordering::Relaxed);
            }
        }
    }

    fn evict_shared_groups(&mut self, marks: &[AtomicU8], own: u8) -> Result<(), OrochiError> {
        for groups in self.table.batches() {
            check_for_interrupts();
            let rows = Selection::first(groups.len())
                .filter(|row| self.mark_of(marks, groups.start + row).load(Ordering::Relaxed) != own);
            if !rows.is_empty() {
                self.table.evict(groups, &rows, &mut self.resources)?;
            }
            self.given.push(rows);
        }
        Ok(())
    }

    /// A single integer key is its own position, so that neighbors share cache lines. The number of marks is a power of two.
    fn mark_of<'a>(&self, marks: &'a [AtomicU8], group: usize) -> &'a AtomicU8 {
        let position = match (self.table.layout.keys.as_slice(), self.table.groups.key(group, 0)) {
            ([(Kind::Word(_), _)], KeyValue::Word(word)) => word as usize,
            _ => (self.table.groups.key_hash(group) >> 32) as usize,
        };
        &marks[position & (marks.len() - 1)]
    }

    /// Loads a partition of the exchange that no other process has claimed; false if there is none.
    pub fn claim_partition(&mut self) -> Result<bool, OrochiError> {
        let (Some(shared), Some(partitions)) = (self.resources.shared, &mut self.exchange) else { return Ok(false) };
        let Some(fragments) = partitions.lists.get_mut(shared.next_part(GROUPS)).map(std::mem::take) else {
            return Ok(false);
        };
        self.table.load(partitions, &fragments, &mut self.resources).map(|()| true)
    }

    /// Frees the blocks that all processes have written to shared memory.
    ///
    /// # Safety
    /// No worker may be running, and the shared state must be reinitialized next.
    pub unsafe fn free_shared_blocks(&mut self) -> Result<(), OrochiError> {
        let (Some(shared), area) = (self.resources.shared, self.resources.contexts.area()) else { return Ok(()) };
        for pointer in shared.said(BLOCKS, area)?.into_iter().flat_map(|said| said.0.as_chunks().0) {
            // SAFETY: each block is listed once, by the process that allocated it.
            unsafe { pg_sys::dsa_free(area, u64::from_ne_bytes(*pointer)) };
        }
        shared.common().rows.store(0, Ordering::Relaxed);
        Ok(())
    }
}
