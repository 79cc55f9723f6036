//! Applies change events so that the result does not depend on the order of their arrival.
//!
//! For each key and column, the newest change wins. An older one is dropped, except for TOASTed values that the newer ones
//! lacked. A change that needs a row which is not there yet becomes a dead letter, and is replayed when the row arrives.

mod ambiguous_null;
mod key_change;
pub(super) mod lookup;
mod truncate;

pub use ambiguous_null::OnAmbiguousNull;
pub use truncate::OnTruncate;

use super::{Changes, Target};
use crate::pipelines::change_state::{Entries, KeyState, RowVersions, StreamState};
use crate::pipelines::dead_letters;
use crate::pipelines::message::{LoadError, NO_DATA, SNAPSHOT_TOO_OLD};
use crate::pipelines::sys::row_feed::{Cell, Evaluator};
use ambiguous_null::{LARGE_BYTES, LargeValues};
use key_change::KeyChanges;
use orochi_formats::change::Version;
use std::collections::HashSet;
use std::ops::Range;

/// Of the dead letters that wait for one row, only so many are replayed automatically.
const MAX_WAITING: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Create,
    Update,
    Delete,
    Tombstone,
    Truncate,
}

/// What the message of an upserted or deleted row says about it.
#[derive(Clone)]
pub struct Event {
    pub op: Op,
    pub version: Version,
    /// Identifies the source table.
    pub table: Option<u32>,
    /// Whether it is known to be one half of a key change.
    pub is_key_change: bool,
    /// The columns whose values were placeholders.
    pub unavailable: Vec<usize>,
    /// The columns whose NULL may be a placeholder.
    pub doubtful: Vec<usize>,
}

impl Event {
    pub fn may_be_partial(&self) -> bool {
        !self.unavailable.is_empty() || !self.doubtful.is_empty()
    }
}

#[derive(Clone, Copy)]
pub struct Policy {
    pub pipeline: i64,
    /// False to apply changes as they arrive, without stored state.
    pub is_ordered: bool,
    pub is_replay: bool,
    pub on_truncate: OnTruncate,
    pub on_ambiguous_null: OnAmbiguousNull,
}

impl Policy {
    fn storage(self) -> Option<i64> {
        self.is_ordered.then_some(self.pipeline)
    }

    fn is_late(self, version: &Version, applied: Option<&Version>) -> bool {
        self.is_ordered && applied.is_some_and(|applied| version.precedes(applied, self.is_replay))
    }

    /// Whether a change is neither older than another nor a duplicate of it.
    fn supersedes(self, version: &Version, applied: Option<&Version>) -> bool {
        !self.is_late(version, applied) && !applied.is_some_and(|applied| version.has_position_of(applied))
    }
}

#[derive(Default)]
pub struct Report {
    /// By row.
    pub rejected: Vec<(usize, Box<LoadError>)>,
    /// The positions of dead letters that can now be replayed.
    pub unblocked: Vec<i64>,
}

/// `execute` writes rows in order. After an error, the subtransaction must be rolled back.
pub fn apply(changes: &Changes, rows: Range<usize>, policy: Policy, execute: &dyn Fn(&Changes)) -> Report {
    let (mut report, mut streams) = (Report::default(), Entries::<StreamState>::new(policy.storage()));
    let (stream, is_truncate) = (streams.get(&[]), |row: &usize| changes.is_truncate(*row));
    let mut last_truncate = None;
    for run in Vec::from_iter(rows).chunk_by(|a, b| !is_truncate(a) && !is_truncate(b)) {
        let first = &changes.events[run[0]];
        if !policy.is_replay {
            stream.first.get_or_insert_with(|| first.version.clone());
        }
        if first.op == Op::Truncate {
            match truncate::apply(changes.target, first, policy, stream) {
                Ok(()) => last_truncate = Some(run[0]),
                Err(error) => report.rejected.push((run[0], error)),
            }
            continue;
        }
        for table in run.iter().filter_map(|row| changes.events[*row].table) {
            if stream.tables.len() < 2 && !stream.tables.contains(&table) {
                stream.tables.push(table);
            }
        }
        let (keys, mut states) = (lookup::keys(changes, run), Entries::new(policy.storage()));
        states.prefetch(keys.iter().map(Vec::as_slice));
        let has_placeholders = |(row, key): &(&usize, &Vec<u8>)| {
            let state: &KeyState = states.get(key);
            changes.events[**row].may_be_partial() || !state.versions.inherited.is_empty()
        };
        let partial = Vec::from_iter(run.iter().zip(&keys).filter(has_placeholders).map(|(row, _)| *row));
        let mut sequencer = Sequencer {
            changes,
            policy,
            stream,
            execute,
            key_changes: KeyChanges::new(changes, run, &keys, policy),
            existing: lookup::existing(changes, &partial, "true"),
            large_values: LargeValues::find(changes, run),
            pending: Changes::new(changes.target),
            pending_keys: HashSet::new(),
            evaluator: Evaluator::new(0),
            unblocked: &mut report.unblocked,
        };
        for (&row, key) in run.iter().zip(&keys) {
            report.rejected.extend(sequencer.add(row, key, states.get(key)).err().map(|error| (row, error)));
        }
        sequencer.flush();
        sequencer.key_changes.store();
        states.store();
    }
    if let Some(row) = last_truncate {
        // Older dead letters no longer need their rows. Those of this batch are not stored yet.
        report.unblocked.extend(dead_letters::blocked(policy.pipeline));
        report.unblocked.extend(changes.events[..row].iter().map(|event| event.version.offset));
    }
    streams.store();
    report
}

