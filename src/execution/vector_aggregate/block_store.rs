//! Stores blocks of partitioned rows in private or shared memory while the limit allows, and otherwise in one temporary file per process.

use super::resources::Resources;
use super::state::out_of_memory;
use crate::execution::records::broken;
use crate::execution::shared_state::SharedState;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::parallel::area::participant_number;
use crate::pg::storage::temp_file::TempFile;
use orochi_kernels::aggregate::grow;
use orochi_kernels::page_faults::prefault;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The space of a block in memory. Any other is the number of the process whose file has it.
const MEMORY: u64 = u64::MAX;

#[derive(Clone, Copy, Default)]
pub struct Address {
    pub space: u64,
    /// An offset in a file, a pointer into shared memory, or the index of a private block.
    pub block: u64,
}

impl Address {
    pub fn is_on_disk(self) -> bool {
        self.space != MEMORY
    }
}

pub struct BlockStore {
    /// Set if other processes read the blocks, with the name of their files.
    shared: Option<(SharedState, String)>,
    uses_memory: bool,
    blocks: Vec<Vec<u8>>,
    files: BTreeMap<u64, TempFile>,
    written: u64,
    buffer: Vec<u8>,
}

impl BlockStore {
    /// Only the first level is shared. Deeper ones exist because memory is short.
    pub fn new(table: usize, level: u32, resources: &Resources) -> Self {
        let shared = resources.shared.filter(|_| level == 0).map(|shared| (shared, format!("table{table}")));
        Self {
            shared,
            uses_memory: level == 0,
            blocks: Vec::new(),
            files: BTreeMap::new(),
            written: 0,
            buffer: Vec::new(),
        }
    }

    pub fn write(&mut self, block: &[u8], resources: &mut Resources) -> Result<Address, OrochiError> {
        let area = resources.contexts.area();
        let is_shared = self.shared.is_some();
        if !self.uses_memory || is_shared && area.is_none() || !resources.try_store(block.len(), is_shared) {
            return Ok(self.write_to_file(block, resources));
        }
        let Some(area) = area.filter(|_| is_shared) else {
            let mut copy = Vec::new();
            copy.try_reserve_exact(block.len()).map_err(|error| out_of_memory(error.into()))?;
            prefault(copy.as_mut_ptr(), block.len());
            copy.extend_from_slice(block);
            self.blocks.push(copy);
            return Ok(Address { space: MEMORY, block: self.blocks.len() as u64 - 1 });
        };
        let (pointer, memory) = area.allocate(block.len());
        prefault(memory, block.len());
        // SAFETY: the allocation has the block's size, and no other process knows it yet.
        unsafe { memory.copy_from_nonoverlapping(block.as_ptr(), block.len()) };
        resources.shared_blocks.push(pointer);
        Ok(Address { space: MEMORY, block: pointer })
    }

    fn write_to_file(&mut self, block: &[u8], resources: &mut Resources) -> Address {
        let process = participant_number() as u64;
        resources.contexts.in_query(|| {
            // SAFETY: the query's memory context outlives the file.
            let create = || unsafe {
                self.shared
                    .as_ref()
                    .map_or_else(|| TempFile::create(), |(shared, name)| shared.write(name, process as usize))
            };
            self.files.entry(process).or_insert_with(create).write(block);
        });
        let (start, len) = (self.written, block.len() as u64);
        self.written += len;
        resources.spilled_bytes += len;
        counters::add(Counter::AggregateSpillBytes, len);
        Address { space: process, block: start }
    }

    /// Reads part of a block that this store, or the same table of another process, has written.
    pub fn read(
        &mut self,
        address: Address,
        offset: usize,
        len: usize,
        resources: &Resources,
    ) -> Result<&[u8], OrochiError> {
        if !address.is_on_disk() {
            return match (&self.shared, resources.contexts.area()) {
                (None, _) => Ok(&self.blocks[address.block as usize][offset..][..len]),
                (_, None) => Err(broken()),
                (_, Some(area)) => {
                    // SAFETY: the block was completed before a barrier, and is freed only when no process runs the plan.
                    Ok(unsafe { std::slice::from_raw_parts(area.address(address.block).add(offset), len) })
                }
            };
        }
        let file = match self.files.entry(address.space) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(entry) => {
                let (shared, name) = self.shared.as_ref().ok_or_else(broken)?;
                entry.insert(
                    resources
                        .contexts
                        // SAFETY: the query's memory context outlives the file.
                        .in_query(|| unsafe { shared.read(name, address.space as usize) })
                        .ok_or_else(broken)?,
                )
            }
        };
        grow(&mut self.buffer, len, 0).map_err(out_of_memory)?;
        let buffer = &mut self.buffer[..len];
        if file.read_from(address.block + offset as u64, buffer)? { Ok(buffer) } else { Err(broken()) }
    }

    /// Lets other processes read what was written.
    pub fn publish(self) {
        self.files.into_values().for_each(TempFile::publish);
    }

    pub fn close(self) {
        self.files.into_values().for_each(TempFile::close);
    }
}
