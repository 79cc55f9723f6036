//! Draws values in batches once a query has needed many from another node.
//!
//! Unused values are returned before any other query runs. They leave a gap only after an error, or if another session has drawn meanwhile.

use super::counter;
use crate::cluster::session;
use crate::pg::access::sequence;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

/// A query draws this many values one by one.
const UNBATCHED: usize = 32;
const MAX_BATCH: usize = 4096;

#[derive(Default)]
struct Batch {
    used: usize,
    unused: VecDeque<i64>,
}

thread_local! {
    static BATCHES: RefCell<BTreeMap<u32, Batch>> = const { RefCell::new(BTreeMap::new()) };
}

pub fn next_value(sequence: Oid) -> Result<i64, OrochiError> {
    let mut batch = BATCHES.with_borrow_mut(|all| all.remove(&sequence.to_u32())).unwrap_or_default();
    if batch.unused.is_empty() {
        session::watch_subtransactions();
        let count = if batch.used < UNBATCHED { 1 } else { MAX_BATCH.min(batch.used / 2) };
        batch.unused = counter::draw(sequence, count)?.into();
    }
    let value = batch.unused.pop_front();
    batch.used += 1;
    BATCHES.with_borrow_mut(|all| all.insert(sequence.to_u32(), batch));
    value.ok_or_else(|| OrochiError::Internal("a sequence's home returned no value".into()))
}

/// Raises nothing.
pub fn is_active() -> bool {
    BATCHES.try_with(|all| !all.borrow().is_empty()).unwrap_or_default()
}

/// After an error. Raises nothing.
pub fn abandon() {
    if is_active() {
        BATCHES.take();
    }
}

pub fn release() -> Result<(), OrochiError> {
    for (oid, Batch { unused, .. }) in BATCHES.take() {
        let (Some(&last), Some(parameters)) = (unused.back(), sequence::parameters(oid.into())) else { continue };
        counter::rewind(oid.into(), last, before_last_run(&unused, last, parameters.increment))?;
    }
    Ok(())
}

/// The value before the consecutive ones that end in `last`. Other sessions own the values in earlier gaps.
fn before_last_run(values: &VecDeque<i64>, last: i64, increment: i64) -> i64 {
    let mut expected = last;
    for value in values.iter().rev() {
        match expected.checked_sub(increment) {
            Some(previous) if *value == expected => expected = previous,
            _ => break,
        }
    }
    expected
}
