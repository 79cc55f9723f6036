//! Carries TOASTed values across a change of the primary key.
//!
//! Debezium sends a delete and a create with the same source position, often to different partitions. The create has
//! placeholders, so the old row is saved before it is deleted.

use super::{Changes, Decision, Event, LARGE_BYTES, Op, Policy, lookup, unavailable, wait};
use crate::pipelines::change_state::{Entries, Handover};
use crate::pipelines::message::{LoadError, NO_DATA};
use orochi_formats::change::Version;
use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};

pub struct KeyChanges<'a> {
    changes: &'a Changes<'a>,
    /// By pair ID, and for the last delete of each origin by that origin's ID.
    handovers: Entries<Handover>,
    /// For the pair IDs of creates among the rows, whether the old row is needed.
    creates: HashMap<Vec<u8>, bool>,
    /// Pair IDs that the deletes of several keys share.
    ambiguous: HashSet<Vec<u8>>,
    last_rows: HashMap<i32, usize>,
    saved_columns: OnceCell<Vec<usize>>,
}

impl<'a> KeyChanges<'a> {
    pub fn new(changes: &'a Changes<'a>, rows: &[usize], keys: &[Vec<u8>], policy: Policy) -> Self {
        let (mut creates, mut deletes, mut ambiguous, mut last_rows) =
            (HashMap::new(), HashMap::new(), HashSet::new(), HashMap::new());
        for (&row, key) in rows.iter().zip(keys) {
            let event @ Event { op, version, is_key_change, .. } = &changes.events[row];
            match op {
                Op::Tombstone => continue,
                Op::Create if *is_key_change || event.may_be_partial() => {
                    *creates.entry(version.pair_id()).or_default() |= event.may_be_partial()
                }
                Op::Delete if *deletes.entry(version.pair_id()).or_insert(key) != key => {
                    _ = ambiguous.insert(version.pair_id())
                }
                _ => {}
            }
            last_rows.insert(version.origin, row);
        }
        let mut handovers = Entries::new(policy.storage());
        handovers.prefetch(creates.keys().chain(deletes.keys()).map(Vec::as_slice));
        Self { changes, handovers, creates, ambiguous, last_rows, saved_columns: OnceCell::new() }
    }

    /// Whether a delete belongs to a key change whose create has placeholders, or has not been seen.
    pub fn needs_old_row(&mut self, delete: &Event) -> bool {
        let id = delete.version.pair_id();
        delete.op == Op::Delete
            && (self.creates.get(&id).copied().unwrap_or(delete.is_key_change)
                || !self.handovers.get(&id).waiting.is_empty())
    }

    /// Without Kafka headers, only the next event shows whether a delete starts a key change.
    pub fn may_need_old_row(&self, row: usize) -> bool {
        let version = &self.changes.events[row].version;
        version.has_position() && self.last_rows.get(&version.origin) == Some(&row)
    }

    /// Saves the target's row with the key of a delete. False if there is nothing to save.
    pub fn save(&mut self, row: usize, is_needed: bool, unblocked: &mut Vec<i64>) -> bool {
        let version = &self.changes.events[row].version;
        let (id, columns) =
            (version.pair_id(), self.saved_columns.get_or_init(|| lookup::readable_columns(self.changes.target)));
        if columns.is_empty() || self.ambiguous.contains(&id) {
            return false;
        }
        let Some(values) = lookup::values(self.changes, row, columns) else { return false };
        let origin = version.origin.to_be_bytes();
        let handover = self.handovers.get(if is_needed { &id } else { &origin });
        unblocked.append(&mut handover.waiting);
        *handover = Handover { pair_id: id, values, ..Handover::default() };
        true
    }

    fn find(&mut self, version: &Version) -> &mut Handover {
        let id = version.pair_id();
        let last_delete = self.handovers.get(&version.origin.to_be_bytes());
        if last_delete.pair_id == id {
            *self.handovers.get(&id) = std::mem::take(last_delete);
        }
        self.handovers.get(&id)
    }

    /// The columns in which a create has a doubtful NULL, and the old row had a large value.
    pub fn large_values(&mut self, create: &Event) -> Result<Vec<usize>, Box<LoadError>> {
        let Some(&first) = create.doubtful.first() else { return Ok(Vec::new()) };
        let (target, handover) = (self.changes.target, self.find(&create.version));
        if create.is_key_change && create.version.has_position() && handover.values.is_empty() {
            wait(&mut handover.waiting, create);
            return Err(unavailable(target, first));
        }
        let large =
            handover.values.iter().filter(|(_, text)| text.as_ref().is_some_and(|text| text.len() >= LARGE_BYTES));
        Ok(create
            .doubtful
            .iter()
            .copied()
            .filter(|column| large.clone().any(|value| value.0 == target.columns[*column].name))
            .collect())
    }

    /// The old row's values of some columns. The rest of it is discarded.
    pub fn take(&mut self, create: &Event, columns: &[usize]) -> Result<Vec<(usize, Option<String>)>, Box<LoadError>> {
        if columns.is_empty() && !create.is_key_change {
            return Ok(Vec::new());
        }
        let (target, handover) = (self.changes.target, self.find(&create.version));
        let mut found = Vec::new();
        for &column in columns {
            let Some((_, value)) = handover.values.iter().find(|value| value.0 == target.columns[column].name) else {
                wait(&mut handover.waiting, create);
                return Err(unavailable(target, column));
            };
            found.push((column, value.clone()));
        }
        handover.taken.extend(columns.iter().map(|column| target.columns[*column].name.clone()));
        (handover.pair_id, handover.values) = Default::default();
        Ok(found)
    }

    /// Handles a change of the old row that arrives after the row was saved.
    pub fn invalidate(&mut self, delete: &Version, columns: &[usize]) -> Decision {
        let (target, handover) = (self.changes.target, self.find(delete));
        let is_changed = |name: &String| columns.iter().any(|column| target.columns[*column].name == *name);
        handover.values.retain(|value| !is_changed(&value.0));
        let Some(name) = handover.taken.iter().find(|name| is_changed(name)) else { return Ok(()) };
        let message = format!(
            "column \"{name}\": the change arrived after the row's key had changed, so the new row has an older value"
        );
        Err(LoadError::rejected(NO_DATA, message).with_detail("Snapshot the row again."))
    }

    pub fn store(self) {
        self.handovers.store();
    }
}
