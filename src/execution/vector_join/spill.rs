//! Spilling: when the build side exceeds the memory limit, both sides are hash-partitioned into temporary files and
//! joined one partition at a time. Oversized partitions are repartitioned. One that hashing cannot split is loaded in chunks,
//! each of which is joined with all of its probe rows.

use super::partition_file::{self, PartitionWriter};
use super::state::{Phase, State};
use crate::execution::batch_bytes::{MAX_BYTES, prefix, wide_columns};
use crate::execution::batch_node::Batch;
use crate::execution::contexts::Contexts;
use crate::execution::shared_state::SharedState;
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, MAX_ROWS};
use std::rc::Rc;

/// The maximum depth of repartitioning. Beyond it, rows have equal keys and are joined in chunks.
const MAX_LEVEL: u32 = 6;
/// The hash bits that choose a partition at each level.
const BITS: u32 = 4;
const FILES: usize = 1 << BITS;

/// Parts of the work that the processes share: files that are joined.
const JOINED: usize = 1;

/// The name prefix of a side's shared files.
fn kind(build: bool) -> &'static str {
    if build { "build" } else { "probe" }
}

/// Rows of both sides that can only match each other.
struct Partition {
    /// The depth of partitioning.
    level: u32,
    build: Option<TempFile>,
    probe: Option<TempFile>,
}

/// A file for each partition that has rows.
type Writers = Vec<Option<PartitionWriter>>;

fn take_files(writers: &mut Writers) -> impl Iterator<Item = Option<TempFile>> {
    writers.drain(..).map(|writer| Some(writer?.file))
}

/// The progress of a partition that is joined in chunks.
#[derive(Default)]
struct Chunks {
    /// The build rows that have not been loaded.
    rest: Option<TempFile>,
    /// The matched rows of each probe batch.
    matched: Vec<Selection>,
    /// The number of the current probe batch.
    batch: usize,
}

/// Rows that are in files.
#[derive(Default)]
pub struct Spill {
    /// Yet to be joined.
    parts: Vec<Partition>,
    /// Files that are being written.
    build: Writers,
    probe: Writers,
    chunks: Option<Chunks>,
    /// The probe side of the current partition.
    source: Option<TempFile>,
    /// The depth of the current partition.
    level: u32,
    /// Files of the build side written since the start of the scan.
    written: u64,
    /// Parts in all, for EXPLAIN.
    pub partitions: u64,
    /// Bytes written in all, for EXPLAIN.
    pub bytes: u64,

    /// Set if the first level of files is shared with other processes.
    shared: Option<SharedState>,
}

impl Spill {
    /// Whether rows go to files instead of the table.
    pub fn is_open(&self) -> bool {
        !self.build.is_empty()
    }

    pub fn is_chunked(&self) -> bool {
        self.chunks.is_some()
    }

    /// Whether an unmatched probe row may still find a match.
    pub fn has_more_chunks(&self) -> bool {
        self.chunks.as_ref().is_some_and(|chunks| chunks.rest.is_some())
    }

    /// The rows of the current probe batch that matched in earlier chunks.
    pub fn earlier_matches(&self) -> Selection {
        self.chunks.as_ref().and_then(|chunks| chunks.matched.get(chunks.batch).copied()).unwrap_or(Selection::none())
    }

    /// Ends the current probe batch.
    pub fn record_matches(&mut self, rows: Selection) {
        if let Some(chunks) = &mut self.chunks {
            match chunks.matched.get_mut(chunks.batch) {
                Some(matched) => *matched = rows,
                None => chunks.matched.push(rows),
            }
            chunks.batch += 1;
        }
    }

    /// Whether rows were written.
    pub fn is_in_use(&self) -> bool {
        self.written > 0
    }

    /// Removes all files.
    pub fn clear(&mut self) {
        let parts = self.parts.drain(..).flat_map(|part| [part.build, part.probe]);
        let open = take_files(&mut self.build).chain(take_files(&mut self.probe));
        parts
            .chain(open)
            .chain([self.source.take(), self.chunks.take().and_then(|chunks| chunks.rest)])
            .flatten()
            .for_each(TempFile::close);
        self.level = 0;
        self.written = 0;
        self.shared = None;
    }

