//! Spilling: when the build side exceeds the memory limit, both sides are hash-partitioned into temporary files and
//! joined one partition at a time. Oversized partitions are repartitioned.

use super::build::Contexts;
use super::state::{Phase, State};
use crate::execution::batch_node::Batch;
use crate::execution::records::{self, Records};
use crate::execution::shared_state::SharedState;
use crate::execution::spread::{BITS, FILES, Spread};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::storage::temp_file::TempFile;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use std::rc::Rc;

/// So often rows are spread: beyond that they have the same keys, and memory has to do.
const MAX_LEVEL: u32 = 6;

/// Parts of the work that the processes share: files that are joined.
const JOINED: usize = 1;

/// What the files of a side are called that all processes see.
fn kind(build: bool) -> &'static str {
    if build { "build" } else { "probe" }
}

/// Rows of both sides that can only match each other.
struct Part {
    /// How often they were spread.
    level: u32,
    build: Option<TempFile>,
    probe: Option<TempFile>,
}

/// Rows that are in files.
#[derive(Default)]
pub struct Spill {
    /// Yet to be joined.
    parts: Vec<Part>,
    /// Files that are being written.
    build: Spread,
    probe: Spread,
    /// The probe side of the part at hand.
    source: Option<TempFile>,
    /// How often the rows at hand were spread.
    level: u32,
    /// Files of the build side written since the start of the scan.
    written: u64,
    /// Parts in all, for EXPLAIN.
    pub partitions: u64,
    /// Bytes written in all, for EXPLAIN.
    pub bytes: u64,
    record: Vec<u8>,
    records: Records,
    /// Others that write to files and read them, too, as long as rows are spread for the first time.
    shared: Option<SharedState>,
}

impl Spill {
    /// Whether rows are written instead of being kept.
    pub fn is_open(&self) -> bool {
        self.build.is_open()
    }

    /// Whether rows were written.
    pub fn is_in_use(&self) -> bool {
        self.written > 0
    }

    /// Removes all files.
    pub fn forget(&mut self) {
        let parts = self.parts.drain(..).flat_map(|part| [part.build, part.probe]);
        let open = self.build.take().chain(self.probe.take());
        parts.chain(open).chain([self.source.take()]).flatten().for_each(TempFile::close);
        self.level = 0;
        self.written = 0;
        self.shared = None;
    }

    /// Writes rows of a batch, each to the file that its hash says; those with NULLs among their keys to the first.
    ///
    /// # Safety
    /// The current memory context must live as long as the files.
    unsafe fn write(&mut self, batch: &Batch, rows: &Selection, hashes: &[u64; MAX_ROWS], build: bool) {
        let before = self.bytes;
        let shared = self.shared.filter(|_| self.level == 0).map(|shared| (shared, kind(build)));
        let files = if build { &mut self.build } else { &mut self.probe };
        for row in rows.iter() {
            self.record.clear();
            batch.columns.iter().for_each(|column| records::put_value(&mut self.record, column, row));
            // From the upper end of the hash: the table uses the lower one.
            let hash = hashes[row] >> (64 - BITS * (self.level + 1));
            // SAFETY: the caller's promise.
            let written = unsafe { files.write(hash, &self.record, shared) };
            self.partitions += u64::from(build && written.opened);
            self.written += u64::from(written.opened);
            self.bytes += written.bytes;
        }
        counters::add(Counter::JoinSpillBytes, self.bytes - before);
    }

    fn flush(&mut self) {
        let bytes = self.build.flush() + self.probe.flush();
        self.bytes += bytes;
        counters::add(Counter::JoinSpillBytes, bytes);
    }

    /// The files that were written are to be joined.
    fn close(&mut self) {
        self.flush();
        let level = self.level + 1;
        let pairs = self.build.take().zip(self.probe.take());
        self.parts.extend(pairs.map(|(build, probe)| Part { level, build, probe }));
    }

