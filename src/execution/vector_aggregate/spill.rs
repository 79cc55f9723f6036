//! Decides when a table partitions its input, and aggregates the partitions one at a time.
//!
//! Mergeable states are evicted to partitions when they exceed the memory limit, or outgrow the CPU cache while most rows start a group.
//! In the latter case further rows bypass the table. With holistic aggregates all rows do.

use super::partitions::{Content, Fragment, Partitioner, Partitions, can_split};
use super::resources::Resources;
use super::table::Table;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use std::ops::Range;
use std::rc::Rc;

/// The limit of recursive partitioning.
const MAX_LEVEL: u32 = 8;
/// Numbers of groups, each with the share of new groups among the rows above which partitioning is faster.
const BYPASS_THRESHOLDS: [(usize, f64); 2] = [(1 << 15, 0.97), (1 << 18, 0.5)];

#[derive(Default)]
pub struct Spill {
    /// How often the current input has been partitioned.
    level: u32,
    bypasses: bool,
    pub writer: Option<Partitioner>,
    /// Partitions that this process has yet to aggregate, the deepest level last.
    pending: Vec<Partitions>,
}

impl Table {
    /// Removes all groups and partitions.
    pub fn clear(&mut self) {
        self.reset();
        let Spill { writer, pending, .. } = std::mem::take(&mut self.spill);
        writer.into_iter().for_each(|writer| writer.store.close());
        pending.into_iter().for_each(|partitions| partitions.store.close());
    }

    pub fn add(
        &mut self,
        content: Content,
        columns: &[Rc<Column>],
        rows: &Selection,
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        if rows.is_empty() {
            return Ok(());
        }
        if self.is_partitioned
            && self.layout.keys.is_empty()
            && resources.shared.is_none()
            && self.aggregates.prefer_streaming()
        {
            self.aggregates.is_streaming = true;
        } else if self.is_partitioned || self.spill.bypasses && content == Content::Rows {
            return self.partition(content, columns, rows, resources);
        }
        self.aggregate(content, columns, rows)?;
        let is_unreduced =
            |&(groups, share): &(usize, f64)| self.len() >= groups && self.len() as f64 > self.rows as f64 * share;
        if content == Content::Rows
            && self.spill.level == 0
            && BYPASS_THRESHOLDS.iter().any(is_unreduced)
            && self.groups.is_hashed()
        {
            return self.evict_all(resources);
        }
        self.enforce_limit(resources)
    }

    fn fits(&mut self, resources: &mut Resources) -> bool {
        resources.allows_table(self.number, self.memory())
    }

    pub fn enforce_limit(&mut self, resources: &mut Resources) -> Result<(), OrochiError> {
        if self.fits(resources) || self.len() <= 1 || self.spill.level >= MAX_LEVEL {
            Ok(())
        } else {
            self.evict_all(resources)
        }
    }

    fn partition(
        &mut self,
        content: Content,
        columns: &[Rc<Column>],
        rows: &Selection,
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        let writer = self
            .spill
            .writer
            .get_or_insert_with(|| Partitioner::new(self.number, &self.layout, self.spill.level, resources));
        writer.add(&self.layout, content, columns, rows, resources)
    }

    /// Copies the selected groups of a range to the partitions.
    pub fn evict(
        &mut self,
        groups: Range<usize>,
        rows: &Selection,
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        resources.contexts.in_batch(|| {
            let (mut columns, calls) = (self.key_columns(groups.clone(), rows)?, self.aggregates.len());
            if calls > 0 {
                columns.push(Rc::new(self.aggregates.states(0..calls, groups, rows)?));
            }
            self.partition(if calls > 0 { Content::States } else { Content::Rows }, &columns, rows, resources)
        })
    }

    pub fn evict_all(&mut self, resources: &mut Resources) -> Result<(), OrochiError> {
        self.spill.bypasses |= self.len() * 2 > self.rows;
        self.batches().try_for_each(|groups| self.evict(groups.clone(), &Selection::first(groups.len()), resources))?;
        self.reset();
        resources.release_table(self.number);
        Ok(())
    }

    /// Ends input that no other process shares. Afterwards the groups in memory are complete, and [`Self::next_partition`] has the others.
    pub fn finish(&mut self, resources: &mut Resources) -> Result<(), OrochiError> {
        if self.spill.writer.is_some() {
            self.evict_all(resources)?;
        }
        self.spill.pending.extend(self.spill.writer.take().map(|writer| writer.finish(resources)).transpose()?);
        Ok(())
    }

    /// Loads the next private partition; false if there is none.
    pub fn next_partition(&mut self, resources: &mut Resources) -> Result<bool, OrochiError> {
        while let Some(mut partitions) = self.spill.pending.pop() {
            let Some(fragments) = partitions.lists.pop() else {
                partitions.store.close();
                continue;
            };
            let depth = self.spill.pending.len();
            self.load(&mut partitions, &fragments, resources)?;
            self.spill.pending.insert(depth, partitions);
            return Ok(true);
        }
        Ok(false)
    }

    /// Replaces the groups in memory by those of a partition. If that is partitioned again, there are none.
    pub fn load(
        &mut self,
        partitions: &mut Partitions,
        fragments: &[Fragment],
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        self.reset();
        (self.spill.level, self.spill.bypasses) = (partitions.level + 1, false);
        if self.is_partitioned {
            if self.load_whole(partitions, fragments, resources)? {
                return Ok(());
            }
            self.reset();
            if self.spill.level >= MAX_LEVEL || !can_split(fragments) {
                self.aggregates.is_streaming = true;
                return self.load_whole(partitions, fragments, resources).map(drop);
            }
        }
        for fragment in fragments {
            let (columns, rows) =
                (partitions.read(fragment, &self.layout, resources)?, Selection::first(fragment.rows.into()));
            resources.contexts.in_batch(|| self.add(fragment.content, &columns, &rows, resources))?;
        }
        self.finish(resources)
    }

    /// Aggregates a partition without evicting. Returns false as soon as collected rows exceed the limit.
    fn load_whole(
        &mut self,
        partitions: &mut Partitions,
        fragments: &[Fragment],
        resources: &mut Resources,
    ) -> Result<bool, OrochiError> {
        for fragment in fragments {
            let (columns, rows) =
                (partitions.read(fragment, &self.layout, resources)?, Selection::first(fragment.rows.into()));
            resources.contexts.in_batch(|| self.aggregate(fragment.content, &columns, &rows))?;
            if !self.fits(resources) && !self.aggregates.is_streaming {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
