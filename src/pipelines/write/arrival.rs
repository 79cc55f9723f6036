//! Keeps a replayed upsert or delete from overwriting newer changes, where messages have no source positions.
//!
//! Each message has a *stamp*: a time in microseconds that grows strictly in the order of loading. A dead letter keeps its
//! stamp as `rejected_at`. While the pipeline has letters, it records the stamps of each key's last delete and of each
//! column's last assignment. A replay then writes only what would remain if the letter had been loaded in its turn.

use super::ordered::lookup;
use super::{Changes, Target};
use crate::pipelines::catalog;
use crate::pipelines::change_state::{self, ArrivalClock, Entries, KeyHistory};
use crate::pipelines::message::{Input, LoadError, Outcome, SNAPSHOT_TOO_OLD};
use pgrx::prelude::TimestampWithTimeZone;
use xxhash_rust::xxh3::xxh3_64;

/// The order of one transaction's messages.
pub struct ArrivalOrder<'a> {
    pipeline: i64,
    inputs: &'a [Input<'a>],
    /// The stored clock, or a new one if nothing is being recorded.
    clock: ArrivalClock,
    is_stored: bool,
    has_letters: bool,
}

/// What is left to write of a replayed row.
enum Remainder {
    Nothing,
    Columns(Vec<usize>),
}

