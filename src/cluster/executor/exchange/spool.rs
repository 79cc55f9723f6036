//! A sequence of batches: the first ones in memory, the rest in a temporary file. It is written completely before it is read.

use super::batch::{Batch, malformed};
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::memory::Context;
use crate::pg::storage::temp_file::TempFile;
use crate::pg::transaction::resource_owner::ResourceOwner;

/// A node, or `None` for all consumers.
pub type Destination = Option<NodeId>;

/// Invariant: the memory context and the resource owner outlive it. After an error, they free the file.
pub struct Spool {
    home: (Context, ResourceOwner),
    free_memory: usize,
    batches: Vec<(Destination, Batch)>,
    file: Option<TempFile>,
    /// The number of batches that have been read.
    position: usize,
    pub rows: u64,
}

impl Spool {
    pub fn new(home: (Context, ResourceOwner), memory: usize) -> Self {
        Self { home, free_memory: memory, batches: Vec::new(), file: None, position: 0, rows: 0 }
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

    pub fn rewind(&mut self) {
        self.position = 0;
    }

    pub fn read(&mut self) -> Result<Option<(Destination, Batch)>, OrochiError> {
        let position = self.position;
        self.position += 1;
        let Some(file) = self.file.as_mut().filter(|_| position >= self.batches.len()) else {
            return Ok(self.batches.get(position).cloned());
        };
        if position == self.batches.len() {
            file.rewind()?;
        }
        let mut header = [0u64; 2];
        if !file.read(bytemuck::bytes_of_mut(&mut header))? {
            return Ok(None);
        }
        let mut bytes = vec![0; header[1] as usize];
        if !file.read(&mut bytes)? {
            return Err(malformed());
        }
        Ok(Some((NodeId::try_from(header[0]).ok(), Batch(bytes))))
    }

    pub fn clear(&mut self) {
        self.batches.clear();
        self.file.take().into_iter().for_each(TempFile::close);
    }
}
