//! Changes the settings that Orochi manages.
//!
//! PostgreSQL ignores a reload while any configuration file has an error, and ALTER SYSTEM fails on a full disk. So the
//! running value can differ from the stored one for a long time.

use crate::pg::server::replication;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ManagedSettings {
    /// The settings whose stored value may not be the running one, with the last attempt to change them.
    pending: BTreeMap<&'static CStr, Option<(String, Instant)>>,
}

impl ManagedSettings {
    /// Makes the next [`Self::set`] store its value, even if that is the running one.
    pub fn distrust(&mut self, name: &'static CStr) {
        self.pending.insert(name, None);
    }

    pub fn is_pending(&self, name: &CStr) -> bool {
        self.pending.contains_key(name)
    }

    /// Meant to be repeated. Between transactions.
    pub fn set(&mut self, name: &'static CStr, value: &str) {
        match self.pending.get(name) {
            None if replication::setting(name) == value => return,
            Some(Some((last, at))) if last == value && at.elapsed() < RETRY_INTERVAL => return,
            _ => {}
        }
        self.pending.insert(name, Some((value.into(), Instant::now())));
        replication::configure(name, value);
        if replication::setting(name) == value {
            self.pending.remove(name);
        }
    }
}