impl<'a> ArrivalOrder<'a> {
    pub fn read(pipeline: i64, inputs: &'a [Input<'a>]) -> Self {
        let query = "SELECT clock_timestamp(),
            EXISTS (SELECT FROM orochi_internal.pipeline_dead_letter WHERE pipeline_id = $1 AND replay IS DISTINCT FROM 'impossible')";
        let found = catalog::query(query, &[pipeline.into()], |row| {
            (row.get::<TimestampWithTimeZone>(1).map_or(0, i64::from), row.value::<bool>(2))
        });
        let (now, has_letters) = found.first().copied().unwrap_or_default();
        let mut clock = Entries::<ArrivalClock>::new(Some(pipeline)).get(&[]).clone();
        let is_stored = clock != ArrivalClock::default();
        clock.next = clock.next.max(now);
        Self { pipeline, inputs, clock, is_stored, has_letters }
    }

    /// Records that all messages so far were loaded in insert mode.
    pub fn follow_inserts(pipeline: i64) {
        store_clock(pipeline, ArrivalClock { follows_inserts: true, ..ArrivalClock::default() });
    }

    pub fn stamp(&self, message: usize) -> i64 {
        self.inputs[message].letter.map_or(self.clock.next + message as i64, |letter| letter.rejected_at)
    }

    fn is_needed(&self, outcomes: &[Outcome]) -> bool {
        self.has_letters || outcomes.iter().any(Result::is_err)
    }

    /// Starts recording, or starts again if the key has changed. Without a target, the key is taken to be the same.
    fn start(&mut self, target: Option<&Target>) {
        let key = target.map(|target| Vec::from_iter(target.key.iter().map(|column| column_id(target, *column))));
        if self.clock.key.is_some() && key.is_some() && self.clock.key != key {
            change_state::reset(self.pipeline, None);
            self.clock = ArrivalClock { next: self.clock.next, ..ArrivalClock::default() };
        }
        self.clock.key = key.or(self.clock.key.take());
        if self.clock.since.is_none() {
            // Without a loaded row, nothing has been missed.
            let query = "SELECT FROM orochi_internal.pipeline_checkpoint WHERE pipeline_id = $1 AND rows > 0 LIMIT 1";
            let has_rows = !catalog::query(query, &[self.pipeline.into()], |_| ()).is_empty();
            self.clock.since = Some(if has_rows { self.clock.next } else { i64::MIN });
        }
    }

    /// Removes from replayed changes what newer ones have replaced. The letters must be in the order of their stamps.
    pub fn trim<'c>(&mut self, changes: &Changes<'c>, outcomes: &mut [Outcome]) -> Changes<'c> {
        self.start(Some(changes.target));
        let keys = lookup::normalized_keys(changes, &Vec::from_iter(0..changes.rows.len()));
        let mut histories = Entries::<KeyHistory>::new(Some(self.pipeline));
        histories.prefetch(keys.iter().map(Vec::as_slice));
        let mut trimmed = Changes::new(changes.target);
        for (message, outcome) in outcomes.iter_mut().enumerate() {
            let Ok(rows) = outcome.clone() else { continue };
            let first = trimmed.rows.len();
            let remainders: Result<Vec<_>, _> =
                rows.clone().map(|row| self.remainder(message, changes, row, histories.get(&keys[row]))).collect();
            *outcome = remainders.map(|remainders| {
                for (row, remainder) in rows.zip(remainders) {
                    let Remainder::Columns(columns) = remainder else { continue };
                    let copy = trimmed.push(changes.is_delete(row));
                    for column in columns {
                        trimmed.rows.set(copy, column, changes.rows.get(row, column));
                    }
                    trimmed.events.push(changes.events[row].clone());
                }
                first..trimmed.rows.len()
            });
        }
        trimmed
    }

    fn remainder(
        &self,
        message: usize,
        changes: &Changes,
        row: usize,
        history: &KeyHistory,
    ) -> Result<Remainder, Box<LoadError>> {
        let target = changes.target;
        let stamp = self.stamp(message);
        // Inserts cannot have changed a row that already existed.
        let met_its_row =
            self.clock.follows_inserts && self.inputs[message].letter.is_some_and(|letter| letter.is_duplicate);
        if Some(stamp) < self.clock.since && !met_its_row {
            return Err(refusal("the letter is older than the recorded changes, so it could overwrite a newer one"));
        }
        if history.deleted > Some(stamp) {
            return Ok(Remainder::Nothing);
        }
        let newer = Vec::from_iter(history.assigned.iter().filter(|(_, at)| **at > stamp).map(|(id, _)| *id));
        let mut columns = changes.present(row);
        if newer.is_empty() {
            return Ok(Remainder::Columns(columns));
        }
        let replaced =
            Vec::from_iter((0..target.columns.len()).filter(|column| newer.contains(&column_id(target, *column))));
        if changes.is_delete(row) {
            if replaced.len() < target.columns.len() {
                return Err(refusal("a newer change has written some columns of the row that the letter deletes"));
            }
            return Ok(Remainder::Nothing);
        }
        columns.retain(|column| target.key.contains(column) || !replaced.contains(column));
        if columns.len() == target.key.len() {
            Ok(Remainder::Nothing)
        } else if replaced.len() < newer.len() {
            Err(refusal("a newer change of the row has written a column that was renamed or dropped since"))
        } else {
            Ok(Remainder::Columns(columns))
        }
    }

    /// Records the changes that have been written.
    pub fn record(&mut self, changes: &Changes, outcomes: &[Outcome]) {
        if !self.is_needed(outcomes) {
            return;
        }
        let target = changes.target;
        self.start(Some(target));
        let mut rows = Vec::new();
        let mut stamps = Vec::new();
        for (message, outcome) in outcomes.iter().enumerate() {
            rows.extend(outcome.clone().unwrap_or_default());
            stamps.resize(rows.len(), self.stamp(message));
        }
        let keys = lookup::normalized_keys(changes, &rows);
        let mut histories = Entries::<KeyHistory>::new(Some(self.pipeline));
        histories.prefetch(keys.iter().map(Vec::as_slice));
        let ids = Vec::from_iter((0..target.columns.len()).map(|column| column_id(target, column)));
        for ((row, stamp), key) in rows.into_iter().zip(stamps).zip(&keys) {
            let history = histories.get(key);
            if changes.is_delete(row) {
                history.deleted = Some(stamp);
                history.assigned.clear();
                continue;
            }
            for column in changes.present(row) {
                let assigned = history.assigned.entry(ids[column]).or_insert(stamp);
                *assigned = stamp.max(*assigned);
            }
        }
        histories.store();
    }

    /// Advances the clock past the messages, or discards the records if no letter needs them.
    pub fn finish(mut self, outcomes: &[Outcome]) {
        if self.is_needed(outcomes) {
            self.start(None);
            self.clock.next += outcomes.len() as i64;
            store_clock(self.pipeline, self.clock);
        } else if self.is_stored {
            change_state::reset(self.pipeline, None);
        }
    }
}

fn store_clock(pipeline: i64, clock: ArrivalClock) {
    let mut clocks = Entries::<ArrivalClock>::new(Some(pipeline));
    *clocks.get(&[]) = clock;
    clocks.store();
}

/// By name, since a restore changes the numbers of columns.
fn column_id(target: &Target, column: usize) -> u32 {
    xxh3_64(target.columns[column].name.as_bytes()) as u32
}

fn refusal(message: &str) -> Box<LoadError> {
    LoadError::rejected(SNAPSHOT_TOO_OLD, message)
        .with_detail("To apply it anyway, set option \"order\" to \"arrival\" and replay it.")
}
