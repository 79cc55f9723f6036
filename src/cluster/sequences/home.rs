//! Single-counter sequences: every node has the definition, and one node, the *home*, has the counter.
//!
//! The label `node=2` names the home. It changes on all nodes in one transaction, under a lock that blocks `nextval`. The other copies are
//! *parked* at the end of their range, so a call that was not redirected to the home fails.

use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::access::sequence::{self, State};
use crate::pg::catalog::invalidation::Listener;
use crate::pg::catalog::label;
use crate::pg::pg_sys::Oid;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::CStr;

/// Labels both single-counter and interleaved sequences.
pub const PROVIDER: &CStr = c"orochi_sequence";

thread_local! {
    static HOMES: RefCell<BTreeMap<u32, Option<NodeId>>> = const { RefCell::new(BTreeMap::new()) };
}

static INVALIDATIONS: Listener = Listener::new(invalidate);

pub fn label(home: NodeId) -> String {
    format!("node={home}")
}

pub fn parse(label: &str) -> Option<NodeId> {
    label.strip_prefix("node=")?.parse().ok()
}

fn invalidate(relation: Oid) {
    HOMES.with_borrow_mut(|homes| match relation {
        Oid::INVALID => homes.clear(),
        _ => drop(homes.remove(&relation.to_u32())),
    });
}

/// The home of a single-counter sequence; `None` for any other relation. Cached until the sequence's next relation cache invalidation.
pub fn node_of(sequence: Oid) -> Option<NodeId> {
    if let Some(known) = HOMES.with_borrow(|homes| homes.get(&sequence.to_u32()).copied()) {
        return known;
    }

    let before = INVALIDATIONS.count();
    sequence::parameters(sequence)?;
    let home = label::get(sequence, 0, PROVIDER).as_deref().and_then(parse);
    if INVALIDATIONS.count() == before {
        HOMES.with_borrow_mut(|homes| homes.insert(sequence.to_u32(), home));
    }
    home
}

/// The same if the home is another node of this server's cluster.
pub fn remote_node_of(sequence: Oid) -> Option<NodeId> {
    node_of(sequence).filter(|home| matches!(map::current(), Ok(Some(map)) if map.me != *home))
}

/// All single-counter sequences with their homes.
pub fn all() -> Vec<(Oid, NodeId)> {
    label::relations(PROVIDER).into_iter().filter_map(|sequence| Some((sequence, node_of(sequence)?))).collect()
}

fn parked_state(sequence: Oid) -> Option<State> {
    sequence::parameters(sequence).map(|it| State::after(if it.increment > 0 { it.max } else { it.min }))
}

/// Parks this node's copy, which the transaction has rewritten.
pub fn park(sequence: Oid) {
    if let Some(state) = parked_state(sequence) {
        sequence::initialize(sequence, state);
    }
}

/// For a locked sequence.
pub fn is_parked(sequence: Oid) -> bool {
    parked_state(sequence).is_some_and(|state| state == sequence::state(sequence))
}
