//! Hash partitioning ahead of a sort. Buckets are stored compactly, sort within the CPU's caches, and can go to other processes.

use super::storage::{BlockStore, Budget, Extent, MIN_MEMORY, decode, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::memory;
use crate::pg::error::OrochiError;
use orochi_kernels::aggregate::Key;
use orochi_kernels::batch::{Kind, MAX_ROWS};
use orochi_kernels::order::{OrderKey, Table};
use std::collections::VecDeque;

pub const BUCKETS: usize = 64;
/// Rows are staged until the average bucket nearly fills a block.
const STAGED_ROWS: usize = BUCKETS * MAX_ROWS * 7 / 8;
const MAX_STAGED_BYTES: usize = 16 << 20;

#[derive(Default)]
pub struct Bucket {
    staged: Vec<u32>,
    pub rows: u64,
    pub blocks: VecDeque<Extent>,
    /// Blocks of other processes, valid until the node shuts down.
    pub shared: VecDeque<&'static [u8]>,
}

pub struct Buckets {
    kinds: Vec<Kind>,
    hashers: Vec<(usize, Key)>,
    staging: Table,
    staging_limit: usize,
    pub buckets: Vec<Bucket>,
    pub store: BlockStore,
    /// Shared memory that this process has allocated.
    pub shared_bytes: usize,
}

impl Buckets {
    /// Keys that cannot be hashed are left to the sort.
    pub fn new(kinds: &[Kind], keys: &[OrderKey]) -> Self {
        Self {
            kinds: kinds.to_vec(),
            hashers: keys.iter().filter_map(|key| Some((key.column, Key::new(key.kind, key.equality?)))).collect(),
            staging: Table::new(kinds, &[]),
            staging_limit: (memory::expected_limit() / 2).clamp(MIN_MEMORY, MAX_STAGED_BYTES),
            buckets: (0..BUCKETS).map(|_| Bucket::default()).collect(),
            store: BlockStore::default(),
            shared_bytes: 0,
        }
    }

    pub fn memory(&self) -> usize {
        self.staging.memory() + self.store.memory() + self.shared_bytes
    }

    pub fn add(&mut self, batch: &Batch, held: usize, budget: &mut Budget) -> Result<(), OrochiError> {
        let mut hashes = [0; MAX_ROWS];
        for (column, hasher) in &mut self.hashers {
            let column = &batch.columns[*column];
            hasher.add_hashes(column, &batch.rows.and_not(&column.null_rows()), &mut hashes);
        }
        let mut next = self.staging.len() as u32;
        batch.rows.iter().for_each(|row| {
            self.buckets[(hashes[row] >> 32) as usize % BUCKETS].staged.push(next);
            next += 1;
        });
        self.staging.add(&batch.columns, &batch.rows).map_err(out_of_memory)?;
        if self.staging.len() >= STAGED_ROWS || self.staging.memory() > self.staging_limit {
            self.distribute()?;
        }
        if budget.allows(held + self.memory()) { Ok(()) } else { self.store.flush(budget) }
    }

    fn distribute(&mut self) -> Result<(), OrochiError> {
        self.staging.seal().map_err(out_of_memory)?;
        for bucket in &mut self.buckets {
            for rows in bucket.staged.chunks(MAX_ROWS) {
                bucket.blocks.push_back(self.store.push(&self.staging.take(rows), rows.len())?);
            }
            bucket.rows += bucket.staged.len() as u64;
            bucket.staged.clear();
            bucket.staged.shrink_to(2 * MAX_ROWS);
        }
        self.staging.clear();
        Ok(())
    }

    /// Ends the input.
    pub fn finish(&mut self) -> Result<(), OrochiError> {
        self.distribute()?;
        self.staging = Table::new(&[], &[]);
        Ok(())
    }

    pub fn read(&mut self, bucket: &mut Bucket) -> Result<Option<Batch>, OrochiError> {
        let own = bucket.blocks.pop_front().map(|extent| self.store.read(&extent, &self.kinds));
        own.or_else(|| bucket.shared.pop_front().map(|block| decode(block, &self.kinds))).transpose()
    }
}
