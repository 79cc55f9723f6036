//! Moves batches from a source to the loader, and tracks the checkpoints.

use super::catalog::{self, Counts, Progress};
use super::load::{Loaded, Loader, Request};
use super::message::{Input, Outcome};
use super::source::{Batch, Checkpoints, Polled, Source, Trouble};
use super::transform;
use crate::monitor::counters::{self, Counter};
use crate::pg::server::{self, worker};
use orochi_formats::Fields;
use std::collections::HashMap;
use std::ffi::CStr;
use std::rc::Rc;
use std::time::Duration;

/// What `pg_stat_activity` shows during steps that may take long. `orochi.health()` reads it.
pub const READING: &CStr = c"reading its source";
pub const WRITING: &CStr = c"writing rows";

pub struct Stream {
    source: Box<dyn Source>,
    fields: Rc<Fields>,
    checkpoints: Checkpoints,
    /// A batch that has failed, and the indexes of its uncommitted messages.
    pending: Option<(Batch, Vec<usize>)>,
    /// End positions that have not been stored yet.
    ends: HashMap<String, i64>,
    /// The target's columns have changed, so the stream must be reopened.
    pub is_stale: bool,
}

impl Stream {
    pub fn open(loader: &Loader) -> Result<Self, Trouble> {
        let fields = loader.fields();
        loader.review_coverage();
        let source = loader.definition.open_source(fields.clone())?;
        let checkpoints = server::transaction(|| catalog::checkpoints(loader.pipeline));
        Ok(Self { source, fields, checkpoints, pending: None, ends: HashMap::new(), is_stale: false })
    }

    /// What keeps single files or partitions from being read.
    pub fn trouble(&self) -> Option<Trouble> {
        self.source.trouble()
    }

    pub fn check_columns(&mut self, loader: &Loader) {
        self.is_stale |= loader.fields() != self.fields;
    }

    pub fn store_ends(&mut self, pipeline: i64) {
        self.ends.extend(self.source.take_ends());
        if !self.ends.is_empty() && server::transaction(catalog::is_upgraded) {
            server::transaction(|| catalog::store_ends(pipeline, &self.ends));
            self.ends.clear();
        }
    }

    /// Loads the next batch, if there is one, and returns how long to sleep.
    pub fn advance(&mut self, loader: &mut Loader) -> Result<Duration, Trouble> {
        let (batch, inputs) = match self.pending.take() {
            Some(pending) => pending,
            None => match self.source.poll(&self.checkpoints)? {
                Polled::Nothing => return Ok(self.source.pause()),
                Polled::Checkpoints(moved) => {
                    let progress = |(source, checkpoint)| Progress { source, checkpoint, counts: Counts::default() };
                    let progress: Vec<_> = moved.into_iter().map(progress).collect();
                    server::transaction(|| catalog::advance(loader.pipeline, &self.checkpoints, &progress));
                    self.committed(progress);
                    self.source.committed(&self.checkpoints);
                    return Ok(Duration::ZERO);
                }
                Polled::Batch(batch) => {
                    let all = transform::load_order(&batch, &loader.definition);
                    (batch, all)
                }
            },
        };
        let mut inputs: Vec<_> = inputs.into_iter().map(|index| Input::new(&batch, index)).collect();
        let (pipeline, mut start) = (loader.pipeline, 0);
        while start < inputs.len() && !self.is_stale {
            worker::report_activity(Some(WRITING));
            let request = Request { inputs: &inputs[start..], fields: &self.fields, is_replay: false };
            let record = |outcomes: &[Outcome]| {
                let progress = progress(&batch, request.inputs, outcomes);
                catalog::advance(pipeline, &self.checkpoints, &progress);
                progress
            };
            match loader.load(&request, record) {
                Ok(Loaded::Committed(count, progress)) => {
                    counters::add(Counter::PipelineMessagesProcessed, count as u64);
                    self.committed(progress);
                    start += count;
                }
                Ok(Loaded::Blocked(trouble)) => {
                    let Input { source, index, .. } = inputs[start];
                    self.source.block(source, trouble);
                    inputs.retain(|input| input.index < index || input.source != source);
                }
                Ok(Loaded::Stale) => self.is_stale = true,
                Err(trouble) => {
                    let rest = inputs[start..].iter().map(|input| input.index).collect();
                    self.pending = Some((batch, rest));
                    return Err(trouble);
                }
            }
        }
        self.source.committed(&self.checkpoints);
        Ok(Duration::ZERO)
    }

    fn committed(&mut self, progress: Vec<Progress>) {
        self.checkpoints.extend(progress.into_iter().map(|progress| (progress.source, progress.checkpoint)));
    }
}

/// Sums up the outcomes by origin.
fn progress(batch: &Batch, inputs: &[Input], outcomes: &[Outcome]) -> Vec<Progress> {
    let mut origins = vec![(0, Counts::default()); batch.origins().len()];
    for (input, outcome) in inputs.iter().zip(outcomes) {
        let (last, counts) = &mut origins[batch.message(input.index).origin_index];
        *last = input.index;
        counts.messages += 1;
        counts.bytes += input.bytes().map_or(0, <[u8]>::len);
        match outcome {
            Ok(rows) => counts.rows += rows.len(),
            Err(_) => counts.rejected += 1,
        }
    }
    let touched = batch.origins().iter().zip(origins).filter(|(_, (_, counts))| counts.messages > 0);
    touched
        .map(|(origin, (last, counts))| Progress {
            source: origin.name.clone(),
            checkpoint: batch.checkpoint(last),
            counts,
        })
        .collect()
}