    /// Partitions rows by hash. Rows with a NULL key go to the first file.
    ///
    /// # Safety
    /// The current memory context must live as long as the files.
    unsafe fn write(
        &mut self,
        batch: &Batch,
        rows: &Selection,
        hashes: &[u64; MAX_ROWS],
        build: bool,
    ) -> Result<(), OrochiError> {
        let before = self.bytes;
        let shared = self.shared.filter(|_| self.level == 0).map(|shared| (shared, kind(build)));
        let files = if build { &mut self.build } else { &mut self.probe };
        let (mut members, mut counts) = ([[0u16; MAX_ROWS]; FILES], [0; FILES]);
        for row in rows.iter() {
            // From the upper end of the hash: the table uses the lower one.
            let part = (hashes[row] >> (64 - BITS * (self.level + 1))) as usize % FILES;
            members[part][counts[part]] = row as u16;
            counts[part] += 1;
        }
        for (part, writer) in files.iter_mut().enumerate().filter(|(part, _)| counts[*part] > 0) {
            let writer = writer.get_or_insert_with(|| {
                self.partitions += u64::from(build);
                self.written += 1;
                // SAFETY: the current memory context outlives the file.
                PartitionWriter::new(unsafe {
                    shared.map_or_else(|| TempFile::create(), |(shared, name)| shared.write(name, part))
                })
            });
            self.bytes += writer.append(batch, &members[part][..counts[part]])?;
        }
        counters::add(Counter::JoinSpillBytes, self.bytes - before);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), OrochiError> {
        let bytes = self
            .build
            .iter_mut()
            .chain(&mut self.probe)
            .flatten()
            .map(PartitionWriter::flush)
            .sum::<Result<u64, _>>()?;
        self.bytes += bytes;
        counters::add(Counter::JoinSpillBytes, bytes);
        Ok(())
    }

    /// The files that were written are to be joined.
    fn close(&mut self) -> Result<(), OrochiError> {
        self.flush()?;
        let level = if self.build.iter().flatten().count() > 1 { self.level + 1 } else { MAX_LEVEL };
        let pairs = take_files(&mut self.build).zip(take_files(&mut self.probe));
        self.parts.extend(pairs.map(|(build, probe)| Partition { level, build, probe }));
        Ok(())
    }

    /// Writes to files that all processes see, and reads from such.
    pub fn open_for(&mut self, shared: SharedState) {
        self.shared = Some(shared);
        self.written += 1;
        self.open();
    }

    fn open(&mut self) {
        self.build.resize_with(FILES, || None);
        self.probe.resize_with(FILES, || None);
    }

    /// Lets the others read what was written.
    pub fn publish(&mut self) -> Result<(), OrochiError> {
        self.flush()?;
        take_files(&mut self.build).chain(take_files(&mut self.probe)).flatten().for_each(TempFile::publish);
        Ok(())
    }

    /// The next part that is to be joined.
    ///
    /// # Safety
    /// The current memory context must live as long as the files.
    unsafe fn next(&mut self) -> Option<Partition> {
        if let Some(part) = self.parts.pop() {
            return Some(part);
        }
        let shared = self.shared?;
        let part = shared.next_part(JOINED);
        // SAFETY: the current memory context outlives the files.
        let files = |build| unsafe { shared.read(kind(build), part) };
        (part < FILES).then(|| Partition { level: 1, build: files(true), probe: files(false) })
    }
}

impl State {
    /// Writes the build side to files if it takes more memory than it may.
    pub fn spill_build_if_large(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let used = self.record_size();

        if let Some(shared) = self.shared.filter(|_| self.spill.shared.is_none()) {
            let before = std::mem::replace(&mut self.reported_bytes, used);
            let is_allowed = self.reservation.allows_shared(used);
            if !shared.fits_work_mem(before, used) && !is_allowed {
                shared.spill();
            }
            if !shared.is_spilled() {
                return Ok(());
            }
            return self.spill_with(shared, contexts);
        }
        if self.reservation.allows(used) || self.spill.level >= MAX_LEVEL {
            return Ok(());
        }
        self.spill.open();
        self.write_table(contexts)
    }

    /// Switches to shared files.
    pub fn spill_with(&mut self, shared: SharedState, contexts: Contexts) -> Result<(), OrochiError> {
        self.spill.open_for(shared);
        self.write_table(contexts)?;
        shared.fits_work_mem(std::mem::take(&mut self.reported_bytes), 0);
        Ok(())
    }

    /// Moves the table's rows to the open files.
    fn write_table(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let rows = self.table.len() as u32;
        self.seal_columns()?;
        let columns = self.columns.clone();
        self.clear_build();
        for start in (0..rows).step_by(MAX_ROWS) {
            check_for_interrupts();
            let chunk: Vec<u32> = (start..rows.min(start + MAX_ROWS as u32)).collect();
            let columns = columns.iter().map(|stored| Rc::new(stored.take(&chunk))).collect();
            let batch = Batch { rows: Selection::first(chunk.len()), len: chunk.len(), columns };
            let keys = contexts.in_batch(|| self.build.keys(&batch))?;
            self.write_build(&batch, &keys, contexts)?;
        }
        Ok(())
    }

    /// Writes rows of the build side.
    pub fn write_build(&mut self, batch: &Batch, keys: &[Rc<Column>], contexts: Contexts) -> Result<(), OrochiError> {
        let keep_nulls = self.shape.join_kind.emits_unmatched_build();
        self.write(batch, keys, keep_nulls, true, contexts)
    }

