//! The rows of a build in a temporary file, and a uniform sample of their keys.

use super::insert::checked_key;
use crate::ann::indexed::{Tid, key_of, tid_of};
use crate::ann::search::Include;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrRaise;
use crate::pg::index::build_scan::Build;
use crate::pg::sort::maintenance_memory;
use crate::pg::storage::temp_file::TempFile;
use orochi_vectors::hnsw::codec::is_indexed;
use xxhash_rust::xxh3::xxh3_64;

const SAMPLE_ROWS: usize = 1024;
const TID_BYTES: usize = 8;

/// Each row is the length of its key, the key, and a tail of INCLUDE payload and TID.
pub struct Spool {
    file: TempFile,
    pub tail_bytes: usize,
    pub rows: usize,
    /// Includes the rows that are not indexed.
    pub table_rows: f64,
}

impl Spool {
    /// Scans the table into an empty file. Also returns the sample, which takes about a quarter of the build's memory at most.
    pub fn fill(build: &Build, mut file: TempFile) -> (Self, Vec<Vec<u8>>) {
        let (include, (class, dimensions)) = (Include::of(build.index), key_of(build.index));
        let (mut sample, mut sample_bytes, mut rows) = (Vec::<Vec<u8>>::new(), 0, 0usize);
        let table_rows = build.scan(|row| {
            let (mut payload, tid) = (vec![0; include.bytes()], tid_of(row.tid));
            include.encode(row, &mut payload);
            let key = checked_key(row.key(), dimensions);
            if !is_indexed(class.into(), key) {
                return;
            }
            let tid = [tid.block, tid.offset.into()];
            file.write(&[&(key.len() as u32).to_ne_bytes(), key, &payload, bytemuck::bytes_of(&tid)].concat());
            rows += 1;
            let slot = xxh3_64(&rows.to_le_bytes()) as usize % rows;
            if sample.len() + 1 == rows || slot < sample.len() {
                let is_growing = sample.len() + 1 == rows && rows <= SAMPLE_ROWS;
                sample_bytes += key.len();
                sample.push(key.to_vec());
                let capacity = sample.len() - usize::from(!is_growing);
                while sample.len() > capacity || sample_bytes > maintenance_memory() / 4 {
                    sample_bytes -= sample.swap_remove(slot % sample.len()).len();
                }
            }
        });
        (Self { file, tail_bytes: include.bytes() + TID_BYTES, rows, table_rows }, sample)
    }

    /// Visits the key and the tail of each row.
    pub fn read(&mut self, mut visit: impl FnMut(&[u8], &[u8])) {
        self.file.rewind().or_raise();
        let (mut length, mut row) = ([0; 4], Vec::new());
        while self.file.read(&mut length).or_raise() {
            check_for_interrupts();
            let key_bytes = u32::from_ne_bytes(length) as usize;
            row.resize(key_bytes + self.tail_bytes, 0);
            self.file.read(&mut row).or_raise();
            visit(&row[..key_bytes], &row[key_bytes..]);
        }
    }

    pub fn close(self) {
        self.file.close();
    }
}

/// The TID and the payload of a row that ends with a tail.
pub fn split_tail(row: &[u8], payload_bytes: usize) -> (Tid, &[u8]) {
    let (rest, tid) = row.split_at(row.len() - TID_BYTES);
    let [block, offset]: [u32; 2] = bytemuck::pod_read_unaligned(tid);
    (Tid { block, offset: offset as u16 }, &rest[rest.len() - payload_bytes..])
}