    /// Writes to files that all processes see, and reads from such.
    pub fn open_for(&mut self, shared: SharedState) {
        self.shared = Some(shared);
        self.written += 1;
        self.open();
    }

    fn open(&mut self) {
        self.build.open(BITS);
        self.probe.open(BITS);
    }

    /// Lets the others read what was written.
    pub fn publish(&mut self) {
        self.flush();
        self.build.publish();
        self.probe.publish();
    }

    /// The next part that is to be joined.
    ///
    /// # Safety
    /// The current memory context must live as long as the files.
    unsafe fn next(&mut self) -> Option<Part> {
        if let Some(part) = self.parts.pop() {
            return Some(part);
        }
        let shared = self.shared?;
        let part = shared.next_part(JOINED);
        // SAFETY: the caller's promise.
        let files = |build| unsafe { shared.read(kind(build), part) };
        (part < FILES).then(|| Part { level: 1, build: files(true), probe: files(false) })
    }

    /// The next rows of a file.
    fn read(&mut self, file: &mut TempFile, kinds: &[Option<Kind>]) -> Result<Option<Batch>, OrochiError> {
        self.records.read(file)?;
        let len = self.records.len();
        if len == 0 {
            return Ok(None);
        }
        let mut readers = self.records.readers()?;
        let mut columns = Vec::with_capacity(kinds.len());
        for kind in kinds {
            columns.push(Rc::new(records::gather(&mut readers, kind.unwrap_or(Kind::Truth))?));
        }
        Ok(Some(Batch { rows: Selection::first(len), len, columns }))
    }
}

impl State {
    /// Writes the build side to files if it takes more memory than it may.
    ///
    /// # Safety
    /// The node must be running, in these contexts; here and below.
    pub unsafe fn spill_build_if_large(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let used = self.note_size();
        if let Some(shared) = self.shared.filter(|_| self.spill.shared.is_none()) {
            let before = std::mem::replace(&mut self.noted, used);
            if !shared.note_memory(before, used) {
                return Ok(());
            }
            // SAFETY: the caller's promise.
            return unsafe { self.spill_with(shared, contexts) };
        }
        // SAFETY: a function of settings.
        if used <= unsafe { pg_sys::get_hash_memory_limit() } || self.spill.level >= MAX_LEVEL {
            return Ok(());
        }
        self.spill.open();
        // SAFETY: the caller's promise.
        unsafe { self.write_table(contexts) }
    }

