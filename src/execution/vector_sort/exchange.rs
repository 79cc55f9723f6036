//! Moves each bucket to one process of a parallel plan.
//!
//! The participants are the processes that attached while the input was being read. They publish their bucket sizes,
//! meet, and compute the same balanced assignment. Then each publishes the blocks of the others' buckets, and they meet
//! again. Nobody waits after that.

use super::buckets::{BUCKETS, Buckets};
use super::storage::{Budget, out_of_memory, truncated};
use crate::execution::shared_state::SharedState;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::parallel::area::SharedArea;
use orochi_kernels::aggregate::Reader;
use std::cmp::Reverse;

/// Blocks are published in this many messages, to keep the copy small. The next message holds the sizes.
const MESSAGES: usize = 15;
const FILE_NAME: &str = "buckets";

/// Whether this process takes part. If not, the others have read all input.
pub fn attach(shared: SharedState) -> bool {
    let is_reading = shared.attach() == 0;
    if !is_reading {
        shared.leave();
    }
    is_reading
}

/// Gives the largest remaining bucket to the participant with the fewest rows.
fn assign(sizes: &[(&[u8], bool)]) -> [usize; BUCKETS] {
    let mut totals: Vec<(u64, usize)> = (0..BUCKETS).map(|bucket| (0, bucket)).collect();
    for (bytes, _) in sizes {
        totals.iter_mut().zip(bytes.as_chunks().0).for_each(|(total, rows)| total.0 += u64::from_le_bytes(*rows));
    }
    totals.sort_unstable_by_key(|total| Reverse(*total));
    let (mut owners, mut loads) = ([0; BUCKETS], vec![0; sizes.len()]);
    for (rows, bucket) in totals {
        owners[bucket] = (0..loads.len()).min_by_key(|process| loads[*process]).unwrap_or(0);
        loads[owners[bucket]] += rows;
    }
    owners
}

/// A block is preceded by a word with its length and its bucket.
fn split_header(header: [u8; 8]) -> (usize, usize) {
    let header = u64::from_le_bytes(header) as usize;
    (header / BUCKETS, header % BUCKETS)
}

impl Buckets {
    pub fn exchange(
        &mut self,
        shared: SharedState,
        area: Option<SharedArea>,
        budget: &mut Budget,
    ) -> Result<(), OrochiError> {
        let sizes: Vec<u8> = self.buckets.iter().flat_map(|bucket| bucket.rows.to_le_bytes()).collect();
        shared.publish(MESSAGES, &sizes, area)?;
        shared.synchronize();
        let sizes = shared.messages(MESSAGES, area)?;
        let (owners, own) = (assign(&sizes), sizes.iter().position(|(_, is_own)| *is_own).ok_or_else(truncated)?);
        let foreign: Vec<usize> = (0..BUCKETS).filter(|bucket| owners[*bucket] != own).collect();
        let bytes: usize =
            foreign.iter().flat_map(|bucket| &self.buckets[*bucket].blocks).map(|block| block.len()).sum();
        if !self.store.has_spilled() && budget.allows_shared(bytes, self.memory()) {
            self.shared_bytes = bytes;
            let mut message = Vec::new();
            for (number, buckets) in foreign.chunks(foreign.len().div_ceil(MESSAGES).max(1)).enumerate() {
                message.clear();
                self.send(buckets, &mut |bytes| {
                    message.try_reserve(bytes.len()).map(|()| message.extend_from_slice(bytes)).map_err(out_of_memory)
                })?;
                shared.publish(number, &message, area)?;
            }
        } else {
            shared.spill();
            budget.written += bytes;
            for receiver in (0..sizes.len()).filter(|receiver| *receiver != own) {
                // SAFETY: the file is closed before the memory context changes.
                let mut file = unsafe { shared.write(FILE_NAME, receiver) };
                self.send(&Vec::from_iter((0..BUCKETS).filter(|bucket| owners[*bucket] == receiver)), &mut |bytes| {
                    file.write(bytes);
                    Ok(())
                })?;
                file.publish();
            }
        }
        shared.synchronize();
        shared.leave();
        for number in 0..MESSAGES {
            for (message, _) in shared.messages(number, area)?.into_iter().filter(|(_, is_own)| !is_own) {
                let mut reader = Reader(message);
                while let Some((len, bucket)) = reader.array().map(split_header) {
                    let block = reader.bytes(len).ok_or_else(truncated)?;
                    self.buckets[bucket].shared.extend((owners[bucket] == own).then_some(block));
                }
            }
        }
        if shared.is_spilled() { self.receive_files(shared, own, budget) } else { Ok(()) }
    }

    fn send(
        &mut self,
        buckets: &[usize],
        write: &mut impl FnMut(&[u8]) -> Result<(), OrochiError>,
    ) -> Result<(), OrochiError> {
        for bucket in buckets {
            for extent in std::mem::take(&mut self.buckets[*bucket].blocks) {
                check_for_interrupts();
                write(&((extent.len() * BUCKETS + bucket) as u64).to_le_bytes())?;
                write(self.store.bytes(&extent)?)?;
            }
        }
        Ok(())
    }

    fn receive_files(&mut self, shared: SharedState, own: usize, budget: &mut Budget) -> Result<(), OrochiError> {
        // SAFETY: the file is closed before the memory context changes.
        let Some(mut file) = (unsafe { shared.read(FILE_NAME, own) }) else { return Ok(()) };
        let mut header = [0; 8];
        while file.read(&mut header)? {
            check_for_interrupts();
            let (len, bucket) = split_header(header);
            self.buckets[bucket].blocks.push_back(self.store.push_from(&mut file, len)?);
            if !budget.allows(self.memory()) {
                self.store.flush(budget)?;
            }
        }
        file.close();
        Ok(())
    }
}
