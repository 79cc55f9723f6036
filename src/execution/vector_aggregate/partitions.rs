//! Hash-partitions rows and partial states by their keys, keeping their order within each partition.
//!
//! Rows are buffered by column. A flush sorts them by partition and writes fragments of at most one batch each.

use super::block_store::{Address, BlockStore};
use super::key_types::KeyType;
use super::resources::Resources;
use super::state::out_of_memory;
use crate::execution::records::broken;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Key, Reader, ValueBuffer, decode_column, encode_column, grow, mix};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, append_selected};
use std::rc::Rc;

/// The average number of rows per partition at which the buffer is flushed.
const FRAGMENT_ROWS: usize = 768;
const REPARTITION_BITS: u32 = 4;

/// What follows the key columns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// The filters and arguments of the aggregates.
    Rows,
    /// One column of serialized states.
    States,
    /// Nothing: the groups only have to exist.
    Keys,
}

/// The columns of a table's input.
pub struct Layout {
    pub keys: Vec<KeyType>,
    /// The columns that follow the keys, each with the filter column outside of which it is undefined.
    pub inputs: Vec<(Kind, Option<usize>)>,
}

impl Layout {
    fn columns(&self, content: Content) -> impl Iterator<Item = (Kind, Option<usize>)> {
        let rest: &[_] = match content {
            Content::Rows => &self.inputs,
            Content::States => &[(super::aggregates::STATES, None)],
            Content::Keys => &[],
        };
        self.keys.iter().map(|(kind, _)| (*kind, None)).chain(rest.iter().copied())
    }
}

#[derive(Clone, Copy)]
pub struct Fragment {
    address: Address,
    offset: usize,
    len: usize,
    /// The hash of all its keys, or zero if they have several.
    hash: u32,
    partition: u8,
    pub content: Content,
    pub rows: u16,
}

impl Fragment {
    fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(bytemuck::bytes_of(&[
            self.address.space,
            self.address.block,
            self.offset as u64,
            self.len as u64,
        ]));
        out.extend_from_slice(&self.hash.to_le_bytes());
        out.extend_from_slice(&[self.partition, self.content as u8]);
        out.extend_from_slice(&self.rows.to_le_bytes());
    }

    fn load(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            address: Address { space: from.word()? as u64, block: from.word()? as u64 },
            offset: from.word()? as usize,
            len: from.word()? as usize,
            hash: u32::from_le_bytes(from.array()?),
            partition: from.byte()?,
            content: *[Content::Rows, Content::States, Content::Keys].get(usize::from(from.byte()?))?,
            rows: u16::from_le_bytes(from.array()?),
        })
    }
}

/// Whether the fragments have different keys, so that repartitioning can separate them.
pub fn can_split(fragments: &[Fragment]) -> bool {
    fragments.iter().any(|fragment| fragment.hash == 0 || fragment.hash != fragments[0].hash)
}

pub struct Partitioner {
    level: u32,
    bits: u32,
    keys: Vec<Key>,
    content: Option<Content>,
    buffers: Vec<ValueBuffer>,
    buffer_bytes: usize,
    hashes: Vec<u32>,
    block: Vec<u8>,
    fragments: Vec<Fragment>,
    pub store: BlockStore,
}

impl Partitioner {
    pub fn new(table: usize, layout: &Layout, level: u32, resources: &Resources) -> Self {
        Self {
            level,
            bits: if level == 0 { resources.partition_bits } else { REPARTITION_BITS },
            keys: layout.keys.iter().map(|(kind, equality)| Key::new(*kind, *equality)).collect(),
            content: None,
            buffers: Vec::new(),
            buffer_bytes: resources.buffer_bytes(),
            hashes: Vec::new(),
            block: Vec::new(),
            fragments: Vec::new(),
            store: BlockStore::new(table, level, resources),
        }
    }

    pub fn add(
        &mut self,
        layout: &Layout,
        content: Content,
        columns: &[Rc<Column>],
        rows: &Selection,
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        if self.content != Some(content) {
            self.flush(resources)?;
            self.buffers = layout.columns(content).map(|(kind, _)| ValueBuffer::new(kind)).collect();
            self.content = Some(content);
        }
        let mut hashes = [mix(0, self.level.into()); MAX_ROWS];
        for (key, column) in self.keys.iter_mut().zip(columns) {
            let nulls = column.null_rows().and(rows);
            key.add_hashes(column, &rows.and_not(&nulls), &mut hashes);
            nulls.iter().for_each(|row| hashes[row] = hashes[row].rotate_left(17));
        }
        self.hashes.try_reserve(MAX_ROWS).map_err(|error| out_of_memory(error.into()))?;
        append_selected(&mut self.hashes, &hashes.map(|hash| hash as u32 | 1 << 31), rows);
        for ((buffer, column), (_, filter)) in self.buffers.iter_mut().zip(columns).zip(layout.columns(content)) {
            buffer.append(column, rows, &super::aggregates::filtered(columns, rows, filter)).map_err(out_of_memory)?;
        }
        let bytes: usize = self.buffers.iter().map(ValueBuffer::size).sum();
        if self.hashes.len() >= FRAGMENT_ROWS << self.bits || bytes >= self.buffer_bytes {
            self.flush(resources)?;
        }
        Ok(())
    }

