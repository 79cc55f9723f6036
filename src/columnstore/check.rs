//! Compares the stripes of an index with its heap, in the current snapshot.
//!
//! HOT updates reorder the rows of a block, so each block is compared as a multiset: by its row count and a sum of row hashes.

use super::directory::Directory;
use super::heap_rows::HeapRows;
use super::segment::Segment;
use super::{am, block_set};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::pg::access::page_copies::BlockReader;
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, values};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Datum;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::types::varlena;
use crate::pg::{Rel, check_for_interrupts};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub struct Finding {
    /// The heap block, or the first of a segment whose stripe cannot be read.
    pub block: u32,
    pub problem: String,
}

#[derive(Default, PartialEq, Eq)]
struct Digest {
    rows: u32,
    hash: u64,
}

impl Digest {
    fn add(&mut self, row_hash: u64) {
        self.rows += 1;
        self.hash = self.hash.wrapping_add(row_hash);
    }
}

struct Checker<'r> {
    store: &'r Store<'r>,
    descriptor: Descriptor<'r>,
    columns: Vec<usize>,
    snapshot: Snap,
    reader: BlockReader<'r>,
    rows: HeapRows,
}

/// The differences in all blocks that a scan would take from stripes.
pub fn compare(table: Rel, store: &Store, snapshot: Snap) -> Result<Vec<Finding>, OrochiError> {
    let wanted = am::indexed_columns(store.relation());
    let mut checker = Checker {
        store,
        descriptor: table.descriptor(),
        columns: (0..wanted.len()).filter(|column| wanted[*column]).collect(),
        snapshot,
        reader: BlockReader::new(table),
        rows: HeapRows::new(table.descriptor(), &wanted),
    };
    let (directory, heap_blocks) = (Directory::of(store.relation()), block_set::used_blocks(table));
    let mut findings = Vec::new();
    for number in 0..block_set::segment_count(heap_blocks) {
        let compared = Segment::read(table, directory, number, heap_blocks)
            .and_then(|segment| checker.compare_segment(&segment, &mut findings));
        match compared {
            Err(OrochiError::OperationFailed { what, detail, .. }) => {
                let block = block_set::blocks_of(number, heap_blocks).start;
                findings.push(Finding { block, problem: format!("{what}: {detail}") });
            }
            other => other?,
        }
    }
    Ok(findings)
}

impl Checker<'_> {
    fn compare_segment(&mut self, segment: &Segment, findings: &mut Vec<Finding>) -> Result<(), OrochiError> {
        let covered = segment.covered();
        if covered.is_empty() {
            return Ok(());
        }
        let mut wanted = am::indexed_columns(self.store.relation());
        wanted.resize(self.descriptor.len(), false);
        let stripe = segment.open_whole_stripe(self.store)?;
        let mut stripe = stripe.map(|stripe| RowReader::for_scan(stripe, Some(wanted.into())));
        let counts = segment.row_counts(self.store.relation())?;
        for (position, ordinals) in counts.ranges().filter(|(position, _)| covered.contains(*position)) {
            check_for_interrupts();
            let mut cached = Digest::default();
            for ordinal in ordinals {
                cached.add(self.stripe_row_hash(stripe.as_mut(), ordinal)?);
            }
            let block = segment.blocks.start + position;
            let actual = self.heap_digest(block)?;
            if cached.rows != actual.rows {
                let problem = format!("the stripe has {} rows, but the table has {}", cached.rows, actual.rows);
                findings.push(Finding { block, problem });
            } else if cached != actual {
                findings.push(Finding { block, problem: "the stripe has other values than the table".into() });
            }
        }
        Ok(())
    }

    fn stripe_row_hash(&self, reader: Option<&mut RowReader>, ordinal: u32) -> Result<u64, OrochiError> {
        let missing = || OrochiError::Internal(format!("stripe has no row {ordinal}"));
        let reader = reader.ok_or_else(missing)?;
        let position = reader.stripe().footer().position(ordinal).ok_or_else(missing)?;
        self.columns.iter().try_fold(0, |hash, column| {
            let value = reader.value(self.store, position, *column)?;
            // SAFETY: the reader has checked the stored type of the column.
            Ok(unsafe { hash_value(self.descriptor, *column, value, hash) })
        })
    }

    fn heap_digest(&mut self, block: u32) -> Result<Digest, OrochiError> {
        let mut digest = Digest::default();
        self.rows.refill().push_visible(self.reader, block, self.snapshot)?;
        while self.rows.next_batch()? {
            self.rows.locate_all()?;
            let mut hashes = vec![0; self.rows.tuples().len()];
            for column in &self.columns {
                for (value, hash) in self.rows.datums(self.descriptor, *column, 0..hashes.len()).zip(&mut hashes) {
                    // SAFETY: the value comes from this column of a visible tuple.
                    *hash = unsafe { hash_value(self.descriptor, *column, value, *hash) };
                }
            }
            hashes.into_iter().for_each(|hash| digest.add(hash));
        }
        Ok(digest)
    }
}

/// Hashes the content of a value, however it is stored.
///
/// # Safety
/// The value must have the column's type.
unsafe fn hash_value(descriptor: Descriptor, column: usize, value: Option<Datum>, seed: u64) -> u64 {
    let Some(value) = value else { return xxh3_64_with_seed(&[], !seed) };
    let attribute = &descriptor.attributes()[column];
    if attribute.attbyval {
        return xxh3_64_with_seed(&value.value().to_le_bytes()[..attribute.attlen as usize], seed);
    }
    // SAFETY: the value points to data of the column's length. A detoasted copy is hashed before its context is reset.
    unsafe {
        if attribute.attlen != -1 {
            return xxh3_64_with_seed(values::pointed_bytes(value, attribute.attlen), seed);
        }
        let _scratch = ScratchContext::enter();
        xxh3_64_with_seed(varlena::bytes(value), seed)
    }
}