    /// Goes on with files that others see.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    pub unsafe fn spill_with(&mut self, shared: SharedState, contexts: Contexts) -> Result<(), OrochiError> {
        self.spill.open_for(shared);
        // SAFETY: the caller's promise.
        unsafe { self.write_table(contexts)? };
        shared.note_memory(std::mem::take(&mut self.noted), 0);
        Ok(())
    }

    /// Writes the rows of the table to the files that are open, and forgets them.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    unsafe fn write_table(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let rows = self.table.len() as u32;
        self.seal_columns()?;
        let columns = self.columns.clone();
        self.forget_build();
        for start in (0..rows).step_by(MAX_ROWS) {
            check_for_interrupts();
            let chunk: Vec<u32> = (start..rows.min(start + MAX_ROWS as u32)).collect();
            let columns = columns.iter().map(|stored| Rc::new(stored.take(&chunk))).collect();
            let batch = Batch { rows: Selection::first(chunk.len()), len: chunk.len(), columns };
            // SAFETY: the caller's promise.
            unsafe {
                let keys = contexts.in_batch(|| self.build.keys(&batch))?;
                self.write_build(&batch, &keys, contexts);
            }
        }
        Ok(())
    }

    /// Writes rows of the build side.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    pub unsafe fn write_build(&mut self, batch: &Batch, keys: &[Rc<Column>], contexts: Contexts) {
        let keep_nulls = self.shape.way.gives_lone_build();
        // SAFETY: the caller's promise.
        unsafe { self.write(batch, keys, keep_nulls, true, contexts) }
    }

    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    unsafe fn write_probe(&mut self, batch: &Batch, contexts: Contexts) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let keys = contexts.in_batch(|| self.probe.keys(batch))?;
            let keep_nulls = self.shape.way.gives_lone_probe();
            self.write(batch, &keys, keep_nulls, false, contexts);
        }
        Ok(())
    }

    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    unsafe fn write(&mut self, batch: &Batch, keys: &[Rc<Column>], keep_nulls: bool, build: bool, contexts: Contexts) {
        let keys: Vec<&Column> = keys.iter().map(|key| &**key).collect();
        let mut hashes = [0; MAX_ROWS];
        let hashed = self.table.hashes(&keys, &batch.rows, &mut hashes);
        let rows = if keep_nulls { batch.rows } else { hashed };
        // SAFETY: the caller's promise.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo(contexts.query);
            self.spill.write(batch, &rows, &hashes, build);
            pg_sys::MemoryContextSwitchTo(old);
        }
    }

    /// Writes the probe side's rows, since the build side's are in files.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    pub unsafe fn write_probe_side(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            while let Some(batch) = self.probe.source.next()? {
                check_for_interrupts();
                self.write_probe(&batch, contexts)?;
            }
        }
        match self.spill.shared {
            Some(_) => self.spill.publish(),
            None => self.spill.close(),
        }
        Ok(())
    }

    /// The next rows of the probe side, or of the part at hand.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    pub unsafe fn next_probe_batch(&mut self) -> Result<Option<Batch>, OrochiError> {
        self.program.forget_batch();
        if !self.spill.is_in_use() {
            // SAFETY: the caller's promise.
            return unsafe { self.probe.source.next_coalesced() };
        }
        let Some(mut file) = self.spill.source.take() else { return Ok(None) };
        let batch = self.spill.read(&mut file, &self.probe.source.kinds)?;
        self.spill.source = Some(file);
        Ok(batch)
    }

    /// Goes on to the next part, whose build side is put into the table; without one all rows have come out.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    pub unsafe fn next_part(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        let way = self.shape.way;
        // SAFETY: the caller's promise.
        while let Some(Part { level, build, probe }) = unsafe { self.next_files(contexts) } {
            if let Some(last) = self.spill.source.take() {
                last.close();
            }
            let wanted = (build.is_some() || way.gives_lone_probe()) && (probe.is_some() || way.gives_lone_build());
            if !wanted {
                build.into_iter().chain(probe).for_each(TempFile::close);
                continue;
            }
            self.forget_build();
            self.spill.level = level;
            // SAFETY: the caller's promise.
            unsafe {
                if let Some(file) = build {
                    self.for_each_batch(file, true, contexts)?;
                }
                if self.spill.is_open() {
                    if let Some(file) = probe {
                        self.for_each_batch(file, false, contexts)?;
                    }
                    self.spill.close();
                    continue;
                }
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

    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    unsafe fn next_files(&mut self, contexts: Contexts) -> Option<Part> {
        // SAFETY: the caller's promise.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo(contexts.query);
            let part = self.spill.next();
            pg_sys::MemoryContextSwitchTo(old);
            part
        }
    }

    /// Takes the rows of a file, and removes it.
    ///
    /// # Safety
    /// As for [`Self::spill_build_if_large`].
    unsafe fn for_each_batch(
        &mut self,
        mut file: TempFile,
        build: bool,
        contexts: Contexts,
    ) -> Result<(), OrochiError> {
        let kinds = if build { self.build.source.kinds.clone() } else { self.probe.source.kinds.clone() };
        file.rewind()?;
        while let Some(batch) = self.spill.read(&mut file, &kinds)? {
            check_for_interrupts();
            // SAFETY: the caller's promise.
            unsafe {
                match build {
                    true => self.take_build(&batch, contexts)?,
                    false => self.write_probe(&batch, contexts)?,
                }
            }
        }
        file.close();
        Ok(())
    }
}