/// Decides what each event of a run without TRUNCATE does to the target.
struct Sequencer<'a> {
    changes: &'a Changes<'a>,
    policy: Policy,
    stream: &'a StreamState,
    execute: &'a dyn Fn(&Changes),
    key_changes: KeyChanges<'a>,
    /// Of the keys that have had placeholders, those with a row once `pending` is written.
    existing: HashSet<Vec<u8>>,
    large_values: LargeValues,
    pending: Changes<'a>,
    pending_keys: HashSet<&'a [u8]>,
    evaluator: Evaluator,
    unblocked: &'a mut Vec<i64>,
}

type Decision = Result<(), Box<LoadError>>;

impl<'a> Sequencer<'a> {
    fn add(&mut self, row: usize, key: &'a [u8], state: &mut KeyState) -> Decision {
        let (Event { op, version, .. }, policy) = (&self.changes.events[row], self.policy);
        let follows_delete = state.tombstones.extract_if(.., |origin| *origin == version.origin).count() > 0;
        state.tombstones.extend((*op == Op::Delete).then_some(version.origin));
        if *op == Op::Tombstone && follows_delete || policy.is_late(version, self.stream.truncated.as_ref()) {
            return Ok(());
        }
        if state.versions.latest.is_none() && policy.is_late(version, self.stream.horizon.as_ref()) {
            return Err(expired());
        }
        match (self.changes.is_delete(row), policy.is_late(version, state.versions.latest.as_ref())) {
            (true, true) => return Ok(()),
            (false, true) => return self.backfill(row, key, state),
            (true, false) => self.delete(row, key, state)?,
            (false, false) => self.upsert(row, key, state)?,
        }
        state.is_deferred = false;
        self.unblocked.append(&mut state.waiting);
        Ok(())
    }

    fn upsert(&mut self, row: usize, key: &'a [u8], state: &mut KeyState) -> Decision {
        let (event, target) = (&self.changes.events[row], self.changes.target);
        let exists = self.existing.contains(key);
        let is_duplicate = exists && !self.policy.supersedes(&event.version, state.versions.latest.as_ref());
        let kept = match event.op {
            Op::Create if is_duplicate => event.doubtful.clone(),
            Op::Create => self.key_changes.large_values(event).inspect_err(|_| state.is_deferred = true)?,
            _ => {
                Vec::from_iter(event.doubtful.iter().copied().filter(|column| self.large_values.contains(key, *column)))
            }
        };
        if let Some(column) =
            kept.first().filter(|_| !is_duplicate && self.policy.on_ambiguous_null == OnAmbiguousNull::Reject)
        {
            state.is_deferred |= !exists;
            return Err(ambiguous_null::rejected(target, *column));
        }
        let (omitted, mut handed_over, mut inherited) =
            ([&event.unavailable[..], &kept].concat(), Vec::new(), Vec::new());
        if event.op == Op::Create && !is_duplicate {
            handed_over = self.key_changes.take(event, &omitted).inspect_err(|_| state.is_deferred = true)?;
        } else if let Some(column) =
            event.unavailable.first().or(event.doubtful.first().filter(|_| state.is_deferred)).filter(|_| !exists)
        {
            state.is_deferred = true;
            wait(&mut state.waiting, event);
            return Err(unavailable(target, *column));
        } else {
            let names = omitted.iter().map(|column| &target.columns[*column].name);
            let version = |name| state.versions.of_column(name).or(self.stream.horizon.as_ref()).cloned();
            inherited.extend(names.map(|name| (name.clone(), version(name))));
        }
        let is_written = |column: &usize| !kept.contains(column);
        self.emit(row, key, &Vec::from_iter(self.changes.present(row).into_iter().filter(is_written)), &handed_over);
        let nulled = event.doubtful.iter().filter(|column| event.op == Op::Update && is_written(column));
        state.nulled = nulled.map(|column| target.columns[*column].name.clone()).collect();
        self.existing.insert(key.into());
        state.versions = RowVersions { latest: Some(event.version.clone()), inherited };
        Ok(())
    }

