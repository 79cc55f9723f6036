//! Parallel aggregation in which each participant emits a share of the groups.
//!
//! Each participant aggregates part of the input. If the input is clustered by key, most groups are seen by only one
//! participant, which emits them directly. The rest are combined one partition at a time by whichever participant
//! claims it. To tell them apart, each participant publishes a bitmap of its groups' hashes: a position marked by
//! two may hold a shared group.

use super::partitions::Partitions;
use super::resources::Resources;
use super::state::{State, out_of_memory};
use super::table::Table;
use crate::execution::records::broken;
use crate::execution::shared_state::{ParallelAware, SharedState};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{KeyValue, Reader, grow, put};
use orochi_kernels::batch::{Kind, MAX_ROWS};
use std::sync::atomic::Ordering;

/// The bits of a bitmap for each group of any process.
const MARKS_PER_GROUP: usize = 8;
/// The directories that a process publishes, and the counters by which their partitions are claimed.
const GROUPS: usize = 0;
const DISTINCT_PAIRS: usize = 1;
/// The list of a process's blocks in shared memory.
const BLOCKS: usize = 2;
const MARKS: usize = 3;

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

    /// Ends a phase.
    fn advance(&mut self) {
        if self.is_current() {
            self.shared.synchronize();
        } else {
            self.missed -= 1;
        }
    }
}

impl ParallelAware for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.resources.shared
    }

    fn discard_rows(&mut self) {
        self.clear();
    }

    unsafe fn free_shared(&mut self) -> Result<(), OrochiError> {
        let (Some(shared), area) = (self.resources.shared, self.resources.contexts.area()) else { return Ok(()) };
        for pointer in shared.messages(BLOCKS, area)?.into_iter().flat_map(|messages| messages.0.as_chunks().0) {
            // SAFETY: each block is listed once, by the process that allocated it, and no worker is running.
            area.into_iter().for_each(|area| unsafe { area.free(u64::from_ne_bytes(*pointer)) });
        }
        shared.common().rows.store(0, Ordering::Relaxed);
        Ok(())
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
            if self.table.spill.writer.is_some() || self.keys.is_empty() {
                shared.spill();
            }
        }
        phases.advance();
        if shared.is_spilled() {
            self.table.evict_all(&mut self.resources)?;
        } else {
            self.evict_shared_groups(&mut phases)?;
        }
        if phases.is_current() {
            shared.publish(GROUPS, &directory(&mut self.table, &mut self.resources)?, area)?;
            shared.publish(BLOCKS, bytemuck::cast_slice(&self.resources.shared_blocks), area)?;
        }
        phases.advance();
        let directories: Vec<&[u8]> = shared.messages(GROUPS, area)?.into_iter().map(|messages| messages.0).collect();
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
            shared.publish(DISTINCT_PAIRS, &directories, area)?;
        }
        phases.advance();
        if !phases.is_current() {
            return Ok(());
        }
        let mut readers: Vec<_> =
            shared.messages(DISTINCT_PAIRS, area)?.into_iter().map(|messages| Reader(messages.0)).collect();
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

    /// Evicts the groups whose position another process has marked too.
    fn evict_shared_groups(&mut self, phases: &mut Phases) -> Result<(), OrochiError> {
        let (shared, area) = (phases.shared, self.resources.contexts.area());
        if self.table.len() == 0 {
            phases.advance();
            return Ok(());
        }
        let bits = (shared.common().rows.load(Ordering::Relaxed) as usize * MARKS_PER_GROUP).next_power_of_two();
        let (mut marks, mut positions) = (Vec::new(), Vec::new());
        grow(&mut marks, bits / 8, 0u8).and(grow(&mut positions, self.table.len(), 0u32)).map_err(out_of_memory)?;
        for groups in self.table.batches() {
            check_for_interrupts();
            groups.clone().for_each(|group| positions[group] = (self.position_of(group) & (bits - 1)) as u32);
            positions[groups].iter().for_each(|position| marks[*position as usize / 8] |= 1 << (position % 8));
        }
        shared.publish(MARKS, &marks, area)?;
        phases.advance();
        marks.fill(0);
        for (other, _) in shared.messages(MARKS, area)?.into_iter().filter(|(_, is_own)| !is_own) {
            marks.iter_mut().zip(other).for_each(|(all, other)| *all |= other);
        }
        for (groups, positions) in self.table.batches().zip(positions.chunks(MAX_ROWS)) {
            check_for_interrupts();
            let rows = Selection::first(groups.len())
                .filter(|row| marks[positions[row] as usize / 8] >> (positions[row] % 8) & 1 == 1);
            if !rows.is_empty() {
                self.table.evict(groups, &rows, &mut self.resources)?;
            }
            self.exchanged.push(rows);
        }
        Ok(())
    }

    /// A single integer key is its own position, so that neighbors share cache lines.
    fn position_of(&self, group: usize) -> usize {
        if let [(Kind::Word(_), _)] = self.table.layout.keys[..]
            && let KeyValue::Word(word) = self.table.groups.key(group, 0)
        {
            return word as usize;
        }
        (self.table.groups.key_hash(group) >> 32) as usize
    }

    /// Loads a partition of the exchange that no other process has claimed; false if there is none.
    pub fn claim_partition(&mut self) -> Result<bool, OrochiError> {
        let (Some(shared), Some(partitions)) = (self.resources.shared, &mut self.exchange) else { return Ok(false) };
        let Some(fragments) = partitions.lists.get_mut(shared.next_part(GROUPS)).map(std::mem::take) else {
            return Ok(false);
        };
        self.table.load(partitions, &fragments, &mut self.resources).map(|()| true)
    }
}
