//! Parallel aggregation in which each participant emits a share of the groups.
//!
//! Each participant aggregates part of the input. If the input is clustered by key, most groups are seen by only one
//! participant, which emits them directly. The rest are combined one partition at a time by whichever participant
//! claims it. To tell them apart, participants mark a shared array at each group's hash position: a position marked by
//! two may hold a shared group.

use super::state::{State, short};
use crate::execution::records::{Records, broken};
use crate::execution::shared_state::{Member, SharedState};
use crate::execution::spread::FILES;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{MemoryContext, MemoryContextSwitchTo, dsa_area};
use orochi_kernels::aggregate::{KeyValue, OutOfMemory, Reader};
use orochi_kernels::batch::Kind;
use std::sync::atomic::{AtomicU8, Ordering};

/// How far the processes have come.
pub mod phase {
    /// Rows are being aggregated.
    pub const READ: i32 = 0;
    /// One process makes room for the marks.
    pub const ALLOCATE: i32 = 1;
    /// Marks are being left.
    pub const MARK: i32 = 2;
    /// Groups that others may have, too, are being given to them.
    pub const GIVE: i32 = 3;
    /// In the place of [`ALLOCATE`], if there are too many groups: all are being written to files.
    pub const WRITE: i32 = ALLOCATE;
}

/// What files are called that all processes see.
pub const GROUPS: &str = "groups";
/// Places for marks, for each group.
const PLACES: usize = 4;
/// Two processes have left their marks.
const SEVERAL: u8 = u8::MAX;
/// Parts of the work that the processes share: groups that are put together.
const MERGED: usize = 0;

impl Member for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.shared
    }

    fn forget_rows(&mut self) {
        self.clear();
    }

    fn finish(&mut self, shared: SharedState) {
        self.peak = self.peak.max(shared.common().bytes.load(Ordering::Relaxed) as usize);
        self.clear();
        self.filled = true;
    }
}

impl State {
    /// Gives groups that others may have, too, to whoever puts them together; `at` is how far the others are.
    ///
    /// # Safety
    /// `memory` must be a context that lives as long as the query; `area` its shared memory.
    pub unsafe fn share_groups(
        &mut self,
        shared: SharedState,
        mut at: i32,
        memory: MemoryContext,
        area: *mut dsa_area,
    ) -> Result<(), OrochiError> {
        let common = shared.common();
        let mut elected = false;
        if at == phase::READ {
            common.rows.fetch_add(self.groups.len() as u64, Ordering::Relaxed);
            common.bytes.fetch_max(self.memory() as u64, Ordering::Relaxed);
            elected = shared.meet();
            at += 1;
        }
        if shared.is_spilled() {
            // SAFETY: the caller's promise.
            unsafe { self.publish_groups(memory) };
            if at == phase::WRITE {
                shared.meet();
            }
            return Ok(());
        }
        let places = (common.rows.load(Ordering::Relaxed) as usize * PLACES).next_power_of_two();
        if at == phase::ALLOCATE {
            if elected {
                shared.make_cleared_room(places, area)?;
            }
            shared.meet();
            at += 1;
        }
        let marks = shared.room(area)?.bytes(0, places).ok_or_else(broken)?;
        if at == phase::MARK {
            if let Some(own) = shared.mark() {
                self.leave_marks(marks, own);
            }
            shared.meet();
            at += 1;
        }
        if at == phase::GIVE {
            for (number, part) in self.take_common(marks, shared.mark())?.iter().enumerate() {
                if !part.is_empty() {
                    shared.say(number, part, area)?;
                }
            }
            shared.meet();
        }
        Ok(())
    }

    /// Marks the places of this process's groups. There is a power of two of them.
    fn leave_marks(&self, marks: &[AtomicU8], own: u8) {
        for group in 0..self.groups.len() {
            let Some(mark) = marks.get(self.place_of(group) & (marks.len() - 1)) else { continue };
            let known = mark.compare_exchange(0, own, Ordering::Relaxed, Ordering::Relaxed);
            if known.is_err_and(|known| known != own) {
                mark.store(SEVERAL, Ordering::Relaxed);
            }
        }
    }

    /// The groups that others may have, too, as records by part; they are this process's no longer.
    fn take_common(&mut self, marks: &[AtomicU8], own: Option<u8>) -> Result<Vec<Vec<u8>>, OrochiError> {
        let mut parts: Vec<Vec<u8>> = vec![Vec::new(); FILES];
        self.given = vec![false; self.groups.len()];
        let mut record = Vec::new();
        for group in 0..self.groups.len() {
            let mark = marks.get(self.place_of(group) & (marks.len() - 1));
            if own.is_some() && own == mark.map(|mark| mark.load(Ordering::Relaxed)) {
                continue;
            }
            self.save(group, &mut record);
            let part = self.groups.key_hash(group) as usize % FILES;
            if let (Some(given), Some(part)) = (self.given.get_mut(group), parts.get_mut(part)) {
                *given = true;
                part.try_reserve(record.len() + 8).map_err(|_| short(OutOfMemory))?;
                part.extend_from_slice(&(record.len() as u64).to_le_bytes());
                part.extend_from_slice(&record);
            }
        }
        Ok(parts)
    }

    /// Where a group's mark is: a single integer itself, so that neighbours are neighbours, or a hash.
    fn place_of(&self, group: usize) -> usize {
        match (self.key_types.as_slice(), self.groups.key(group, 0)) {
            ([(Kind::Word(_), _)], KeyValue::Word(word)) => word as usize,
            _ => (self.groups.key_hash(group) >> 32) as usize,
        }
    }

    /// Puts the groups of the next part together, of which this process gave some or none; false if there is none.
    ///
    /// # Safety
    /// As for [`Self::share_groups`].
    pub unsafe fn next_common(&mut self, memory: MemoryContext, area: *mut dsa_area) -> Result<bool, OrochiError> {
        let Some(shared) = self.shared else { return Ok(false) };
        let part = shared.next_part(MERGED);
        if part >= FILES {
            return Ok(false);
        }
        self.start_over();
        self.spill.level = 1;
        if shared.is_spilled() {
            // SAFETY: the caller's promise.
            unsafe {
                let old = MemoryContextSwitchTo(memory);
                let file = shared.read(GROUPS, part);
                MemoryContextSwitchTo(old);
                if let Some(file) = file {
                    self.read_file(1, file, memory)?;
                }
            }
            return Ok(true);
        }
        let mut records = Records::default();
        for (said, _) in shared.said(part, area)? {
            let mut reader = Reader(said);
            while let Some(len) = reader.word() {
                let record = reader.bytes(len as usize).ok_or_else(broken)?;
                records.push(|out| {
                    out.extend_from_slice(record);
                    Ok(())
                })?;
                if records.is_full() {
                    check_for_interrupts();
                    self.merge(&records)?;
                    // SAFETY: the caller's promise.
                    unsafe { self.spill_if_large(memory)? };
                    records.clear();
                }
            }
        }
        self.merge(&records)?;
        // SAFETY: as above.
        unsafe { self.finish_spill(memory) };
        Ok(true)
    }
}
