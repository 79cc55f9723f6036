//! The backend on the lock node that holds the locks of another node's session, each once and at session level.

use super::fencing::{self, Grantor};
use super::lock::{Duration, Lock};
use super::timeout;
use crate::cluster::metadata::map;
use crate::pg::error::OrochiError;
use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// Session-level locks held for a session of another node, which outlast transactions.
    static GRANTED: RefCell<BTreeSet<Lock>> = const { RefCell::new(BTreeSet::new()) };
}

pub fn grant(grantor: Grantor, map_version: u64, lock: Lock, waits: bool, timeout: u32) -> Result<bool, OrochiError> {
    let map = map::awaited(map_version)?.filter(|map| Grantor::of(map) == grantor && map.me == grantor.node);
    let map = map.ok_or_else(|| grantor.changed())?;
    fencing::register_holder()?;
    timeout::with(timeout, || {
        fencing::await_grants(&map)?;
        let is_granted =
            GRANTED.with_borrow(|granted| granted.contains(&lock)) || lock.acquire_here(Duration::Session, waits);
        if is_granted {
            GRANTED.with_borrow_mut(|granted| granted.insert(lock));
            fencing::set_holder(Some(grantor));
        }
        Ok(is_granted)
    })
}

/// Ignores locks that are not held: a canceled request may or may not have been granted.
pub fn release(locks: &[Lock]) {
    for lock in locks {
        if GRANTED.with_borrow_mut(|granted| granted.remove(lock)) {
            lock.release_here(Duration::Session);
        }
    }
    if GRANTED.with_borrow(BTreeSet::is_empty) {
        fencing::set_holder(None);
    }
}
