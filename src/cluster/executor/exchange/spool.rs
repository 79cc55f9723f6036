//! A sequence of batches: the first ones in memory, the rest in a temporary file. It is written completely before it is read.

use super::batch::{Batch, malformed};
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::storage::temp_file::TempFile;
use crate::pg::transaction::resource_owner::ResourceOwner;

/// A node, or `None` for all consumers.
pub type Destination = Option<NodeId>;

/// How far one reader has got. The default is the beginning.
#[derive(Default)]
pub struct Position {
    /// The batches in memory that it has read, and the bytes of the file.
    batches: usize,
    bytes: u64,
}

/// Invariant: the memory context and the resource owner outlive it. After an error, they free the file.
pub struct Spool {
    home: (Context, ResourceOwner),
    free_memory: usize,
    batches: Vec<(Destination, Batch)>,
    file: Option<TempFile>,
    pub rows: u64,
}

impl Spool {
    pub fn new(home: (Context, ResourceOwner), memory: usize) -> Self {
        Self { home, free_memory: memory, batches: Vec::new(), file: None, rows: 0 }
    }

    pub fn push(&mut self, destination: Destination, mut batch: Batch) {
        self.rows += u64::from(batch.rows());
        if self.file.is_none() && batch.0.len() <= self.free_memory {
            self.free_memory -= batch.0.len();
            batch.0.shrink_to_fit();
            return self.batches.push((destination, batch));
        }
        // SAFETY: the file is allocated in the spool's memory context, which outlives the spool.
        let file =
            self.file.get_or_insert_with(|| self.home.0.run(|| self.home.1.run(|| unsafe { TempFile::create() })));
        file.write(bytemuck::bytes_of(&[destination.map_or(u64::MAX, u64::from), batch.0.len() as u64]));
        file.write(&batch.0);
    }

    pub fn read(&mut self, position: &mut Position) -> Result<Option<(Destination, Batch)>, OrochiError> {
        if let Some(batch) = self.batches.get(position.batches) {
            position.batches += 1;
            return Ok(Some(batch.clone()));
        }
        let Some(file) = &mut self.file else { return Ok(None) };
        let mut header = [0u64; 2];
        if !file.read_from(position.bytes, bytemuck::bytes_of_mut(&mut header))? {
            return Ok(None);
        }
        let [destination, length] = header;
        let mut bytes = vec![0; length as usize];
        if !file.read(&mut bytes)? {
            return Err(malformed());
        }
        position.bytes += size_of_val(&header) as u64 + length;
        Ok(Some((NodeId::try_from(destination).ok(), Batch(bytes))))
    }

    pub fn clear(&mut self) {
        self.batches.clear();
        self.file.take().into_iter().for_each(TempFile::close);
    }
}