    fn flush(&mut self, resources: &mut Resources) -> Result<(), OrochiError> {
        let Some(content) = self.content.filter(|_| !self.hashes.is_empty()) else { return Ok(()) };
        let (order, ends) = self.sort_by_partition()?;
        let (mut start, mut unwritten) = (0, self.fragments.len());
        for (partition, end) in ends.into_iter().enumerate() {
            for rows in order[start..end as usize].chunks(MAX_ROWS) {
                check_for_interrupts();
                let (offset, first) = (self.block.len(), self.hashes[rows[0] as usize]);
                self.buffers
                    .iter()
                    .try_for_each(|buffer| encode_column(buffer, rows, &mut self.block))
                    .map_err(out_of_memory)?;
                self.fragments.try_reserve(1).map_err(|error| out_of_memory(error.into()))?;
                self.fragments.push(Fragment {
                    address: Address::default(),
                    offset,
                    len: self.block.len() - offset,
                    hash: if rows.iter().all(|row| self.hashes[*row as usize] == first) { first } else { 0 },
                    partition: partition as u8,
                    content,
                    rows: rows.len() as u16,
                });
                start += rows.len();
                if start == order.len() || self.block.len() >= self.buffer_bytes {
                    let address = self.store.write(&self.block, resources)?;
                    self.fragments[unwritten..].iter_mut().for_each(|fragment| fragment.address = address);
                    unwritten = self.fragments.len();
                    self.block.clear();
                }
            }
        }
        self.hashes.clear();
        self.buffers.iter_mut().for_each(ValueBuffer::clear);
        Ok(())
    }

    /// The buffered rows in partition order, and where each partition ends.
    fn sort_by_partition(&self) -> Result<(Vec<u32>, [u32; 256]), OrochiError> {
        let (mut order, mut ends, mask) = (Vec::new(), [0u32; 256], ((1 << self.bits) - 1) as u8);
        grow(&mut order, self.hashes.len(), 0).map_err(out_of_memory)?;
        self.hashes.iter().for_each(|hash| ends[usize::from(*hash as u8 & mask)] += 1);
        ends.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        for (row, hash) in self.hashes.iter().enumerate() {
            let next = &mut ends[usize::from(*hash as u8 & mask)];
            order[*next as usize] = row as u32;
            *next += 1;
        }
        Ok((order, ends))
    }

    /// Ends the writing of partitions that only this process reads.
    pub fn finish(mut self, resources: &mut Resources) -> Result<Partitions, OrochiError> {
        if self.level == 0 && self.fragments.is_empty() && self.hashes.len() <= 4 * MAX_ROWS {
            self.bits = 0;
        }
        self.flush(resources)?;
        Ok(Partitions::new(self.store, self.level, self.fragments, resources))
    }

    /// Ends the writing of shared partitions, and returns the directory for [`Partitions::shared`].
    pub fn publish(mut self, resources: &mut Resources) -> Result<Vec<u8>, OrochiError> {
        self.flush(resources)?;
        self.store.publish();
        let mut directory = Vec::new();
        self.fragments.iter().for_each(|fragment| fragment.save(&mut directory));
        Ok(directory)
    }
}

pub struct Partitions {
    pub store: BlockStore,
    pub level: u32,
    /// The partitions that have rows, largest first, so that processes finish together.
    pub lists: Vec<Vec<Fragment>>,
}

impl Partitions {
    fn new(store: BlockStore, level: u32, mut fragments: Vec<Fragment>, resources: &mut Resources) -> Self {
        fragments.sort_by_key(|fragment| fragment.partition);
        let mut lists: Vec<_> = fragments.chunk_by(|a, b| a.partition == b.partition).map(<[_]>::to_vec).collect();
        lists.sort_by_cached_key(|list| {
            std::cmp::Reverse(list.iter().map(|fragment| usize::from(fragment.rows)).sum::<usize>())
        });
        resources.spilled_partitions +=
            lists.iter().filter(|list| list.iter().any(|fragment| fragment.address.is_on_disk())).count() as u64;
        Self { store, level, lists }
    }

    /// The partitions of a table, from the directories of all processes.
    pub fn shared(table: usize, directories: &[&[u8]], resources: &mut Resources) -> Self {
        let fragments = directories.iter().flat_map(|directory| {
            let mut from = Reader(directory);
            std::iter::from_fn(move || Fragment::load(&mut from))
        });
        Self::new(BlockStore::new(table, 0, resources), 0, fragments.collect(), resources)
    }

    pub fn read(
        &mut self,
        fragment: &Fragment,
        layout: &Layout,
        resources: &Resources,
    ) -> Result<Vec<Rc<Column>>, OrochiError> {
        let mut from = Reader(self.store.read(fragment.address, fragment.offset, fragment.len, resources)?);
        let decode = |(kind, _)| {
            decode_column(&mut from, kind, fragment.rows.into()).ok_or_else(broken)?.map(Rc::new).map_err(out_of_memory)
        };
        layout.columns(fragment.content).map(decode).collect()
    }
}
