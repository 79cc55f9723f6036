//! The memory and the statistics that the tables of one node share.

use crate::execution::contexts::Contexts;
use crate::execution::memory::{self, Reservation};
use crate::execution::shared_state::SharedState;

/// Spilling a smaller table would free less than its buffers take.
const MIN_SPILLED_BYTES: usize = 48 << 10;

pub struct Resources {
    pub contexts: Contexts,
    pub shared: Option<SharedState>,
    /// The hash bits of the first partitioning, the same in all processes.
    pub partition_bits: u32,
    reservation: Reservation,
    /// The bytes of each table.
    tables: Vec<usize>,
    /// The bytes of partitions that this process has written to memory.
    stored: usize,
    /// Their allocations in shared memory.
    pub shared_blocks: Vec<u64>,
    /// For EXPLAIN.
    pub peak: usize,
    pub spilled_partitions: u64,
    pub spilled_bytes: u64,
}

impl Resources {
    pub fn new(contexts: Contexts, tables: usize, partition_bits: u32) -> Self {
        Self {
            contexts,
            shared: None,
            partition_bits,
            reservation: Reservation::default(),
            tables: vec![0; tables],
            stored: 0,
            shared_blocks: Vec::new(),
            peak: 0,
            spilled_partitions: 0,
            spilled_bytes: 0,
        }
    }

    /// Returns all memory to the budget.
    pub fn release(&mut self) {
        self.tables.fill(0);
        self.shared_blocks.clear();
        (self.reservation, self.stored) = (Reservation::default(), 0);
    }

    /// Records the size of a table, and says whether it may stay in memory. Above the limit, the larger tables spill.
    pub fn allows_table(&mut self, table: usize, bytes: usize) -> bool {
        self.tables[table] = bytes;
        let all: usize = self.tables.iter().sum();
        self.peak = self.peak.max(all + self.stored);
        self.reservation.allows(all + self.stored) || bytes < MIN_SPILLED_BYTES.max(all / self.tables.len())
    }

    pub fn release_table(&mut self, table: usize) {
        self.tables[table] = 0;
    }

    /// Reserves memory for partitioned rows, if half as much again remains for aggregating them.
    pub fn try_store(&mut self, bytes: usize, is_shared: bool) -> bool {
        let (stored, tables) = (self.stored + bytes, self.tables.iter().sum::<usize>());
        let fits = (!is_shared || self.reservation.allows_shared(stored))
            && self.reservation.allows(stored + (stored / 2).max(tables));
        if fits {
            (self.stored, self.peak) = (stored, self.peak.max(stored + tables));
        }
        fits
    }

    /// How many bytes of rows a table buffers before it partitions them.
    pub fn buffer_bytes(&self) -> usize {
        (memory::expected_limit() / 4 / self.tables.len()).clamp(256 << 10, 8 << 20)
    }
}
