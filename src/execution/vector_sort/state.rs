//! Executor state and main loop of VectorSort.

use super::buckets::Buckets;
use super::exchange;
use super::operator::{Child, Explain, Operator};
use super::plan::SortPlan;
use super::sorter::Sorter;
use super::storage::{Budget, dense, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::shared_state::SharedState;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::MAX_ROWS;
use orochi_kernels::order::{Boundaries, OrderKey, Pruner};

pub struct Sort {
    plan: SortPlan,
    keys: Vec<OrderKey>,
    child: Child,
    budget: Budget,
    buckets: Option<Buckets>,
    sorter: Sorter,
    groups: Boundaries,
    is_filled: bool,
    /// Rows that OFFSET still skips, and that LIMIT still allows.
    skip: usize,
    remaining: usize,
}

impl Sort {
    pub fn new(plan: SortPlan, mut keys: Vec<OrderKey>, child: Child) -> Self {
        keys[..plan.hashed].iter_mut().for_each(|key| *key = key.clone().for_grouping());
        let (sorter, groups) = (Sorter::new(&child.kinds, &keys), Boundaries::new(&keys[..plan.group_keys]));
        Self {
            plan,
            keys,
            child,
            budget: Budget::default(),
            buckets: None,
            sorter,
            groups,
            is_filled: false,
            skip: 0,
            remaining: 0,
        }
    }

    fn fill(&mut self, shared: Option<SharedState>) -> Result<(), OrochiError> {
        let SortPlan { hashed, group_keys, top, is_dense, offset, count, .. } = self.plan;
        (self.skip, self.remaining) = (offset, if count == 0 { usize::MAX } else { count });
        if !shared.is_none_or(exchange::attach) {
            return Ok(());
        }
        self.buckets = (hashed > 0 || shared.is_some()).then(|| Buckets::new(&self.child.kinds, &self.keys[..hashed]));
        if let Some(pruner) = Pruner::new(&self.child.kinds, &self.keys, group_keys, top, is_dense) {
            self.prune(pruner)?;
        }
        while let Some(batch) = self.child.next(&|_| true)? {
            self.add(&batch, 0)?;
        }
        let Some(buckets) = &mut self.buckets else { return self.sorter.finish(&mut self.budget) };
        buckets.finish()?;
        shared.map_or(Ok(()), |shared| buckets.exchange(shared, self.child.shared_memory(), &mut self.budget))
    }

    /// Reads the input until it ends or the candidates exceed the memory limit, and passes them on.
    fn prune(&mut self, mut pruner: Pruner) -> Result<(), OrochiError> {
        let is_key = |column| self.keys.iter().take(self.plan.group_keys + 1).any(|key| key.column == column);
        while !pruner.is_full()
            && let Some(mut batch) = self.child.next(&is_key)?
        {
            batch.rows = pruner.select(&batch.columns, &batch.rows, batch.len).map_err(out_of_memory)?;
            if batch.rows.is_empty() {
                continue;
            }
            self.child.complete(&mut batch, &is_key)?;
            pruner.keep(&batch.columns, &batch.rows).map_err(out_of_memory)?;
            let before = pruner.memory();
            let fits = self.budget.allows(before);
            if !fits || pruner.needs_compaction() {
                pruner.compact(check_for_interrupts).map_err(out_of_memory)?;
            }
            if !fits && pruner.memory() > before / 4 * 3 {
                break;
            }
        }
        let (table, rows) = pruner.take_survivors().map_err(out_of_memory)?;
        drop(pruner);
        rows.chunks(MAX_ROWS).try_for_each(|rows| self.add(&dense(table.take(rows), rows.len()), table.memory()))
    }

    fn add(&mut self, batch: &Batch, held: usize) -> Result<(), OrochiError> {
        check_for_interrupts();
        match &mut self.buckets {
            Some(buckets) => buckets.add(batch, held, &mut self.budget),
            None => self.sorter.add(batch, held, &mut self.budget),
        }
    }

    /// False if no bucket is left.
    fn sort_next_bucket(&mut self) -> Result<bool, OrochiError> {
        let Some(buckets) = &mut self.buckets else { return Ok(false) };
        let Some(mut bucket) = buckets.buckets.pop() else { return Ok(false) };
        self.sorter.clear();
        while let Some(batch) = buckets.read(&mut bucket)? {
            self.sorter.add(&batch, buckets.memory(), &mut self.budget)?;
        }
        self.sorter.finish(&mut self.budget).map(|()| true)
    }
}

impl Operator for Sort {
    fn next(&mut self, shared: Option<SharedState>) -> Result<Option<Batch>, OrochiError> {
        if !std::mem::replace(&mut self.is_filled, true) {
            self.fill(shared)?;
        }
        while self.remaining > 0 {
            check_for_interrupts();
            if let Some(mut batch) = self.sorter.next(&mut self.skip)? {
                batch.rows = match self.plan.is_distinct {
                    true => self.groups.find(&batch.columns, batch.len, Selection::none()),
                    false => Selection::first(batch.len.min(self.remaining)),
                };
                self.remaining -= batch.rows.count();
                if !batch.rows.is_empty() {
                    return Ok(Some(batch));
                }
            } else if !self.sort_next_bucket()? {
                break;
            }
        }
        Ok(None)
    }

    fn plan_detoasting(&mut self, is_read: &[bool]) {
        self.child.allow_toasted(|column| !is_read[column] && self.keys.iter().all(|key| key.column != column));
    }

    fn reset(&mut self) {
        self.buckets.take().into_iter().for_each(|mut buckets| buckets.store.clear());
        std::mem::replace(&mut self.sorter, Sorter::new(&self.child.kinds, &self.keys)).clear();
        self.groups.reset();
        self.child.restart();
        self.budget.release();
        self.is_filled = false;
    }

    fn explain(&self, out: &Explain) {
        let plan = &self.plan;
        out.keys(c"Partition Key", &self.keys[..plan.hashed]);
        out.keys(c"Sort Key", &self.keys[plan.hashed..]);
        if plan.is_distinct {
            out.keys(c"First Row of Each", &self.keys[..plan.group_keys]);
        } else {
            out.count(c"Rank Limit", plan.top);
        }
        out.count(c"Offset", plan.offset);
        out.count(c"Limit", plan.count);
        out.usage(&self.budget);
    }
}