    /// Takes from a late change the values for which all newer ones had placeholders.
    fn backfill(&mut self, row: usize, key: &'a [u8], state: &mut KeyState) -> Decision {
        let (changes, policy) = (self.changes, self.policy);
        let (event, target) = (&changes.events[row], changes.target);
        let is_present = |column: &usize| changes.rows.cells(row)[*column] != Cell::Missing;
        let newer_columns = |than: &RowVersions| {
            Vec::from_iter((0..target.columns.len()).filter(|column| {
                (is_present(column) || event.op == Op::Create && event.unavailable.contains(column))
                    && policy.supersedes(&event.version, than.of_column(&target.columns[*column].name))
            }))
        };
        if let Some((delete, before)) = state.moved.as_deref()
            && policy.is_late(&event.version, Some(delete))
        {
            return self.key_changes.invalidate(delete, &newer_columns(before));
        }
        let is_large = |column: &usize| changes.rows.value_bytes(row, *column) >= LARGE_BYTES;
        if let Some(column) = (0..target.columns.len())
            .filter(is_large)
            .find(|column| state.nulled.contains(&target.columns[*column].name))
        {
            return Err(ambiguous_null::rejected(target, column)
                .with_detail("A newer change with that NULL arrived first. Snapshot the row again."));
        }
        let columns = if self.existing.contains(key) { newer_columns(&state.versions) } else { Vec::new() };
        if !columns.is_empty() {
            let (present, absent): (Vec<_>, Vec<_>) = columns.iter().copied().partition(is_present);
            let handed_over = self.key_changes.take(event, &absent)?;
            self.emit(row, key, &[&present[..], &target.key].concat(), &handed_over);
            for (name, version) in &mut state.versions.inherited {
                if columns.iter().any(|column| target.columns[*column].name == *name) {
                    *version = Some(event.version.clone());
                }
            }
        }
        Ok(())
    }

    fn delete(&mut self, row: usize, key: &'a [u8], state: &mut KeyState) -> Decision {
        let event = &self.changes.events[row];
        let is_key_change = self.key_changes.needs_old_row(event);
        if is_key_change || self.key_changes.may_need_old_row(row) {
            if self.pending_keys.contains(key) {
                self.flush();
            }
            if self.key_changes.save(row, is_key_change, self.unblocked) {
                state.moved = Some(Box::new((event.version.clone(), state.versions.clone())));
            } else if is_key_change && state.is_deferred {
                wait(&mut state.waiting, event);
                return Err(LoadError::rejected(
                    NO_DATA,
                    "the key of a row is changed whose earlier change is a dead letter",
                ));
            }
        }
        self.emit(row, key, &self.changes.target.key, &[]);
        self.existing.remove(key);
        state.nulled.clear();
        // A tombstone has no source position, so the previous change's says more.
        let previous = state.versions.latest.take().filter(|latest| event.op == Op::Tombstone && latest.has_position());
        state.versions =
            RowVersions { latest: previous.or_else(|| Some(event.version.clone())), inherited: Vec::new() };
        Ok(())
    }

    /// Queues a change with some columns of `row`, and others from text.
    fn emit(&mut self, row: usize, key: &'a [u8], columns: &[usize], texts: &[(usize, Option<String>)]) {
        let queued = self.pending.push(self.changes.is_delete(row));
        self.pending_keys.insert(key);
        columns.iter().for_each(|column| self.pending.rows.set(queued, *column, self.changes.rows.get(row, *column)));
        for (column, text) in texts {
            self.evaluator.reset();
            lookup::with_canonical_text(|| {
                let value = self.evaluator.convert(&self.changes.target.columns[*column].kind, text.as_deref());
                self.pending.rows.set(queued, *column, value);
            });
        }
        self.large_values.update(key, &self.pending, queued);
    }

    fn flush(&mut self) {
        (self.execute)(&self.pending);
        self.pending.truncate(0);
        self.pending_keys.clear();
    }
}

fn wait(waiting: &mut Vec<i64>, event: &Event) {
    if waiting.len() >= MAX_WAITING {
        waiting.remove(0);
    }
    waiting.push(event.version.offset);
}

fn unavailable(target: &Target, column: usize) -> Box<LoadError> {
    let name = &target.columns[column].name;
    LoadError::rejected(
        NO_DATA,
        format!("column \"{name}\": the event omits an unchanged TOAST value, and the previous row is not available"),
    )
    .with_detail(
        "Unless that row still arrives, set REPLICA IDENTITY FULL on the source table and update or snapshot the row.",
    )
}

fn expired() -> Box<LoadError> {
    LoadError::rejected(
        SNAPSHOT_TOO_OLD,
        "the change is older than option \"order_window\", so a newer one may have been applied",
    )
    .with_detail("To apply it anyway, set option \"order\" to \"arrival\" and replay it.")
}
