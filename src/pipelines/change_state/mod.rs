//! What a pipeline stores to order a change stream. It commits with the rows; docs/format.md describes the encoding.

mod entries;
mod expiry;

pub use entries::{ArrivalClock, Handover, KeyHistory, KeyState, RowVersions, StreamState};
pub use expiry::{Expiry, window};

use super::catalog;
use crate::pg::error::{OrRaise, OrochiError};
use orochi_formats::change::origin_id;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// The first byte of a value.
const FORMAT: u8 = 1;
const PAGE_ROWS: i32 = 10_000;

/// A kind of entry. One that equals its default is not stored.
pub trait Entry: Default + PartialEq + Serialize + DeserializeOwned {
    /// The first byte of its keys.
    const PREFIX: u8;

    /// The file or partition whose seek discards it.
    fn origin(&self) -> Option<i32> {
        None
    }
}

fn stored_key<T: Entry>(key: &[u8]) -> Vec<u8> {
    [&[T::PREFIX], key].concat()
}

fn corrupt() -> OrochiError {
    OrochiError::Internal("the stored order of the change stream is unreadable: seek the pipeline to reset it".into())
}

fn decode<T: Entry>(value: &[u8]) -> T {
    value.strip_prefix(&[FORMAT]).and_then(|value| postcard::from_bytes(value).ok()).ok_or_else(corrupt).or_raise()
}

fn pairs(query: &str, arguments: &[pgrx::datum::DatumWithOid]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let _scratch = crate::pg::memory::ScratchContext::enter();
    catalog::query(query, arguments, |row| (row.value(1), row.value(2)))
}

/// A write-back cache of the entries of one kind.
pub struct Entries<T> {
    /// `None` if nothing is stored.
    pipeline: Option<i64>,
    /// Each with its stored value, which is empty if there is none.
    cached: BTreeMap<Vec<u8>, (T, Vec<u8>)>,
}

impl<T: Entry> Entries<T> {
    pub fn new(pipeline: Option<i64>) -> Self {
        Self { pipeline, cached: BTreeMap::new() }
    }

    pub fn prefetch<'a>(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut wanted = Vec::new();
        for key in keys {
            if !self.cached.contains_key(key) {
                self.cached.insert(key.into(), Default::default());
                wanted.push(stored_key::<T>(key));
            }
        }
        // LIMIT forces index lookups, whatever the statistics of this fast-changing table say.
        let query = "SELECT k, s.value FROM unnest($2) k,
            LATERAL (SELECT value FROM orochi_internal.pipeline_change_state WHERE pipeline_id = $1 AND key = k LIMIT 1) s";
        if self.pipeline.is_some() && !wanted.is_empty() {
            let found = pairs(query, &[self.pipeline.into(), wanted.into()]);
            self.cached.extend(found.into_iter().map(|(key, value)| (key[1..].into(), (decode(&value), value))));
        }
    }

    pub fn get(&mut self, key: &[u8]) -> &mut T {
        self.prefetch([key]);
        &mut self.cached.entry(key.into()).or_default().0
    }

    /// Writes the entries that have changed.
    pub fn store(self) {
        let Some(pipeline) = self.pipeline else { return };
        let (mut keys, mut values, mut origins, mut removed) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for (key, (entry, stored)) in self.cached {
            let mut value = vec![FORMAT];
            postcard::to_extend(&entry, &mut value).map_err(|_| corrupt()).or_raise();
            if entry == T::default() {
                removed.extend((!stored.is_empty()).then(|| stored_key::<T>(&key)));
            } else if value != stored {
                keys.push(stored_key::<T>(&key));
                values.push(value);
                origins.push(entry.origin());
            }
        }
        let statement = "INSERT INTO orochi_internal.pipeline_change_state (pipeline_id, key, value, origin) SELECT $1, * FROM unnest($2, $3, $4)
            ON CONFLICT (pipeline_id, key) DO UPDATE SET value = excluded.value, origin = excluded.origin, updated_at = now()";
        if !keys.is_empty() {
            catalog::execute(statement, &[pipeline.into(), keys.into(), values.into(), origins.into()]);
        }
        remove(pipeline, removed);
    }
}

fn remove(pipeline: i64, keys: Vec<Vec<u8>>) {
    if !keys.is_empty() {
        let _scratch = crate::pg::memory::ScratchContext::enter();
        let statement = "DELETE FROM orochi_internal.pipeline_change_state WHERE pipeline_id = $1 AND key = ANY ($2)";
        catalog::execute(statement, &[pipeline.into(), keys.into()]);
    }
}

/// Visits all stored entries of a kind, and deletes those for which `keep` is false.
pub fn retain<T: Entry>(pipeline: i64, mut keep: impl FnMut(&[u8], T) -> bool) {
    let query = "SELECT key, value FROM orochi_internal.pipeline_change_state WHERE pipeline_id = $1 AND key > $2 AND key < $3 ORDER BY key LIMIT $4";
    let mut cursor = Some(vec![T::PREFIX]);
    while let Some(after) = cursor {
        let mut page = pairs(query, &[pipeline.into(), after.into(), vec![T::PREFIX + 1].into(), PAGE_ROWS.into()]);
        cursor = page.last().map(|(key, _)| key.clone());
        page.retain(|(key, value)| !keep(&key[1..], decode(value)));
        remove(pipeline, page.into_iter().map(|(key, _)| key).collect());
    }
}

/// Forgets the changes from one file or partition, or everything, so that they are applied again.
pub fn reset(pipeline: i64, source: Option<&str>) {
    if catalog::has_change_state() {
        let statement =
            "DELETE FROM orochi_internal.pipeline_change_state WHERE pipeline_id = $1 AND ($2 IS NULL OR origin = $2)";
        catalog::execute(statement, &[pipeline.into(), source.map(origin_id).into()]);
    }
}