    fn write_probe(&mut self, batch: &Batch, contexts: Contexts) -> Result<(), OrochiError> {
        let keys = contexts.in_batch(|| self.probe.keys(batch))?;
        let keep_nulls = self.shape.join_kind.emits_unmatched_probe();
        self.write(batch, &keys, keep_nulls, false, contexts)
    }

    fn write(
        &mut self,
        batch: &Batch,
        keys: &[Rc<Column>],
        keep_nulls: bool,
        build: bool,
        contexts: Contexts,
    ) -> Result<(), OrochiError> {
        let keys: Vec<&Column> = keys.iter().map(|key| &**key).collect();
        let mut hashes = [0; MAX_ROWS];
        let hashed = self.table.hashes(&keys, &batch.rows, &mut hashes);
        let (mut rest, wide) = (if keep_nulls { batch.rows } else { hashed }, wide_columns(&batch.columns));
        while !rest.is_empty() {
            let rows = prefix(&wide, &rest, MAX_BYTES);
            rest = rest.and_not(&rows);
            // SAFETY: the query's context outlives the files.
            contexts.in_query(|| unsafe { self.spill.write(batch, &rows, &hashes, build) })?;
        }
        Ok(())
    }

    /// Writes the probe side's rows, since the build side's are in files.
    pub fn write_probe_side(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        while let Some(batch) = self.probe.source.next()? {
            check_for_interrupts();
            self.write_probe(&batch, contexts)?;
        }
        match self.spill.shared {
            Some(_) => self.spill.publish(),
            None => self.spill.close(),
        }
    }

    /// The next batch of the probe side, or of the current partition.
    pub fn next_probe_batch(&mut self) -> Result<Option<Batch>, OrochiError> {
        self.program.release_batch();
        if !self.spill.is_in_use() {
            return self.probe.source.next_coalesced();
        }
        let Some(mut file) = self.spill.source.take() else { return Ok(None) };
        let batch = partition_file::read(&mut file, &self.probe.source.kinds)?;
        self.spill.source = Some(file);
        Ok(batch)
    }

    /// Loads the build side of the next partition, or ends the join.
    pub fn next_part(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let join_kind = self.shape.join_kind;
        if let Some(Chunks { rest: Some(file), matched, .. }) = self.spill.chunks.take() {
            return self.load_chunk(file, matched, contexts);
        }
        while let Some(Partition { level, build, probe }) = self.next_files(contexts) {
            if let Some(last) = self.spill.source.take() {
                last.close();
            }
            let wanted = (build.is_some() || join_kind.emits_unmatched_probe())
                && (probe.is_some() || join_kind.emits_unmatched_build());
            if !wanted {
                build.into_iter().chain(probe).for_each(TempFile::close);
                continue;
            }
            self.clear_build();
            self.spill.level = level;
            if let Some(mut file) = build {
                if level >= MAX_LEVEL {
                    file.rewind()?;
                    self.spill.source = probe;
                    return self.load_chunk(file, Vec::new(), contexts);
                }
                self.for_each_batch(file, true, contexts)?;
            }
            if self.spill.is_open() {
                if let Some(file) = probe {
                    self.for_each_batch(file, false, contexts)?;
                }
                self.spill.close()?;
                continue;
            }
            self.finish_build()?;
            self.spill.source = probe;
            if let Some(file) = &mut self.spill.source {
                file.rewind()?;
            }
            self.phase = Phase::Probe;
            return Ok(());
        }
        self.phase = Phase::Done;
        Ok(())
    }

    fn next_files(&mut self, contexts: Contexts) -> Option<Partition> {
        // SAFETY: the query's context outlives the files.
        contexts.in_query(|| unsafe { self.spill.next() })
    }

    /// Loads as many build rows as fit, and restarts the partition's probe rows.
    fn load_chunk(
        &mut self,
        mut file: TempFile,
        matched: Vec<Selection>,
        contexts: Contexts,
    ) -> Result<(), OrochiError> {
        self.clear_build();
        let rest = loop {
            check_for_interrupts();
            let Some(batch) = partition_file::read(&mut file, &self.build.source.kinds)? else {
                file.close();
                break None;
            };
            self.take_build(&batch, contexts)?;
            if !self.reservation.allows(self.build_memory()) {
                break Some(file);
            }
        };
        self.spill.chunks = Some(Chunks { rest, matched, batch: 0 });
        self.spill.source.iter_mut().try_for_each(TempFile::rewind)?;
        self.phase = Phase::Probe;
        self.finish_build()
    }

    /// Takes the rows of a file, and removes it.
    fn for_each_batch(&mut self, mut file: TempFile, build: bool, contexts: Contexts) -> Result<(), OrochiError> {
        let kinds = if build { self.build.source.kinds.clone() } else { self.probe.source.kinds.clone() };
        file.rewind()?;
        while let Some(batch) = partition_file::read(&mut file, &kinds)? {
            check_for_interrupts();
            match build {
                true => self.take_build(&batch, contexts)?,
                false => self.write_probe(&batch, contexts)?,
            }
        }
        file.close();
        Ok(())
    }
}
